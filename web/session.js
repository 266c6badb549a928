// Who uses the page. The token is in a cookie that scripts cannot read; the page knows the user and the proof for changes.

import { get, leaveOtherCluster, onCsrfRefresh, onSignedOut, post, setCsrfToken } from "./api.js";
import { matches } from "./format.js";

/** How often a session in use is renewed. */
const RENEW_EVERY_MS = 300_000;
/** How long after the last key or pointer a page that is looked at counts as in use. */
const IN_USE_MS = 3_600_000;

/** How long a user waits to learn that the node has not ended the session. */
const LOGOUT_TIMEOUT_MS = 10_000;

export const session = {
  /** The name of the user; null without a login. */
  user: null,
  /** Whether there is a login session; none on a server without authentication, or with a client certificate. */
  loggedIn: false,
  /** Permissions held on every key. */
  permissions: [],
  /** What the user may do and by which roles: `permission`, `pattern`, `roles`. */
  rights: [],
  /** The node that answers. */
  nodeId: "",
  nodeName: "",
  /** Why the last session is over, for the login page; null when its user logged out. */
  ended: null,
  /** Whose it was. */
  endedUser: "",
};

/** How the operator has labelled the cluster. */
export const cluster = { name: "" };

const listeners = new Set();
let lastUse = Date.now();
let timer = 0;
/** The answer to a logout removes the cookie, so a login must wait for it. */
let leaving = Promise.resolve();
/** Pages of this node in one browser share the cookie, so a login or logout in one applies to all of them. */
const pages = new BroadcastChannel("vaylix-session");

/** Calls `listener` after each login and logout. */
export function onSession(listener) {
  listeners.add(listener);
}

/** Whether the user holds this permission on every key. */
export const may = (permission) =>
  session.permissions.includes("admin") || session.permissions.includes(permission);

/** The same on some keys. */
export const mayAnywhere = (permission) =>
  may(permission) || session.rights.some((right) => right.permission === permission);

/** The same on one key. */
export const mayOn = (permission, key) =>
  may(permission) ||
  session.rights.some((right) => right.permission === permission && matches(right.pattern, key));

/** Whether the user may list the keys with a prefix. */
export const mayScan = (prefix) =>
  may("read") ||
  session.rights.some(
    (right) => right.permission === "read" && right.pattern.endsWith("*") && matches(right.pattern, prefix),
  );

function take(answer) {
  session.user = answer.user ?? "";
  session.permissions = answer.permissions ?? [];
  session.rights = answer.rights ?? [];
  session.nodeId = answer.header?.nodeId ?? "";
  session.nodeName = answer.header?.nodeName ?? "";
  session.ended = null;
  session.loggedIn = Boolean(answer.csrfToken);
  setCsrfToken(answer.csrfToken);
}

function changed() {
  for (const listener of listeners) listener();
}

async function loadLabel() {
  const label = await get("/console/cluster.json");
  cluster.name = label.name;
  document.documentElement.dataset.color = label.color;
}

/** Reloads the page if the cluster at its address has another name. Unlike the id, the name needs no login. */
export async function checkName(signal) {
  const label = await get("/console/cluster.json", { signal });
  if (label.name !== cluster.name) leaveOtherCluster();
}

/** Asks the node who this is. Throws a `Refusal` when it cannot be asked. */
export async function load() {
  await loadLabel();
  try {
    take(await get("/v1/session", { quiet: true }));
  } catch (refusal) {
    if (!refusal.signedOut) throw refusal;
    session.user = null;
  }
  clearInterval(timer);
  timer = setInterval(renew, RENEW_EVERY_MS);
  changed();
}

/** Loads the session again, and calls the listeners if the user has changed. */
export async function lookAgain() {
  const before = session.user;
  let answer;
  try {
    answer = await get("/v1/session", { quiet: true });
  } catch (refusal) {
    // The live view handles an unreachable node.
    if (refusal.signedOut) end(null);
    return;
  }
  take(answer);
  if (session.user !== before) changed();
}

export async function login(user, password) {
  await leaving;
  await checkName();
  const answer = await post("/v1/login", { user, password, cookie: true }, { quiet: true });
  setCsrfToken(answer.csrfToken);
  await load();
  pages.postMessage("login");
}

export async function logout() {
  const confirmed = post("/v1/logout", {}, { quiet: true, timeoutMs: LOGOUT_TIMEOUT_MS });
  leaving = Promise.allSettled([confirmed]);
  // At once: the page may show a secret, and the node may be frozen.
  end(null);
  try {
    await confirmed;
  } finally {
    pages.postMessage("logout");
  }
}

/** Ends the session; `refusal` is the reason. */
function end(refusal) {
  if (session.user === null) return;
  session.endedUser = session.user;
  session.user = null;
  session.loggedIn = false;
  session.permissions = [];
  session.rights = [];
  session.ended = refusal;
  setCsrfToken("");
  changed();
}

async function renew() {
  if (!session.loggedIn || document.hidden || Date.now() - lastUse > IN_USE_MS) return;
  try {
    await post("/v1/session/renew");
  } catch (_refusal) {
    // An ended session is reported to the listeners; the live view handles an unreachable node.
  }
}

onCsrfRefresh(async () => {
  const before = session.user;
  await lookAgain();
  return session.user === before;
});
pages.onmessage = lookAgain;
onSignedOut(end);
// The session may have ended because another cluster answers. The login page must not ask for the old one's password.
onSignedOut(async () => {
  try {
    await checkName();
  } catch (_refusal) {
    // Then a login fails too.
  }
});
for (const name of ["keydown", "pointerdown"]) {
  addEventListener(name, () => (lastUse = Date.now()), { passive: true, capture: true });
}
