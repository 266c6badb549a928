// The frame of the console: navigation, notices about the node, and the page that the hash names.

import { access } from "./access.js";
import { audit } from "./audit.js";
import { backups } from "./backups.js";
import { cluster } from "./cluster.js";
import { config } from "./config.js";
import { announce, fill, h, setText } from "./dom.js";
import { relative, span, visible } from "./format.js";
import { keys } from "./keys.js";
import * as liveView from "./live.js";
import { isStale, live } from "./live.js";
import { locks } from "./locks.js";
import { loginPage } from "./login.js";
import { isLeaderless, leaderOf, overview, reasonText, silentText, withheld } from "./overview.js";
import { button, closeDialogs, consoleAt, markCurrent, problem, toast } from "./parts.js";
import { load, logout, mayAnywhere, onSession, session } from "./session.js";

/** Routes in the order of the navigation: name, title, page, permissions of which one is needed. */
const PAGES = [
  ["overview", "Overview", overview, ["inspect"]],
  ["keys", "Keys", keys, ["read"]],
  ["locks", "Locks", locks, ["inspect"]],
  ["cluster", "Cluster", cluster, ["inspect"]],
  ["backups", "Backups", backups, ["backup"]],
  ["access", "Access", access, ["user_admin", "role_admin"]],
  ["audit", "Audit", audit, ["inspect"]],
  ["config", "Configuration", config, ["admin"]],
];

/** Whether the user may see something of a page. */
const isOpenTo = ([, , , permissions]) => permissions.some(mayAnywhere);

const app = document.getElementById("app");

