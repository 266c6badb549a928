// The changes of keys as they happen, for pages that show keys.

import { query } from "./api.js";
import { follow } from "./stream.js";

/**
 * Calls `changed` with the changes of the keys that match a pattern after a token, until the result is called; with null when the
 * page may have missed some. A hidden page catches up when it is looked at. Where the node offers no watch, nothing happens.
 */
export function watchKeys(pattern, first, changed) {
  const over = new AbortController();
  let token = first;
  void follow(
    () => query("/v1/watch", { pattern, after: token, keysOnly: true, skipState: true, latest: true }),
    {
      signal: over.signal,
      opened: () => token === "" && changed(null),
      event(name, data, reopen) {
        if (data.token) token = data.token;
        if (name === "changes") changed(data.changes ?? []);
        if (name !== "resync") return;
        // The page loads what it shows; it does not want all keys.
        token = "";
        reopen();
      },
      // A token that is not accepted is given up; without one, the node will not say anything else later.
      refused() {
        const hadToken = token !== "";
        token = "";
        return hadToken;
      },
    },
  );
  return () => over.abort();
}
