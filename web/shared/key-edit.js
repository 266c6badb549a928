// Editing a value: the form, the review before saving, and both sides of a conflict.

import { path, put } from "./api.js";
import { comparable, compareLines, difference } from "./diff.js";
import { fill, h } from "./dom.js";
import { editor } from "./editor.js";
import { asText, fromBase64, fromHex, jsonTokens, prettyJson, toBase64, toHex, whole } from "./format.js";
import { hasHistory, ifUnchanged, invalid, isMaskedIn, loadPrefixes } from "./key-store.js";
import {
  button,
  checkbox,
  dialogActions,
  doubt,
  field,
  formDialog,
  mono,
  problem,
  textInput,
  toast,
} from "./parts.js";
import { onSession, session } from "./session.js";

/** What was being written when the page was left or the session ended: by key. Forgotten with the page, which warns of that. */
export const drafts = new Map();
/** Whose they are. This module is loaded after a login. */
let author = session.user;

onSession(() => {
  const { user, ended } = session;
  // They are kept only for the same user whose session expired: not after a logout, and not for another user.
  if (user === null ? ended === null : user !== author) drafts.clear();
  if (user !== null) author = user;
});

addEventListener("beforeunload", (event) => {
  const isTyping = [...document.querySelectorAll("dialog textarea")].some((area) => area.value !== "");
  if (isTyping || [...drafts.values()].some((draft) => draft.isTyped)) event.preventDefault();
});

const encode = (text) => new TextEncoder().encode(text);

/**
 * How a value is edited without changing what is not touched: the `text` of the field, `save` for the bytes of such a text, and
 * a `hint`. A text field knows one end of a line, LF, and has it in place of every other.
 */
function layoutOf(data) {
  const text = asText(data);
  const crlf = text?.replaceAll("\r\n", "\n");
  if (
    text === null ||
    (text.includes("\r") && text !== crlf.replaceAll("\n", "\r\n")) ||
    crlf.includes("\r")
  ) {
    return {
      text: toHex(data),
      save: fromHex,
      hint: "Enter bytes as pairs of hexadecimal digits.",
      isHex: true,
    };
  }
  if (text !== crlf)
    return {
      text: crlf,
      save: (typed) => encode(typed.replaceAll("\n", "\r\n")),
      hint: "CRLF line endings are preserved.",
    };
  const line = text.trimEnd();
  const indented = line.includes("\n") ? null : prettyJson(line);
  if (indented === null) return { text, save: encode };
  const space = jsonTokens(line).join("") === line ? "" : " ";
  const joined = (typed) =>
    jsonTokens(typed)
      .map((token) => (token === "," || token === ":" ? token + space : token))
      .join("") + text.slice(line.length);
  return {
    text: indented,
    save: (typed) => (typed === indented ? data : encode(jsonError(typed) ? typed : joined(typed))),
    hint: "The JSON will be saved on a single line, like the original.",
  };
}

/** What is wrong with a text as JSON; null when it is JSON. */
function jsonError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error.message;
  }
}

/**
 * The doubt about a text that is probably meant as JSON and is none; null without one. It is meant so if `before` was JSON; numbers do not
 * count. Without a value before, if it begins like a document.
 */
