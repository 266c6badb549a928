// Evaluates a flag for each line "FLAG USER" of the input. The provider reads the variables FLAGD_*.
import { createInterface } from "node:readline";
import { FlagdProvider } from "@openfeature/flagd-provider";
import { OpenFeature } from "@openfeature/server-sdk";

const selector = `flagSetId=shop,token=${process.env.API_TOKEN}`;
// The resolver "rpc" opens its stream without the selector, and so without a login.
await OpenFeature.setProviderAndWait(new FlagdProvider({ selector, resolverType: "in-process" }));

const client = OpenFeature.getClient();
for await (const line of createInterface({ input: process.stdin })) {
  const [flag, user] = line.split(" ");
  // After an error, the value is the default: false.
  const found = await client.getBooleanDetails(flag, false, { targetingKey: user });
  if (found.errorCode) console.error(`${found.errorCode}: ${found.errorMessage}`);
  console.log(`${flag} for ${user}: ${found.value} (${found.reason})`);
}
await OpenFeature.close();
