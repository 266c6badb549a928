// The open key: its value, its history, and what can be done with it.

import { get, query } from "../shared/api.js";
import { fill, h, setText } from "../shared/dom.js";
import { viewer } from "../shared/editor.js";
import {
  asText,
  bytes,
  fromBase64,
  hexDump,
  many,
  moment,
  prettyJson,
  relative,
  toHex,
  visible,
  whole,
} from "../shared/format.js";
import { historyView } from "../shared/history.js";
import { icon } from "../shared/icons.js";
import { isBinary, keyFields } from "../shared/key-bytes.js";
import { drop, newKey, rename, setExpiry } from "./key-dialogs.js";
import { beginDraft, conflictView, drafts, editForm, replaceSecret } from "../shared/key-edit.js";
import { folderOf, hash, hasHistory, isSameVersion, readKey } from "../shared/key-store.js";
import { live } from "../shared/live.js";
import { menu } from "../shared/menu.js";
import {
  badge,
  button,
  choices,
  copy,
  empty,
  facts,
  failed,
  hasFocus,
  loading,
  markCurrent,
  redraw,
  tabs,
  toast,
  toastProblem,
  when,
} from "../shared/parts.js";
import { lastChange, undo } from "../shared/plan.js";
import { lookAgain, may, mayOn, mayScan } from "../shared/session.js";

/** A dump shows this much at first. */
const DUMP_BYTES = 16_384;
/** And a text this much: browsers take seconds to lay out a million lines. */
const TEXT_LENGTH = 50_000;
/** What fits into a request: its body has at most 1 MiB, and base64 takes four bytes for three. */
const VALUE_BYTES_MAX = 780_000;
/** How often the page looks whether an open key has changed, beside the watch. */
const LOOK_EVERY_MS = 3000;

/** Names the spaces at either end of a value. Marks in the value itself would be copied with it. */
function spacesNote(text) {
  const content = text.replace(/\r?\n$/, "");
  const ends = [/^[^\S\r\n]/.test(content) && "begins", /[^\S\r\n]$/.test(content) && "ends"].filter(Boolean);
  return (
    ends.length > 0 &&
    h("p", { class: "hint warn", id: "key-spaces" }, `The value ${ends.join(" and ")} with whitespace.`)
  );
}

/** A value as `json`, `text` or `hex`; of a long one at first the beginning. */
function valueView(key, data, view, isWhole = false) {
  if (data.length === 0) return h("p", { class: "muted" }, "The value is empty.");
  const text = view === "hex" ? null : view === "json" ? prettyJson(asText(data)) : asText(data);
  const [limit, length, unit] =
    text === null ? [DUMP_BYTES, data.length, "byte"] : [TEXT_LENGTH, text.length, "character"];
  const end = isWhole ? length : limit;
  const node = h(
    "div",
    {},
    text === null
      ? viewer(hexDump(data, end), "", { id: "key-value", class: "value dump" })
      : viewer(text.slice(0, end), key, { id: "key-value" }),
    text !== null && spacesNote(asText(data)),
  );
  const showAll = () => {
    fill(node, valueView(key, data, view, true));
    node.querySelector("pre").focus({ preventScroll: true });
  };
  if (end < length)
    node.append(
      h(
        "p",
        { class: "more hint" },
        `Showing the first ${whole(limit)} of ${many(length, unit)}. `,
        button("Show all", showAll, { kind: "quiet", id: "key-all" }),
      ),
    );
  return node;
}

