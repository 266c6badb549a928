// One dialog for a new application: its user, its role, its token, and the URL to connect with.

import { post } from "../shared/api.js";
import { h } from "../shared/dom.js";
import { moment, visible } from "../shared/format.js";
import { asFolder, invalid, spanOf } from "../shared/key-store.js";
import { button, copy, dialog, dialogActions, field, formDialog, textInput } from "../shared/parts.js";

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
    grants ? `${visible(name)} is ready` : `New API token for ${visible(name)}`,
    ({ show, close, state }) => {
      state.hold = true;
      show(
        h(
          "p",
          { class: "banner note" },
          "Copy the URL now. The URL contains the token, which will not be shown again.",
        ),
        h(
          "p",
          { id: "application-grants" },
          grants &&
            `Permissions: ${grants.map(({ permission, pattern }) => `${permission} ${visible(pattern)}`).join(", ")}. `,
          info.expiresAtMs ? `The token expires on ${moment(info.expiresAtMs)}.` : "The token never expires.",
        ),
        field("URL", shown("application-url", url), "Pass this URL to Vaylix clients in VAYLIX_URL."),
        field(
          "Token",
          shown("application-token", token),
          "Use this bearer token for the HTTP API and for flag evaluation.",
        ),
        dialogActions(
          button("Close", close),
          button("Copy URL", () => copy(url), { kind: "primary", autofocus: true }),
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
  hint: "For example, 90 days",
});

/** The `ttlMs` for the text of that input. */
export function lifetimeOf(text) {
  if (/^\s*\d+\s*$/.test(text)) throw invalid(`"${text}" has no unit`, "Enter a duration such as 90 days.");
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
      "Create a dedicated user, role and API token for an application. For each type of access, enter a comma-separated list of folders or wildcard (*) patterns.",
    label: "Create",
    inputs: [
      {
        name: "name",
        label: "Name",
        control: textInput({ id: "application-name", required: true, autofocus: true }),
      },
      prefixes("read", "Read access", "config/shop/"),
      prefixes("write", "Read and write access", "locks/shop/"),
      prefixes(
        "evaluate",
        "Flag evaluation",
        "flags/shop/",
        "Lets the application evaluate these flags without seeing their rules.",
      ),
      lifetimeInput(),
    ],
    async act({ name, read, write, evaluate, ttl }) {
      const grants = [
        ...grantsOf("read", `${read},${write}`),
        ...grantsOf("write", write),
        ...grantsOf("evaluate", evaluate),
      ];
      if (grants.length === 0)
        throw invalid("the application would have no permissions", "Enter at least one folder or pattern.");
      return { ...(await post("/v1/applications", { name, grants, ttlMs: lifetimeOf(ttl) })), grants };
    },
    done(answer, { name }) {
      done();
      showUrl(name, answer);
    },
  });
}
