// The pieces that the tabs of Access share.

import { get, query } from "./api.js";
import { h } from "./dom.js";
import { visible } from "./format.js";
import { textInput } from "./parts.js";

export const PASSWORD_HINT = "At least 12 characters with a letter and a digit";

/** What happens to a user who loses the permission to write. */
export const LEASES_END =
  "Their leases on keys that they may no longer write are revoked, with all their locks and keys.";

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

export const page = (url, list) => async (token) => {
  const answer = await get(query(url, { pageSize: 100, pageToken: token }));
  return { rows: answer[list] ?? [], nextToken: answer.nextToken };
};