export function jsonDoubt(text, before) {
  const isMeant = before ? /^\s*["[{tfn]/.test(before) && jsonError(before) === null : /^\s*[[{]/.test(text);
  const error = isMeant ? jsonError(text) : null;
  return (
    error && [
      before
        ? "The previous value was valid JSON, but the new value is not. Nothing was saved."
        : "The value is not valid JSON. Nothing was saved.",
      error,
    ]
  );
}

/** The input of a dialog for the reason of a change. */
export const messageInput = () => ({
  name: "message",
  label: "Message (optional)",
  control: textInput({ id: "message", maxlength: "300", autofocus: true }),
  hint: "The message is saved in the history along with your username.",
});

/** The same in a list, which is empty if the key has no history. */
export const messageInputs = (key) => (hasHistory(key) ? [messageInput()] : []);

/** Shows the difference, and writes `value` over the entry `based`. Without `conflict`, the dialog shows that refusal too. */
export function review({ key, based, value, keepTtl, saved, conflict }) {
  const isNew = Number(based.version) === 0;
  const node = formDialog({
    title: isNew ? "Create this key?" : "Save this change?",
    kind: "wide",
    label: "Save",
    intro: [h("p", {}, mono(key)), difference(isNew ? null : fromBase64(based.value), value)],
    inputs: messageInputs(key),
    async act({ message }) {
      const wanted = { value: toBase64(value), keepTtl, message: message || undefined };
      if (based.secret) {
        await loadPrefixes();
        if (!isMaskedIn(key, asText(value) ?? "")) throw unmasking();
      }
      try {
        await ifUnchanged(key, based, (condition) => put(path`/v1/keys/${key}`, { ...wanted, ...condition }));
        return null;
      } catch (refusal) {
        if (refusal.status === 409 && conflict) return refusal;
        throw refusal;
      }
    },
    done(refusal) {
      if (refusal !== null) return conflict(refusal);
      toast("Saved");
      saved();
    },
  });
  node.querySelector("[type=submit]").id = "key-save";
  if (!hasHistory(key)) node.querySelector("#key-save").focus();
  return node;
}

/** The refusal of a text that would show a secret in lists. */
const unmasking = () =>
  invalid(
    "the new value would be unmasked because none of its field names matches a secret pattern",
    "Nothing was saved. Keep the secret field in the value, or ask an administrator to mark the key itself as a secret.",
  );

/** Replaces a secret without showing the old value or the new one. */
export function replaceSecret(key, entry, saved) {
  const area = h("textarea", {
    id: "secret-text",
    class: "mono masked",
    rows: "3",
    required: true,
    autofocus: true,
    spellcheck: "false",
    autocomplete: "off",
  });
  const shows = checkbox("Show value", false, () => area.classList.toggle("masked", !shows.box.checked));
  const messages = messageInputs(key);
  messages[0]?.control.removeAttribute("autofocus");
  formDialog({
    title: "Replace secret",
    label: "Replace",
    intro: h("p", {}, mono(key), " will be set to the value you enter. The current value is not shown."),
    inputs: [
      { name: "text", label: "New value", control: area, node: h("div", {}, area, shows.node) },
      ...messages,
    ],
    check: ({ text }) =>
      text !== text.trim() && [
        "The value begins or ends with a space or a line break.",
        "Nothing was saved.",
      ],
    async act({ text, message }) {
      await loadPrefixes();
      if (!isMaskedIn(key, text)) throw unmasking();
      const wanted = { text, keepTtl: true, message: message || undefined };
      await ifUnchanged(key, entry, (condition) => put(path`/v1/keys/${key}`, { ...wanted, ...condition }));
    },
    done() {
      toast("Secret replaced");
      saved();
    },
  });
}

/** Begins a draft on an entry. */
export function beginDraft(key, entry) {
  const layout = layoutOf(fromBase64(entry.value));
  drafts.set(key, { text: layout.text, layout, based: entry, isTyped: false });
}

/** The form for the draft of a key. `expires`: the key has an expiry. */
export function editForm(key, { expires, ended, conflict }) {
  const draft = drafts.get(key);
  const { layout, based } = draft;
  const { node, area } = editor(draft.text, key, { id: "key-text" });
  area.addEventListener("input", () => Object.assign(draft, { text: area.value, isTyped: true }));
  const keep = checkbox("Keep the current expiry", true);
  const trouble = h("div", {});
  const end = () => {
    drafts.delete(key);
    ended();
  };
  function format() {
    const indented = prettyJson(area.value);
    fill(
      trouble,
      indented === null &&
        problem(
          invalid(
            jsonError(area.value) ?? "the value is not a JSON object or array",
            "Only JSON documents can be formatted.",
          ),
        ),
    );
    area.focus();
    if (indented === null) return;
    area.value = indented;
    area.dispatchEvent(new Event("input"));
  }
  function send(isSure) {
    const value = layout.save(area.value);
    if (value === null)
      return fill(trouble, problem(invalid("the value must consist of pairs of hexadecimal digits")));
    if (Number(based.version) !== 0 && toBase64(value) === (based.value ?? "") && keep.box.checked) {
      toast("Nothing to save: the value is unchanged");
      return end();
    }
    const found = isSure || layout.isHex ? null : jsonDoubt(area.value, asText(fromBase64(based.value)));
    fill(trouble, found && doubt(...found, "Save anyway", () => send(true)));
    if (found !== null) return area.focus();
    review({
      key,
      based,
      value,
      keepTtl: keep.box.checked && Number(based.version) !== 0,
      saved: end,
      conflict,
    });
  }
  const onsubmit = (event) => {
    event.preventDefault();
    send(false);
  };
  return h(
    "form",
    { onsubmit },
    field("Value", area, `${layout.hint ?? ""} Press Ctrl+Enter to review your changes.`, node),
    expires && keep.node,
    trouble,
    dialogActions(
      !layout.isHex && button("Format", format, { id: "key-format", kind: "apart" }),
      button("Cancel", end, { id: "key-cancel" }),
      h("button", { type: "submit", class: "button primary", id: "key-review" }, "Review and save"),
    ),
  );
}

/** Another client has changed the key to `theirs`, or deleted it: both values, and the choices. Each calls `decided`. */
export function conflictView(key, theirs, decided, reveal) {
  const draft = drafts.get(key);
  const theirValue = theirs?.isMasked ? encode("•••••• Secret") : theirs && fromBase64(theirs.value);
  const rows = compareLines(...comparable(draft.layout.save(draft.text) ?? encode(draft.text), theirValue));
  const side = (title, id, own) => {
    const lines = rows
      .filter(([tag]) => tag === "span" || tag === own)
      .map(([tag, line]) => (tag === own ? h("mark", {}, `${line}\n`) : `${line}\n`));
    return h(
      "section",
      { "aria-label": title },
      h("h3", {}, title),
      h("pre", { class: "value", id, tabindex: "0" }, lines),
    );
  };
  const since =
    theirs && theirs.createdRevision === draft.based.createdRevision
      ? `the key is now at version ${whole(theirs.version)}`
      : `the key has since been ${theirs ? "recreated" : "deleted"}`;
  const again = () => {
    Object.assign(draft, { based: theirs ?? { version: "0" }, isTyped: true });
    decided();
  };
  const discard = () => {
    drafts.delete(key);
    decided();
  };
  return h(
    "div",
    { id: "key-conflict" },
    h(
      "p",
      { class: "banner warn", role: "alert" },
      h("strong", {}, "Another client has changed this key. "),
      `You edited version ${whole(draft.based.version)}, but ${since}. Your change was not saved.`,
    ),
    h(
      "div",
      { class: "sides" },
      side("Your version", "conflict-mine", "del"),
      side(theirs === null ? "Current version (deleted)" : "Current version", "conflict-theirs", "ins"),
    ),
    dialogActions(
      button("Discard my changes", discard, { id: "conflict-discard" }),
      theirs?.isMasked
        ? button("Reveal the current value", reveal, { id: "conflict-reveal" })
        : button(theirs === null ? "Keep editing to recreate the key" : "Keep editing my version", again, {
            kind: "primary",
            id: "conflict-again",
          }),
    ),
  );
}
