import { FlagdWebProvider } from "@openfeature/flagd-web-provider";
import { showFlag } from "./form.js";

// Every visitor can read the token, so it has only the permission "evaluate".
/** @type {{host: string, port: number, token: string}} */
const { host, port, token } = await (await fetch("settings.json")).json();

await showFlag(new FlagdWebProvider({ host, port, pathPrefix: `flagSetId=shop,token=${token}` }));
