// The dialogs that add and remove a trust rule, and explain what the rules give a token.

import { requiredInput, suggestions } from "./access-parts.js";
import { path, post, remove } from "../shared/api.js";
import { fill, h } from "../shared/dom.js";
import { exactJson, moment, parseExact, visible } from "../shared/format.js";
import { invalid } from "../shared/key-store.js";
import {
  badge,
  busy,
  button,
  confirm,
  dialog,
  dialogActions,
  facts,
  field,
  formDialog,
  mono,
  problem,
  select,
  table,
  textInput,
  toast,
} from "../shared/parts.js";
import { session } from "../shared/session.js";

/** Claims whose value is seconds since the Unix epoch. */
const TIME_CLAIMS = ["exp", "iat", "nbf"];

const conditionChips = (rule) =>
  rule.conditions.map(({ claim, value }) =>
    h("span", { class: "chip mono" }, `${visible(claim)}=${visible(value)}`),
  );

const grantWords = ({ user, role }) => [
  user ? "Programs log in as " : "People get the role ",
  h("strong", {}, visible(user ?? role)),
];

const effect = (rule) =>
  rule.disabledReason
    ? [badge("admits nobody", "bad"), h("p", { class: "hint" }, visible(rule.disabledReason))]
    : grantWords(rule);

export const RULE_COLUMNS = [
  { title: "Conditions", kind: "break", cell: conditionChips, text: () => "" },
  { title: "Effect", kind: "break", cell: effect, text: () => "" },
];

/** Browsers may save a field that has autocompletion, and may upload one that has spell checking. */
const textArea = (attributes) =>
  h("textarea", {
    class: "mono",
    rows: "3",
    required: true,
    autocomplete: "off",
    autocapitalize: "none",
    spellcheck: "false",
    ...attributes,
  });

function parseConditions(text) {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return lines.map((line) => {
    const at = line.indexOf("=");
    const claim = line.slice(0, at).trim();
    const value = line.slice(at + 1).trim();
    if (at < 0 || claim === "" || value === "")
      throw invalid(`"${line}" is not a condition`, "Write CLAIM=VALUE, such as groups=shop-devs.");
    return { claim, value };
  });
}

function conditionDoubt({ conditions }) {
  for (const { claim, value } of parseConditions(conditions)) {
    if (value.slice(0, -1).includes("*"))
      return [
        "Only a final * is a wildcard",
        `${claim}=${value} matches only a claim that contains an asterisk.`,
      ];
    if (/\s[^\s=,]+=/.test(value))
      return [
        "Each condition needs its own line",
        `This rule would compare ${claim} with all of "${value}".`,
      ];
  }
  return null;
}

export function addRule(issuers, changed) {
  const issuer = select(
    issuers.map(({ name }) => [name, visible(name)]),
    issuers.find((one) => one.clientId)?.name,
    { id: "trust-issuer", autofocus: true, onchange: offerKinds },
  );
  const kind = h("select", { id: "trust-kind", onchange: labelTarget });
  const target = requiredInput({ id: "trust-target" });

  function offerKinds() {
    const { clientId, audience } = issuers.find((one) => one.name === issuer.value);
    fill(
      kind,
      clientId && h("option", { value: "role" }, "People get a role"),
      audience && h("option", { value: "user" }, "Programs log in as a user"),
    );
    labelTarget();
  }

  function labelTarget() {
    target.labels[0].textContent = kind.value === "role" ? "Role" : "User";
    target.setAttribute("list", `trust-${kind.value}s`);
  }

  formDialog({
    title: "New trust rule",
    label: "Add rule",
    intro: [suggestions("trust-roles", "roles"), suggestions("trust-users", "users")],
    inputs: [
      { name: "issuer", label: "Issuer", control: issuer },
      {
        name: "conditions",
        label: "Conditions",
        control: textArea({ id: "trust-conditions", placeholder: "groups=shop-devs" }),
        hint: "One CLAIM=VALUE per line. A final * matches any remainder.",
      },
      { name: "kind", label: "Effect", control: kind },
      { name: "target", label: "Role", control: target },
    ],
    check: conditionDoubt,
    act: (typed) =>
      post("/v1/trust", {
        issuer: typed.issuer,
        conditions: parseConditions(typed.conditions),
        [typed.kind]: typed.target,
      }),
    done() {
      toast("Trust rule added");
      changed();
    },
  });
  offerKinds();
}

