// One dialog for a new application: its user, its role, its token, and the URL to connect with.

import { post } from "./api.js";
import { h } from "./dom.js";
import { moment, visible, zone } from "./format.js";
import { spanOf } from "./key-dialogs.js";
import { asFolder, invalid } from "./key-store.js";
import { button, copy, dialog, dialogActions, field, formDialog, textInput } from "./parts.js";

/** The grants of a permission on the prefixes or patterns in a field. */
const grantsOf = (permission, text) =>
  text
    .split(/[\s,]+/)
    .filter(Boolean)
    .map((prefix) => ({ permission, pattern: /[*?]/.test(prefix) ? prefix : `${asFolder(prefix)}*` }));

/** Shows a new API token, once. `grants` are those of a new application. */
export function showUrl(name, { token, dataPlane, info, grants }) {
  // A single node may name the address that it listens on.
  const addresses = dataPlane.addresses.map((address) =>
    address.replace(/^(0\.0\.0\.0|\[::\])(?=:)/, location.hostname),
  );
  const query = dataPlane.authority ? `?ca=${dataPlane.authority}` : "";
  const url = `${dataPlane.tls ? "vaylixs" : "vaylix"}://${encodeURIComponent(name)}:${token}@${addresses.join(",")}${query}`;
  const shown = (id, value) =>
    textInput({ id, class: "mono", value, readonly: true, onfocus: (event) => event.target.select() });
  dialog(
    grants ? `${visible(name)} is ready` : `New API token of ${visible(name)}`,
    ({ show, close, state }) => {
      state.hold = true;
      show(
        h("p", { class: "banner note" }, "Copy the URL now. The token in it cannot be shown again."),
        h(
          "p",
          { id: "application-grants" },
          grants &&
            `It may ${grants.map(({ permission, pattern }) => `${permission} ${visible(pattern)}`).join(", ")}. `,
          `Its token expires ${info.expiresAtMs ? `${moment(info.expiresAtMs)} ${zone()}` : "never"}.`,
        ),
        field("URL", shown("application-url", url), "For the clients, as VAYLIX_URL"),
        field("Token", shown("application-token", token), "For HTTP and for flags, as a bearer token"),
        dialogActions(
          button("Close", close),
          button("Copy the URL", () => copy(url), { kind: "primary", autofocus: true }),
        ),
      );
    },
    "wide",
  );
}

export const lifetimeInput = () => ({
  name: "ttl",
  label: "Token expires after",
  control: textInput({ id: "token-ttl", placeholder: "never" }),
  hint: "Like 90 days",
});

/** The `ttlMs` for the text of that input. */
export function lifetimeOf(text) {
  if (/^\s*\d+\s*$/.test(text)) throw invalid(`"${text}" has no unit`, "Write a duration like 90 days.");
  return String(spanOf(text));
}

export function newApplication(done) {
  const prefixes = (name, label, placeholder, hint) => ({
    name,
    label,
    hint,
    control: textInput({ id: `application-${name}`, class: "mono", placeholder }),
  });
  formDialog({
    title: "New application",
    intro:
      "It gets a user, a role and a token of its own. Name folders, or patterns with *, separated by commas.",
    label: "Create",
    inputs: [
      {
        name: "name",
        label: "Name",
        control: textInput({ id: "application-name", required: true, autofocus: true }),
      },
      prefixes("read", "May read", "config/shop/"),
      prefixes("write", "May read and write", "locks/shop/"),
      prefixes("evaluate", "May evaluate flags", "flags/shop/", "Without seeing their rules"),
      lifetimeInput(),
    ],
    async act({ name, read, write, evaluate, ttl }) {
      const grants = [
        ...grantsOf("read", `${read},${write}`),
        ...grantsOf("write", write),
        ...grantsOf("evaluate", evaluate),
      ];
      if (grants.length === 0) throw invalid("the application has no prefix", "Name at least one prefix.");
      return { ...(await post("/v1/applications", { name, grants, ttlMs: lifetimeOf(ttl) })), grants };
    },
    done(answer, { name }) {
      done();
      showUrl(name, answer);
    },
  });
}