/** The page and its parameters, from the hash. */
export function route() {
  const [name, ...parameters] = location.hash.replace(/^#\/?/, "").split("?");
  return { name, parameters: new URLSearchParams(parameters.join("?")) };
}

let main = null;
let current = null;

function closePage() {
  current?.dispose?.();
  current = null;
}

// ---- The shell

let shell = null;

function themeButton() {
  const control = h("button", { type: "button", class: "link-button", id: "theme" });
  const dark = () => {
    const chosen = document.documentElement.dataset.theme;
    return chosen ? chosen === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  };
  const show = () => setText(control, dark() ? "Light theme" : "Dark theme");
  control.addEventListener("click", () => {
    const next = dark() ? "light" : "dark";
    document.documentElement.dataset.theme = next;
    try {
      localStorage.setItem("vaylix-theme", next);
    } catch (_refused) {
      // It holds until the page is loaded again.
    }
    show();
  });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", show);
  show();
  return control;
}

function buildShell() {
  const links = PAGES.map(([name, title]) => h("a", { href: `#/${name}`, id: `nav-${name}` }, title));
  const pulse = h("span", { class: "pulse", id: "pulse" }, h("span", { class: "pulse-dot", "aria-hidden": "true" }), h("span", {}));
  const node = h("span", { class: "node-name" });
  const user = h("span", { class: "user-name" });
  const banners = h("div", { class: "banners", id: "banners", role: "region", "aria-label": "State of the node" });
  main = h("main", { id: "main", tabindex: "-1" });
  const element = h(
    "div",
    { class: "shell" },
    h("a", { class: "skip", href: "#main", onclick: skip }, "Skip to the content"),
    h(
      "header",
      { class: "side" },
      h("div", { class: "brand" }, brandMark(), h("span", { class: "brand-name" }, "Vaylix"), node),
      h("nav", { "aria-label": "Pages" }, links),
      h(
        "div",
        { class: "side-foot" },
        pulse,
        h("div", { class: "who" }, user, themeButton(), h("button", { type: "button", class: "link-button", id: "logout", hidden: !session.loggedIn, onclick: leave }, "Log out")),
      ),
    ),
    h("div", { class: "content" }, banners, main),
  );
  return { element, links, pulse, node, user, banners, shown: "" };
}

function skip(event) {
  event.preventDefault();
  main.focus();
}

async function leave() {
  try {
    await logout();
    // The next user may not be allowed to see this page.
    history.replaceState(null, "", "#/");
  } catch (refusal) {
    // It was over before.
    if (refusal.signedOut) return;
    toast(`Logout failed on the node (${refusal.code}). The session expires within 15 minutes; until then, anyone who opens this page in this browser can use it.`);
  }
}

/** The mark of the brand, drawn rather than loaded. */
function brandMark() {
  const image = h("img", { alt: "", width: "22", height: "22" });
  image.src = "/console/icon.svg";
  return image;
}

/** The current notices about the node: kind, name, text, link. */
function notices() {
  const found = [];
  const { status } = live;
  if (live.state === "away") {
    found.push(["bad", "away", live.refusal?.unreachable === false
        ? `This node rejects the status stream (${live.refusal.code}, ${live.refusal.title}). The page retries automatically and shows old data.`
        : "This node does not answer. The page retries automatically and shows old data."]);
    const other = live.otherConsole && consoleAt(live.otherConsole.address, location.hash);
    if (other) found[0].push(h("a", { href: other }, `Open the console of ${visible(live.otherConsole.name)}`));
    return found;
  }
  if (status === null || live.state === "forbidden") return found;
  if (!status.ready) {
    const quorum = isLeaderless(status);
    const text = quorum
      ? `No leader${status.reason === "awaiting_leader" ? "" : `: ${reasonText(status.reason)}`}. ${silentText(status) ? `${silentText(status)} Check these nodes and the network.` : "This node hears from no majority."} Changes are impossible until a majority of the voters is back; acknowledged writes are not lost.`
      : `${withheld(status)}: ${reasonText(status.reason)}.`;
    found.push(["bad", quorum ? "no-quorum" : "not-ready", text]);
  }
  if (status.maintenanceMode) {
    found.push(["warn", "maintenance", "Maintenance mode is on: all nodes reject writes."]);
  }
  if (status.draining) {
    found.push(["warn", "draining", "This node is drained: load balancers send it no clients, and it does not become leader."]);
  }
  // The files are on this node, and only the leader restores.
  if (current?.name === "backups" && status.clustered && status.role !== "ROLE_LEADER" && leaderOf(status)) {
    const leader = live.leaderAdminAddress ? consoleAt(live.leaderAdminAddress, location.hash) : null;
    const name = visible(status.leader.name);
    found.push([
      "note",
      "restore-at-leader",
      `Only the leader, ${name}, restores backups. To restore one of this node, download it and upload it there, or make this node the leader.`,
      leader && h("a", { href: leader }, `Open the console of ${name}`),
    ]);
  }
  return found;
}

function drawShell() {
  if (shell === null) return;
  const text = {
    connecting: "Connecting …",
    open: "Live",
    resting: "Paused",
    away: `Disconnected for ${span(Date.now() - live.awaySince)}`,
    forbidden: "Connected",
  }[live.state];
  const stale = live.state === "open" && isStale();
  const kind = live.state === "away" || stale ? "bad" : live.state === "open" ? (live.status && !live.status.ready ? "warn" : "good") : "plain";
  shell.pulse.className = `pulse ${kind}`;
  setText(shell.pulse.lastChild, stale ? `Silent; last contact ${relative(live.heardAt)}` : text);
  setText(shell.node, visible(session.nodeName));
  setText(shell.user, visible(session.user));
  main.classList.toggle("stale", isStale());
  for (const page of PAGES) shell.links[PAGES.indexOf(page)].hidden = !isOpenTo(page) && current?.name !== page[0];
  const found = notices();
  const signature = JSON.stringify(found.map((one) => one.slice(0, 3)).concat([[live.leaderAdminAddress, location.hash]]));
  if (signature === shell.shown) return;
  const before = shell.kinds ?? new Set();
  shell.shown = signature;
  shell.kinds = new Set(found.map(([, name]) => name));
  fill(
    shell.banners,
    found.map(([severity, name, notice, link]) =>
      h("p", { class: `banner ${severity}`, "data-notice": name }, notice, link && [" ", link]),
    ),
  );
  for (const [, name, notice] of found) if (!before.has(name)) announce(notice);
  if (before.has("away") && !shell.kinds.has("away")) announce("The node answers again.");
}

function openPage() {
  closePage();
  const wanted = route();
  const page = PAGES.find(([name]) => name === wanted.name) ?? PAGES.find(isOpenTo) ?? PAGES[1];
  const [name, title, build] = page;
  markCurrent(shell.links, `nav-${name}`);
  // Where the navigation is a row, it may be wider than the window.
  const link = shell.links.find((one) => one.id === `nav-${name}`);
  link.parentElement.scrollLeft = link.offsetLeft - link.parentElement.clientWidth / 2 + link.offsetWidth / 2;
  document.title = `${title} · ${visible(session.nodeName) || "Vaylix"}`;
  fill(main);
  current = { name };
  const built = build(main, wanted.parameters);
  current = { name, dispose: typeof built === "function" ? built : built?.dispose, update: built?.update, epoch: live.epoch, built };
  shell.shown = "";
  drawShell();
}

function routed() {
  if (session.user === null || shell === null) return;
  // A dialog is about what is left now.
  closeDialogs();
  const wanted = route();
  // A page that follows its own parameters keeps its state.
  if (current?.name === wanted.name && current.update) {
    current.update(wanted.parameters);
    shell.shown = "";
    drawShell();
    return;
  }
  openPage();
  document.getElementById("page-title")?.focus({ preventScroll: true });
  scrollTo(0, 0);
}

function sessionChanged() {
  closeDialogs();
  closePage();
  liveView.forget();
  app.classList.remove("boot");
  if (session.user === null) {
    shell = null;
    document.title = "Log in · Vaylix";
    loginPage(app);
    return;
  }
  shell = buildShell();
  fill(app, shell.element);
  openPage();
  liveView.start();
}

// ---- Beginning

liveView.subscribe(() => {
  drawShell();
  // The node was away: what was loaded from it may be old.
  if (current !== null && current.epoch !== live.epoch) {
    current.epoch = live.epoch;
    current.built?.recovered?.();
  }
});
onSession(sessionChanged);
addEventListener("hashchange", routed);
setInterval(drawShell, 1000);

async function begin() {
  try {
    await load();
  } catch (refusal) {
    app.classList.add("boot");
    fill(
      app,
      h("p", { class: "boot-brand" }, brandMark(), " Vaylix"),
      problem(refusal),
      h("p", { class: "muted" }, "The page retries automatically."),
      button("Try now", begin),
    );
    setTimeout(() => session.user === null && app.querySelector(".problem") && begin(), 2000);
  }
}

void begin();