export function removeRule(rule, changed) {
  const isOwn = session.singleSignOn && session.rights.some((right) => right.roles?.includes(rule.role));
  confirm({
    title: "Remove this trust rule?",
    text: [
      isOwn &&
        h(
          "p",
          { class: "banner bad" },
          "You have this role yourself. You may not be able to undo this change.",
        ),
      facts([
        ["Issuer", visible(rule.issuer)],
        ["Conditions", conditionChips(rule)],
        ["Effect", grantWords(rule)],
      ]),
      h("p", {}, "The access that this rule grants ends at once, including on open connections."),
    ],
    label: "Remove rule",
    act: () => remove(path`/v1/trust/${rule.id}`),
    done() {
      toast("Trust rule removed");
      changed();
    },
  });
}

function verdict({ accepted, user, roles = [], reason, explanation }) {
  if (!accepted) return `Refused (${reason}): ${explanation}`;
  if (user) return `Accepted: a program with this token logs in as ${user}`;
  return `Accepted: a person with this token gets the ${roles.length === 1 ? "role" : "roles"} ${roles.join(", ")}`;
}

function claimFact([name, value]) {
  const isTime = TIME_CLAIMS.includes(name) && Number.isFinite(value) && value > 0;
  const time = isTime && h("span", { class: "muted" }, ` (${moment(value * 1000)})`);
  return [mono(name), [mono(exactJson(value)), time]];
}

function explanationView(answer) {
  const { accepted, issuer, rules = [] } = answer;
  const claims = Object.entries(parseExact(answer.claimsJson ?? "{}"));
  const result = {
    title: "Result",
    kind: "break",
    cell: ({ mismatch }) => (mismatch ? visible(mismatch) : badge("matches", "good")),
  };
  const list = table({
    caption: "Result of each rule",
    key: (rule) => rule.id,
    columns: [...RULE_COLUMNS, result],
  });
  list.set(rules.map(({ rule, mismatch }) => ({ ...rule, mismatch })));
  const isVerified = accepted || rules.length > 0;
  return [
    h(
      "p",
      { class: `outcome ${accepted ? "good" : "bad"}`, id: "trust-verdict", role: "status" },
      visible(verdict(answer)),
    ),
    issuer && h("p", { class: "break" }, "Issuer: ", h("strong", {}, visible(issuer))),
    rules.length > 0 && h("div", { class: "card flush" }, list.node),
    claims.length > 0 &&
      h(
        "div",
        { id: "trust-claims" },
        h("h3", { class: "bar" }, "Claims ", !isVerified && badge("not verified", "warn")),
        facts(claims.map(claimFact)),
      ),
  ];
}

/** The token exists only in its field and in the body of the request. */
export function checkToken() {
  const token = textArea({ id: "trust-token", autofocus: true });
  const user = textInput({ id: "trust-user" });
  const result = h("div", { class: "stack sso" });
  const submit = h("button", { type: "submit", class: "button primary" }, "Check");
  let edits = 0;

  function oninput() {
    edits += 1;
    fill(result);
  }

  async function check() {
    const own = edits;
    const view = await post("/v1/trust/check", { token: token.value, user: user.value })
      .then(explanationView)
      .catch(problem);
    if (own === edits) fill(result, view);
  }

  function onsubmit(event) {
    event.preventDefault();
    void busy(submit, check);
  }

  const form = (close) =>
    h(
      "form",
      { onsubmit, oninput },
      field(
        "Token",
        token,
        "A program's JWT or a person's ID token. It is not stored, and nobody is logged in.",
      ),
      field("User name that the program sends (optional)", user),
      result,
      dialogActions(button("Close", close), submit),
    );
  dialog("Check a token", ({ show, close }) => show(form(close)), "wide");
}
