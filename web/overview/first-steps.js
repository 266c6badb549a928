// The next steps that the overview offers on an empty cluster. They stay in the tab until they are dismissed.

import { h } from "../shared/dom.js";
import { button } from "../shared/parts.js";
import { may, mayAnywhere } from "../shared/session.js";

const STARTED = "vaylix-first-steps";

/** Whether this tab has seen the cluster empty since the steps were last dismissed. */
let hasStarted = withStorage((storage) => storage.getItem(STARTED) !== null);

function withStorage(use) {
  try {
    return use(sessionStorage);
  } catch (_blocked) {
    // Without storage, the steps stay until the page is reloaded.
    return false;
  }
}

function setStarted(value) {
  hasStarted = value;
  withStorage((storage) => (value ? storage.setItem(STARTED, "") : storage.removeItem(STARTED)));
}

const STEPS = [
  {
    title: "Store configuration",
    text: "Create a key or import a file. Enable history on its folder to undo changes.",
    link: ["Add keys", "#/keys"],
    isAllowed: () => mayAnywhere("read") && mayAnywhere("write"),
  },
  {
    title: "Roll out a feature",
    text: "Create a flag set, then serve a flag to a percentage of your users.",
    link: ["Create a flag", "#/flags"],
    isAllowed: () => may("admin"),
  },
  {
    title: "Connect an application",
    text: "Get a connection URL with an API token that is limited to its own keys.",
    link: ["Add an application", "#/access?tab=users"],
    isAllowed: () => may("user_admin") && may("role_admin"),
  },
];

/** The `node` with the steps that the user has the permissions for, and its `update`; null if there are none. */
export function firstSteps() {
  const steps = STEPS.filter((step) => step.isAllowed());
  if (steps.length === 0) return null;
  const item = ({ title, text, link: [label, href] }, at) =>
    h(
      "li",
      {},
      h("span", { class: "rule-number" }, at + 1),
      h("h3", {}, title),
      h("p", { class: "muted" }, text),
      h("a", { class: at === 0 ? "button primary" : "button", href }, label),
    );
  const dismiss = button(
    "Dismiss",
    () => {
      setStarted(false);
      update(false);
      document.getElementById("page-title").focus();
    },
    { kind: "quiet", id: "first-steps-dismiss" },
  );
  const node = h(
    "section",
    { class: "card", id: "first-steps", "aria-label": "Get started", hidden: true },
    h("div", { class: "card-head" }, h("h2", {}, "Get started"), dismiss),
    h("ol", { class: "steps" }, steps.map(item)),
  );

  function update(isEmpty) {
    if (isEmpty && !hasStarted) setStarted(true);
    node.hidden = !hasStarted;
    dismiss.hidden = isEmpty;
  }

  return { node, update };
}
