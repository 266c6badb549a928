// The next steps that the overview offers while the cluster has no keys.

import { h } from "./dom.js";
import { may, mayAnywhere } from "./session.js";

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

/** The steps that the user has the permissions for; null if there are none. */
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
  return h(
    "section",
    { class: "card", id: "first-steps", "aria-label": "Get started", hidden: true },
    h("h2", {}, "Get started"),
    h("ol", { class: "steps" }, steps.map(item)),
  );
}
