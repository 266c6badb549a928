// The start of the console, and the page that the hash names.

import { fill, h } from "./shared/dom.js";
import { frame, isOpenTo } from "./frame.js";
import { forget, live, start, subscribe } from "./shared/live.js";
import { loginPage, singleSignOnProblem } from "./login.js";
import { brandMark, button, closeDialogs, empty, loading, problem, toastProblem } from "./shared/parts.js";
import { finishSingleSignOn, load, onSession, session } from "./shared/session.js";

/**
 * In the order of the navigation, which lacks those without a group. A user needs one of the
 * permissions. The page NAME is the function NAME of the module `NAME/NAME.js`.
 */
const PAGES = [
  ["Data", "keys", "Keys", ["read"]],
  ["Data", "flags", "Flags", ["read"]],
  ["Data", "locks", "Locks", ["inspect"]],
  ["Cluster", "overview", "Overview", ["inspect"]],
  ["Cluster", "activity", "Activity", ["inspect"]],
  ["Cluster", "cluster", "Members", ["inspect"]],
  ["Cluster", "backups", "Backups", ["backup"]],
  ["Security", "access", "Access", ["user_admin", "role_admin"]],
  ["Security", "audit", "Audit", ["inspect"]],
  ["", "config", "Settings", ["admin"]],
  [null, "account", "My account", []],
].map(([group, name, title, permissions]) => ({ group, name, title, permissions }));

const app = document.getElementById("app");
let shell = null;
/** The open page, with what it has returned: `dispose`, `update` and `recovered`. */
let current = null;
/** Why the single sign-on that has led to this page failed, until it is shown. */
let loginFailure = null;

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

/** Loads the module of a page, and builds it with the parameters that the address has by then. */
async function build(own, isFocused) {
  const { name } = own.page;
  const module = await import(`./${name}/${name}.js`).catch(() => null);
  if (current !== own) return;
  if (module === null) {
    // A browser does not ask again for a module that has failed.
    own.recovered = () => location.reload();
    const node = empty(
      "This page could not be loaded",
      "The node is unreachable or is now running a different version.",
    );
    node.append(button("Reload", own.recovered));
    return fill(shell.main, node);
  }
  fill(shell.main);
  Object.assign(own, module[name](shell.main, route().parameters));
  if (isFocused && document.activeElement.id !== "search")
    document.getElementById("page-title")?.focus({ preventScroll: true });
}

/** A page that follows its own parameters keeps its state. `isChosen`: the user has gone there. */
function openPage(isChosen) {
  const { page, parameters } = route();
  shell.enter(page, parameters);
  if (current?.page === page && current.update) {
    // A dialog is about what is left now.
    closeDialogs();
    return current.update(parameters);
  }
  closePage();
  fill(shell.main, loading("Loading"));
  current = { page, epoch: live.epoch };
  scrollTo(0, 0);
  void build(current, isChosen);
}

addEventListener("hashchange", () => shell !== null && openPage(true));

onSession(() => {
  closePage();
  forget();
  app.classList.remove("boot");
  shell = session.user === null ? null : frame(PAGES.filter((page) => page.group !== null));
  const failure = loginFailure;
  loginFailure = null;
  if (shell === null) return loginPage(app, failure);
  if (failure !== null) toastProblem(failure);
  fill(app, shell.element);
  openPage(false);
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
      button("Retry now", begin),
    );
    setTimeout(() => session.user === null && app.querySelector(".problem") && begin(), 2000);
  }
}

void finishSingleSignOn()
  .catch((error) => (loginFailure = singleSignOnProblem(error)))
  .then(begin);
