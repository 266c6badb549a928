// The status stream of the node, one connection for the whole page. It pauses while the page is hidden, and
// reconnects when the node was unreachable.

import { confirmCluster, get, knowsClusterId, onStaleReads, staleReads } from "./api.js";
import { checkName, session } from "./session.js";
import { listen } from "./stream.js";

const LEADERS_MAX = 100;
const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 4000;
/** Polling interval for users without permission to watch. */
const PROBE_EVERY_MS = 5000;
/** An older status is shown as stale. */
export const STALE_MS = 4000;

export const live = {
  /** `connecting`, `open`, `resting`, `away`, or `forbidden` when the user may not watch. */
  state: "connecting",
  /** Since when the node has been away, in milliseconds since 1970. */
  awaySince: 0,
  /** Why it is away, or the user may not watch. */
  refusal: null,
  status: null,
  leaderAdminAddress: "",
  /** The last other leader whose console is known, for when this node is away: `name` and `address`. */
  otherConsole: null,
  heardAt: 0,
  /** The newest figures of this node. */
  figures: undefined,
  /** For a user who may not watch: whether the node serves clients. */
  isReady: true,
  /** Oldest first. */
  leaders: [],
  /** How often the node came back; pages that load data once load it again. */
  epoch: 0,
};

/** Whether the status is old: the node is away or silent. */
export const isStale = () =>
  live.state === "away" ||
  (live.state === "open" && live.heardAt > 0 && Date.now() - live.heardAt > STALE_MS);

const listeners = new Set();
let running = null;

/** Calls `listener` with each change until the result is called. */
export function subscribe(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

function tell() {
  for (const listener of [...listeners]) listener(live);
}

onStaleReads(tell);
// The next page reads its own data.
window.addEventListener("hashchange", () => staleReads.clear());

function became(state, refusal = null) {
  const was = live.state;
  live.state = state;
  live.refusal = refusal;
  if (state === "away" && was !== "away") live.awaySince = Date.now();
  if (state !== "away" && was === "away") live.epoch += 1;
  tell();
}

/** Opens the stream if a user is logged in and the page is visible. */
export function start() {
  if (running !== null || session.user === null) return;
  if (document.hidden) return became("resting");
  const controller = new AbortController();
  running = controller;
  void follow(controller.signal);
}

/** Stops. */
export function stop() {
  running?.abort();
  running = null;
}

/** Drops the data of the previous user. */
export function forget() {
  stop();
  Object.assign(live, {
    state: "connecting",
    status: null,
    figures: undefined,
    leaders: [],
    refusal: null,
    otherConsole: null,
  });
}

document.addEventListener("visibilitychange", () => {
  if (!document.hidden) return start();
  if (running === null) return;
  stop();
  became("resting");
});

function event(name, data) {
  if (name === "history") {
    live.leaders = data.leaders ?? [];
  } else if (name === "status") {
    live.heardAt = Date.now();
    if (data.status?.ready && !live.status?.ready && staleReads.size > 0) {
      staleReads.clear();
      live.epoch += 1;
    }
    // The JSON omits an empty list, and a node has no members until its cluster has formed.
    live.status = { members: [], ...data.status };
    live.leaderAdminAddress = data.leaderAdminAddress ?? "";
    if (live.leaderAdminAddress !== "")
      live.otherConsole = { name: data.status.leader?.name, address: live.leaderAdminAddress };
    noteLeader(data.status);
    live.figures = data.figures;
  } else if (name === "end") {
    return;
  }
  tell();
}

/** A change of leader after the history was sent. */
function noteLeader(status) {
  const name = status?.leader?.name;
  const last = live.leaders.at(-1);
  if (name === undefined || (last !== undefined && last.leaderName === name && last.term === status.term))
    return;
  live.leaders.push({ atMs: String(Date.now()), term: status.term, leaderName: name });
  if (live.leaders.length > LEADERS_MAX) live.leaders.shift();
}

function pause(ms, signal) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    signal.addEventListener("abort", () => {
      clearTimeout(timer);
      resolve();
    });
  });
}

async function follow(signal) {
  let delay = RETRY_MS_MIN;
  const opened = async () => {
    // Another cluster may have taken the address. The status does not name its cluster.
    if (!knowsClusterId() || live.state === "away") await checkName(signal);
    await confirmCluster(signal);
    delay = RETRY_MS_MIN;
    became("open");
  };
  while (!signal.aborted) {
    try {
      await listen("/v1/events", { opened, event, signal, headers: { "vaylix-with-stopping": "true" } });
    } catch (refusal) {
      if (signal.aborted) return;
      if (refusal.signedOut) {
        stop();
        await get("/v1/session").catch(() => {});
        return;
      }
      if (refusal.forbidden) {
        became("forbidden", refusal);
        await probe(signal);
        continue;
      }
      became("away", refusal);
    }
    await pause(delay, signal);
    delay = Math.min(delay * 2, RETRY_MS_MAX);
  }
}

/** For users without permission to watch: polls only whether the node is reachable and ready. */
async function probe(signal) {
  while (!signal.aborted) {
    try {
      await get("/v1/session", { signal });
      if (live.state === "away") {
        await checkName(signal);
        return became("connecting");
      }
      live.isReady = (await fetch("/readyz", { signal, cache: "no-store" })).ok;
    } catch (refusal) {
      // After an abort, `stop` would end the stream of the next user.
      if (signal.aborted) return;
      if (refusal.signedOut) return stop();
      if (refusal.unreachable) became("away", refusal);
    }
    await pause(PROBE_EVERY_MS, signal);
  }
}
