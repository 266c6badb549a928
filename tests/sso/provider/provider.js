// oidc-provider with its built-in login pages, which accept any password.
// usage: node provider.js ISSUER, in a folder with the server's certificate in node.pem and node.key
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "oidc-provider";

const GROUPS = {
  ann: ["shop-devs"],
  bob: [],
  many: Array.from({ length: 200 }, () => randomUUID()),
};
// People log in through the first client. The ID tokens of the second stand in for the JWTs of programs.
const CLIENTS = ["vaylix", "other"];

const issuer = new URL(process.argv[2]);
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const provider = new Provider(issuer.origin, {
  clients: CLIENTS.map((id) => ({
    client_id: id,
    // The redirect URI of a web client must match exactly, including its port.
    application_type: "web",
    token_endpoint_auth_method: "none",
    redirect_uris: ["http://127.0.0.1:9174/", "http://127.0.0.1:9180/callback"],
  })),
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  cookies: { keys: [randomUUID()] },
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  // By default, only the UserInfo endpoint returns these claims.
  conformIdTokenClaims: false,
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, email: `${sub}@example.com`, email_verified: true, groups: GROUPS[sub] }),
  }),
});
const certificate = { key: readFileSync("node.key"), cert: readFileSync("node.pem") };
createServer(certificate, provider.callback()).listen(issuer.port, issuer.hostname);
