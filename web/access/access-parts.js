// The pieces that the tabs of Access share.

import { get, path, post, query } from "../shared/api.js";
import { fill, h } from "../shared/dom.js";
import { visible } from "../shared/format.js";
import { confirm, textInput } from "../shared/parts.js";

export const PASSWORD_HINT = "At least 12 characters, including a letter and a digit";

/** Asks the `question` of `confirm`, and names the keys that end when a role loses this `user` or `grant`, or is deleted. */
export async function confirmRevocation(role, revoked, question) {
  const lost = await post(path`/v1/roles/${role}/plan-revocation`, revoked).then(lostKeys, (refusal) =>
    h("p", {}, `${LEASES_END} The server could not list the affected keys: ${refusal.message}`),
  );
  confirm({ ...question, text: [question.text, lost].flat() });
}

const LEASES_END =
  "If a user loses write access to a leased key, the lease is revoked and all of its keys are deleted.";

function lostKeys({ keys = [], keyCount }) {
  if (keys.length === 0) return h("p", {}, `${LEASES_END} No keys are currently affected.`);
  const names = keys.map((key) => h("li", { class: "mono break" }, visible(key)));
  return [h("p", {}, `${LEASES_END} Keys that will be deleted: ${keyCount}`), h("ul", {}, names)];
}

/** Something granted, with a way to take it back. */
export function chip(text, label, onclick) {
  return h(
    "span",
    { class: "chip" },
    text,
    h("button", { type: "button", class: "chip-x", "aria-label": label, onclick }, "✕"),
  );
}

export const requiredInput = (attributes) => textInput({ required: true, ...attributes });
export const passwordInput = (attributes = {}) =>
  h("input", { type: "password", autocomplete: "new-password", required: true, ...attributes });
/** Choices of which none is made beforehand. */
export const options = (names, onchange) =>
  h(
    "select",
    { required: true, autofocus: true, onchange },
    h("option", { value: "" }, "Choose …"),
    names.map((name) => h("option", { value: name }, visible(name))),
  );

/** Everything of a list, for choices; at most a thousand. */
export async function names(url, list) {
  const page = await get(query(url, { pageSize: 1000 }));
  return (page[list] ?? []).map((one) => one.name);
}

/** A `datalist` with the names of the `users` or `roles`. */
export function suggestions(id, list) {
  const node = h("datalist", { id });
  names(`/v1/${list}`, list)
    .then((found) =>
      fill(
        node,
        found.map((value) => h("option", { value })),
      ),
    )
    .catch(() => {
      // Only the suggestions are missing.
    });
  return node;
}

/** The rows of all pages of a list. */
export async function everything(url, list, options) {
  const rows = [];
  let pageToken = "";
  do {
    const answer = await get(query(url, { ...options, pageSize: 1000, pageToken }));
    rows.push(...(answer[list] ?? []));
    pageToken = answer.nextToken;
  } while (pageToken);
  return rows;
}

export const page = (url, list, options) => async (token) => {
  const answer = await get(query(url, { ...options, pageSize: 100, pageToken: token }));
  return { rows: answer[list] ?? [], nextToken: answer.nextToken };
};
