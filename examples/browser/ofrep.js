import { OFREPWebProvider } from "@openfeature/ofrep-web-provider";
import { showFlag } from "./form.js";

// Every visitor can read the token, so it has only the permission "evaluate".
/** @type {{host: string, port: number, token: string}} */
const { host, port, token } = await (await fetch("settings.json")).json();

const provider = new OFREPWebProvider({
  baseUrl: `https://${host}:${port}`,
  headers: [
    ["X-API-Key", token],
    ["Flagd-Selector", "flagSetId=shop"],
  ],
});
await showFlag(provider);