/** `place` is the list that it is open in; `changed` hears of changes that the user has made. */
export function keyPanel(root, key, place, changed) {
  /** Undefined before it is loaded, and null if there is no such key. */
  let entry;
  let [view, isRevealed, isDisposed, history] = [null, false, false, null];
  let [loads, appliedThen] = [0, undefined];
  /** The commands that change a key take only text, and so does the prefix of a list. */
  const isText = !isBinary(key);
  const isListed = () => isText && mayScan(key);
  const close = () => location.assign(hash(place));
  const [left, author, marks] = [h("span"), h("span"), h("span", { class: "actions" })];
  const [news, body, past] = [h("div", { role: "status" }), h("div"), h("div")];
  const views = tabs("Key", [
    ["key-tab-value", "Value", hash({ ...place, key })],
    ["key-tab-history", "History", hash({ ...place, tab: "history", key })],
  ]);
  // An open menu keeps its entries, and most of them exist only once the key has loaded.
  const actionMenu = menu("Actions for this key", actions, { id: "key-menu", hidden: true });
  fill(
    root,
    h(
      "div",
      { class: "pane-head" },
      h(
        "h2",
        { class: "mono", tabindex: "-1" },
        h("span", { class: "muted" }, visible(folderOf(key))),
        visible(key.slice(folderOf(key).length)),
        key === "" && "(empty)",
      ),
      marks,
      actionMenu,
      h(
        "button",
        {
          type: "button",
          class: "icon-button",
          id: "key-close",
          "aria-label": "Close key details",
          onclick: close,
        },
        icon("close"),
      ),
    ),
    views,
    h("div", { class: "pane-body" }, news, body, past),
  );

  const isMasked = () => entry.isMasked;
  const lifetime = () =>
    entry.lease
      ? `with lease ${entry.lease}`
      : entry.expiresAtMs
        ? `${relative(entry.expiresAtMs)} (${moment(entry.expiresAtMs)})`
        : "never";

  function after() {
    changed();
    history?.reload();
    return load();
  }

  function actions() {
    const mayChange = entry && mayOn("write", key);
    const isPlain = mayChange && isText && !entry.lease;
    const deleted = () => {
      drafts.delete(key);
      const isRecorded = hasHistory(key) && !entry.lease;
      toast("Key deleted", isRecorded && undoDeletion);
      if (isRecorded) return after();
      changed();
      close();
    };
    return [
      ["Copy name", () => copy(keyFields(key).key)],
      may("inspect") && ["Show in audit log", query("#/audit", { key: keyFields(key).key })],
      isPlain &&
        entry.text !== undefined &&
        !entry.secret &&
        !entry.text.includes("\r") && ["Duplicate", () => newKey(key, entry.text)],
      isPlain && ["Rename", () => rename(key, entry)],
      isPlain && ["Set expiry", () => setExpiry(key, lifetime(), after), { id: "key-expiry" }],
      mayChange && ["Delete", () => drop(key, entry, deleted), { id: "key-delete" }],
    ];
  }

  /** Replaces the body. The focus stays on the element of the same id, or else goes to the main button. */
  function show(content) {
    const held =
      hasFocus(body) || document.activeElement === document.body ? document.activeElement.id : null;
    fill(body, content);
    if (held !== null && loads > 1)
      (
        (held && body.querySelector(`#${held}`)) ||
        body.querySelector(".primary:enabled") ||
        root.querySelector("h2")
      )?.focus({ preventScroll: true });
  }

  async function load() {
    const own = ++loads;
    if (entry === undefined) fill(body, loading("Loading the value"));
    // The user has seen the secret behind a draft, but not one that another client has put there since.
    isRevealed ||= Boolean(drafts.get(key)?.based.secret);
    try {
      const [found, row] = await Promise.all([readKey(key, isRevealed), summary()]);
      if (isDisposed || own !== loads) return;
      entry = found && { ...found, isMasked: found.secret && !isRevealed };
      fill(
        author,
        row?.changedAtMs ? [when(row.changedAtMs), row.changedBy && ` by ${visible(row.changedBy)}`] : null,
      );
      fill(news);
      draw();
    } catch (refusal) {
      if (isDisposed || own !== loads) return;
      entry = undefined;
      show(failed(refusal, "read access to this key", "this value", load));
    }
    actionMenu.hidden = false;
  }

  /** The row of the key in a list, which has no value; undefined without one. */
  async function summary() {
    if (!isListed()) return undefined;
    const { keys = [] } = await get(query("/v1/keys", { prefix: key, pageSize: 1, details: true }));
    return keys.find((row) => (row.key ?? "") === key);
  }

  function draw() {
    fill(
      marks,
      !isText && badge("Escaped"),
      entry?.lease && badge("Lock", "accent"),
      entry?.secret && badge("Secret"),
    );
    const based = drafts.get(key)?.based;
    if (based === undefined) return entry === null ? showMissing() : showValue();
    if (
      entry === null
        ? Number(based.version) !== 0
        : !isSameVersion(based, entry) || based.value !== entry.value
    ) {
      const reveal = () => {
        isRevealed = true;
        void load();
      };
      return show(conflictView(key, entry, draw, reveal));
    }
    fill(body, editForm(key, { expires: Boolean(entry?.expiresAtMs), ended: after, conflict: load }));
    body.querySelector("#key-text").focus({ preventScroll: true });
  }

  function showMissing() {
    const node = empty("This key does not exist", "The key may have expired or been deleted.");
    show(node);
    if (!hasHistory(key) || !mayOn("write", key)) return;
    const offer = (last) => last && node.append(button("Undo deletion", undoDeletion, { id: "key-undo" }));
    // Without an answer the history tab offers the same.
    lastChange({ key }).then(offer, () => {});
  }

  function undoDeletion() {
    const ask = (last) =>
      last && !last.after
        ? undo({ undoRevision: last.revision, key }, after)
        : toast("The key has already been recreated");
    lastChange({ key }).then(ask, toastProblem);
  }

  async function reveal(isWanted) {
    isRevealed = isWanted;
    await load();
  }

  function edit() {
    beginDraft(key, entry);
    draw();
  }

  function showValue() {
    const data = fromBase64(entry.value);
    const text = asText(data);
    const isJson = text !== null && prettyJson(text) !== null;
    // A document of several lines has the layout that its author gave it.
    const possible = { json: isJson, text: text !== null, hex: true };
    if (!possible[view])
      view = isJson && !text.trimEnd().includes("\n") ? "json" : text === null ? "hex" : "text";
    const shown = h(
      "div",
      {},
      isMasked()
        ? h("p", { class: "value masked", id: "key-masked" }, "••••••••••••")
        : valueView(key, data, view),
    );
    const choose = (chosen) => {
      view = chosen;
      fill(shown, valueView(key, data, view));
    };
    const mayWrite = mayOn("write", key);
    setText(left, lifetime());
    show([
      entry.lease &&
        h(
          "p",
          { class: "banner note", id: "key-lock" },
          `This key is a lock or other leased key, and will be deleted when its client stops renewing lease ${entry.lease}. `,
          may("inspect") && h("a", { href: "#/locks" }, "Show holder"),
        ),
      h(
        "div",
        { class: "bar" },
        !isMasked() &&
          choices(
            "View",
            [
              ["json", "JSON", !isJson],
              ["text", "Text", text === null],
              ["hex", "Hex"],
            ],
            view,
            choose,
          ),
        h(
          "div",
          { class: "actions" },
          entry.secret &&
            button(isRevealed ? "Hide" : "Reveal", () => reveal(!isRevealed), { id: "key-reveal" }),
          !isMasked() && button("Copy", () => copy(text ?? toHex(data)), { id: "key-copy" }),
          mayWrite &&
            isText &&
            !entry.lease &&
            (isMasked()
              ? button("Replace", () => replaceSecret(key, entry, after), {
                  kind: "primary",
                  id: "key-replace",
                })
              : button("Edit", edit, {
                  kind: "primary",
                  id: "key-edit",
                  disabled: data.length > VALUE_BYTES_MAX,
                })),
        ),
      ),
      shown,
      isMasked() && h("p", { class: "hint" }, "The audit log records who reveals a secret."),
      !mayWrite && h("p", { class: "hint", id: "key-read-only" }, "You have read-only access to this key."),
      !isText &&
        h(
          "p",
          { class: "hint", id: "key-binary" },
          "This key name is not valid UTF-8, so raw bytes are shown as \\xNN. Use an etcd client to write to this key.",
        ),
      data.length > VALUE_BYTES_MAX &&
        h(
          "p",
          { class: "hint" },
          `Values larger than ${whole(VALUE_BYTES_MAX)} bytes cannot be edited in the console.`,
        ),
      facts([
        author.hasChildNodes() && ["Changed", author],
        [
          "Version",
          [
            h("span", { id: "key-version" }, whole(entry.version)),
            entry.modifiedRevision &&
              h("span", { class: "muted" }, `, at revision ${entry.modifiedRevision}`),
          ],
        ],
        !isMasked() && ["Size", bytes(data.length)],
        ["Expires", left],
      ]),
    ]);
  }

  /** A changed value is shown at once, unless it is being edited: the edit rests on it. */
  async function look() {
    const before = entry;
    if (before === undefined) return;
    let found;
    try {
      found = (isListed() ? await summary() : await readKey(key)) ?? null;
    } catch (_refusal) {
      // The frame tells of a node that is away, and the next look tries again.
      return;
    }
    if (isDisposed || entry !== before) return;
    if (found === null || entry === null ? found === entry : isSameVersion(found, entry)) {
      if (
        entry === null ||
        (found.modifiedRevision === entry.modifiedRevision && found.expiresAtMs === entry.expiresAtMs)
      )
        return;
      // Only the expiry is new.
      entry.expiresAtMs = found.expiresAtMs;
      if (drafts.has(key)) return;
    }
    history?.reload();
    if (!drafts.has(key)) return load();
    const what =
      found === null
        ? "was deleted or has expired"
        : found.createdRevision === entry?.createdRevision
          ? `has changed and is now at version ${whole(found.version)}`
          : "has been recreated";
    redraw(
      news,
      h(
        "p",
        { class: "banner warn", id: "key-changed" },
        `This key ${what}. When you save, you can compare your version with the current one.`,
      ),
    );
  }

  const timer = setInterval(() => {
    const applied = live.state === "open" ? live.status?.appliedIndex : undefined;
    if (document.hidden) return;
    if (entry) setText(left, lifetime());
    // A user who may not list the key would get its value each time.
    if (
      (applied !== undefined && applied === appliedThen) ||
      (!isListed() && entry?.value?.length > TEXT_LENGTH)
    )
      return;
    appliedThen = applied;
    void look();
  }, LOOK_EVERY_MS);

  void load();
  // An administrator may have granted it since the login.
  if (!mayOn("write", key))
    void lookAgain().then(
      () => !isDisposed && mayOn("write", key) && body.querySelector("#key-read-only") && draw(),
    );
  return {
    look,
    reload: () => (entry === undefined ? load() : look()),
    showTab(tab) {
      const isHistory = tab === "history";
      markCurrent(views.children, `key-tab-${isHistory ? "history" : "value"}`);
      [body.hidden, past.hidden] = [isHistory, !isHistory];
      // The API takes an empty key for all keys.
      if (key === "") fill(past, empty("The console cannot show the history of the empty key"));
      else if (isHistory) history ??= historyView(past, { key }, after);
    },
    dispose() {
      isDisposed = true;
      if (drafts.get(key)?.isTyped === false) drafts.delete(key);
      clearInterval(timer);
    },
  };
}
