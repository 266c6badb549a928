// Raises a counter under a lock, and watches it. Its argument is the key of the counter.
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Etcd3, EtcdLockFailedError } from "etcd3";

const key = process.argv[2];
if (!key) throw new Error("expected one argument: the key of the counter");
const { ETCD_ENDPOINTS = "", ETCD_USER = "", API_TOKEN = "", CA_FILE = "" } = process.env;

const client = new Etcd3({
  hosts: ETCD_ENDPOINTS.split(","),
  auth: { username: ETCD_USER, password: API_TOKEN },
  credentials: { rootCertificate: readFileSync(CA_FILE) },
  // By default the client waits for a frozen node for ever. Pings do not help, because it connects to that
  // node again. After the deadline it repeats a call, and resumes a stream.
  defaultCallOptions: ({ isStream }) => ({ deadline: Date.now() + (isStream ? 20_000 : 5_000) }),
});

// The client resumes the watch on another node by itself.
const watcher = await client.watch().key(key).create();
watcher.on("put", (entry) => console.log(`saw ${entry.value} in version ${entry.version}`));
watcher.on("error", (error) => {
  console.error(`the watch has ended: ${error}`);
  process.exit(1);
});

/** @returns {Promise<void>} */
async function increment() {
  // If the program dies, the lock ends with its lease.
  const lock = client.lock(`${key}-lock`);
  await lock.do(async () => {
    const next = ((await client.get(key).number()) ?? 0) + 1;
    // The lock can expire at any time, so the write checks it.
    const done = await client
      .if(`${key}-lock`, "Lease", "==", String(await lock.leaseId()))
      .then(client.put(key).value(next))
      .commit();
    if (!done.succeeded) throw new Error("the lock is lost");
    console.log(`wrote ${next}`);
  });
}

for (;;) {
  try {
    await increment();
  } catch (error) {
    // This library does not wait for a lock that is taken.
    // A write that fails may have happened, so each attempt reads the counter again.
    if (!(error instanceof EtcdLockFailedError)) console.error(`starting again: ${error}`);
  }
  await sleep(200);
}
