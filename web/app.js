// The start of the console, and the page that the hash names.

import { access } from "./access.js";
import { audit } from "./audit.js";
import { backups } from "./backups.js";
import { cluster } from "./cluster.js";
import { config } from "./config.js";
import { fill, h } from "./dom.js";
import { flags } from "./flags.js";
import { frame, isOpenTo } from "./frame.js";
import { keys } from "./keys.js";
import { forget, live, start, subscribe } from "./live.js";
import { locks } from "./locks.js";
import { loginPage } from "./login.js";
import { overview } from "./overview.js";
import { brandMark, button, closeDialogs, problem } from "./parts.js";
import { load, onSession, session } from "./session.js";

/** In the order of the navigation. A user needs one of the permissions. */
const PAGES = [
  ["Data", "keys", "Keys", keys, ["read"]],
  ["Data", "flags", "Flags", flags, ["read"]],
  ["Data", "locks", "Locks", locks, ["inspect"]],
  ["Cluster", "overview", "Overview", overview, ["inspect"]],
  ["Cluster", "cluster", "Members", cluster, ["inspect"]],
  ["Cluster", "backups", "Backups", backups, ["backup"]],
  ["Security", "access", "Access", access, ["user_admin", "role_admin"]],
  ["Security", "audit", "Audit", audit, ["inspect"]],
  ["", "config", "Settings", config, ["admin"]],
].map(([group, name, title, build, permissions]) => ({ group, name, title, build, permissions }));

const app = document.getElementById("app");
let shell = null;
/** The open page, with what it has returned: `dispose`, `update` and `recovered`. */
let current = null;

/** The page and its parameters, from the hash. */
function route() {
  const [name, ...parameters] = location.hash.replace(/^#\/?/, "").split("?");
  const open = PAGES.filter(isOpenTo);
  const page =
    PAGES.find((one) => one.name === name) ??
    open.find((one) => one.name === "overview") ??
    open[0] ??
    PAGES[0];
  return { page, parameters: new URLSearchParams(parameters.join("?")) };
}

function closePage() {
  closeDialogs();
  current?.dispose?.();
  current = null;
}

/** Returns whether the page is built anew: one that follows its own parameters keeps its state. */
function openPage() {
  const { page, parameters } = route();
  shell.enter(page, parameters);
  if (current?.page === page && current.update) {
    // A dialog is about what is left now.
    closeDialogs();
    current.update(parameters);
    return false;
  }
  closePage();
  fill(shell.main);
  current = { page, epoch: live.epoch, ...page.build(shell.main, parameters) };
  return true;
}

addEventListener("hashchange", () => {
  if (shell === null || !openPage()) return;
  if (document.activeElement.id !== "search")
    document.getElementById("page-title")?.focus({ preventScroll: true });
  scrollTo(0, 0);
});

onSession(() => {
  closePage();
  forget();
  app.classList.remove("boot");
  shell = session.user === null ? null : frame(PAGES);
  if (shell === null) return loginPage(app);
  fill(app, shell.element);
  openPage();
  start();
});

subscribe(() => {
  shell?.draw();
  // The node was away: what was loaded from it may be old.
  if (current !== null && current.epoch !== live.epoch) {
    current.epoch = live.epoch;
    current.recovered?.();
  }
});
setInterval(() => shell?.draw(), 1000);

async function begin() {
  try {
    await load();
  } catch (refusal) {
    app.classList.add("boot");
    fill(
      app,
      h("p", { class: "boot-brand" }, brandMark(28), " Vaylix"),
      problem(refusal),
      h("p", { class: "muted" }, "The page retries automatically."),
      button("Try now", begin),
    );
    setTimeout(() => session.user === null && app.querySelector(".problem") && begin(), 2000);
  }
}

void begin();
