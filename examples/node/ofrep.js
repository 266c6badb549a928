// Evaluates a flag for each line "FLAG USER" of the input. Node.js reads the CA from NODE_EXTRA_CA_CERTS.
import { createInterface } from "node:readline";
import { OFREPProvider } from "@openfeature/ofrep-provider";
import { OpenFeature } from "@openfeature/server-sdk";

const { OFREP_URL = "", API_TOKEN = "" } = process.env;
const provider = new OFREPProvider({
  baseUrl: OFREP_URL,
  headers: [
    ["X-API-Key", API_TOKEN],
    ["Flagd-Selector", "flagSetId=shop"],
  ],
});
await OpenFeature.setProviderAndWait(provider);

const client = OpenFeature.getClient();
for await (const line of createInterface({ input: process.stdin })) {
  const [flag, user] = line.split(" ");
  // After an error, the value is the default: false.
  const found = await client.getBooleanDetails(flag, false, { targetingKey: user });
  if (found.errorCode) console.error(`${found.errorCode}: ${found.errorMessage}`);
  console.log(`${flag} for ${user}: ${found.value} (${found.reason})`);
}
await OpenFeature.close();
