// Keys and their values.

import { get, path, put, query, Refusal, remove } from "./api.js";
import { fill, h, setText } from "./dom.js";
import {
  asText,
  bytes,
  fromBase64,
  fromHex,
  hexDump,
  many,
  matches,
  moment,
  parseSpan,
  prettyJson,
  relative,
  toBase64,
  toHex,
  visible,
  whole,
} from "./format.js";
import { live } from "./live.js";
import { busy, button, checkbox, choices, confirm, doubt, empty, facts, failed, field, formDialog, loading, pageHead, problem, table, toast } from "./parts.js";
import { lookAgain, mayAnywhere, mayOn, mayScan, onSession, session } from "./session.js";
import { watchKeys } from "./watch.js";

const PAGE_SIZE = 100;
/** Keys of one request while names are searched for a text. */
const SEARCH_SIZE = 1000;
/** A dump shows this much at first. */
const DUMP_BYTES = 16_384;
/** And a text this much: browsers take seconds to lay out a million lines. */
const TEXT_LENGTH = 50_000;
/** What fits into a request: its body has at most 1 MiB, and base64 takes four bytes for three. */
const VALUE_BYTES_MAX = 780_000;
/** Ways up from a prefix that are offered. */
const CHIPS_MAX = 12;
/** Requests that look for groups behind the first page, and those of "More groups". */
const LOOKS = 12;
const LOOKS_MORE = 100;
/** How soon a list shows changes; a search goes through all keys again. */
const FOLLOW_MS = 1000;
const SEARCH_AGAIN_MS = 10_000;
/** How often the page looks whether an open key has changed, beside the watch. */
const LOOK_EVERY_MS = 3000;
/** Behind every key that begins with the same text. */
const LAST_LETTER = "\u{10ffff}";
/** Documents with more lines are compared without marking what differs. */
const COMPARE_LINES_MAX = 1500;

/** What was being written when the page was left or the session ended: by key. Forgotten with the page, which warns of that. */
const drafts = new Map();
/** Whose they are. */
let author = null;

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

/** Where a list is, or a key of it: one may be empty, no other parameter is told by that. */
const hash = ({ key, ...list }) => {
  const place = query("#/keys", list);
  return key === undefined ? place : `${place}${place.includes("?") ? "&" : "?"}key=${encodeURIComponent(key)}`;
};

/** When a key of the list expires; the list is as old as its last load. */
function expiryText(expiresAtMs) {
  if (Number(expiresAtMs ?? 0) === 0) return "never";
  return Number(expiresAtMs) <= Date.now() ? "expired" : relative(expiresAtMs);
}

/**
 * How a value can be edited without changing what is not touched: `text`; `crlf`, a text whose lines all end with CR LF; `hex`. A
 * text field knows one end of a line, LF, and has it in place of every other.
 */
function editable(text) {
  if (text === null) return "hex";
  if (!text.includes("\r")) return "text";
  return /[\r\n]/.test(text.replaceAll("\r\n", "")) ? "hex" : "crlf";
}

/** What a field shows of a value. */
const fieldText = (mode, data) => (mode === "hex" ? toHex(data) : asText(data).replaceAll("\r\n", "\n"));

/** The bytes that the user has typed, or null. */
function typedBytes(mode, text) {
  if (mode === "hex") return fromHex(text);
  return new TextEncoder().encode(mode === "crlf" ? text.replaceAll("\n", "\r\n") : text);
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
function jsonDoubt(text, before) {
  const isMeant = before ? /^\s*["[{tfn]/.test(before) && jsonError(before) === null : /^\s*[[{]/.test(text);
  const error = isMeant ? jsonError(text) : null;
  return error && [before ? "The value was valid JSON and is no longer. Nothing was saved." : "This is not valid JSON. Nothing was saved.", error];
}

/**
 * What the server is asked for, for a filter, and which of these keys are wanted. The server compares whole names and heeds case, so for a
 * part of a name it is asked for all keys that have what is no letter.
 */
function filterOf({ prefix, glob }) {
  if (glob === "" || /[*?]/.test(glob) || !mayScan(prefix)) return { glob };
  const part = glob.toLowerCase();
  return { glob: `*${glob.replace(/[a-z]|[^ -~]/gi, "*")}*`.replace(/\*+/g, "*"), isWanted: (row) => row.key.toLowerCase().includes(part) };
}

/** Where the keys are that the user may read, if not everywhere. */
const readable = () =>
  session.rights
    .filter((right) => right.permission === "read")
    .map(({ pattern }) => {
      const literal = /^([^*?]*)\*$/.exec(pattern);
      return { pattern, place: literal ? { prefix: literal[1] } : { glob: pattern } };
    });

const readableChips = () => readable().map(({ pattern, place }) => h("a", { class: "chip mono", href: hash(place) }, visible(pattern)));

/** A span of time in a field; empty is none. */
function spanOf(text) {
  if (text.trim() === "") return 0;
  const ms = parseSpan(text);
  if (ms === null || ms <= 0) {
    throw new Refusal({
      status: 400,
      code: "SRV-030",
      title: "Invalid Arguments",
      detail: `"${text}" is not a duration, nor a time in the future`,
      advice: "Write a duration like 90 s, 15 minutes or 1 d 12 h, or a time like 2030-12-31 18:00.",
      retry: "never",
    });
  }
  return ms;
}

// ---- The list

export function keys(root, parameters) {
  const prefix = h("input", { type: "search", id: "keys-prefix", placeholder: "app:", spellcheck: "false", autocapitalize: "none" });
  const glob = h("input", { type: "search", id: "keys-glob", placeholder: "checkout", spellcheck: "false", autocapitalize: "none" });
  const state = h("div", {});
  const groups = h("div", { class: "groups" });
  const count = h("p", { class: "muted", id: "keys-count", role: "status" });
  const back = button("Previous", () => turn(-1), { id: "keys-previous" });
  const next = button("Next", () => turn(1), { id: "keys-next" });
  const pager = h("div", { class: "pager" }, count, back, next);
  const detail = h("section", { class: "detail", id: "key-detail", "aria-label": "Key" });
  const split = h("div", { class: "split" });

  let shown = { prefix: null, glob: null };
  let selected = null;
  /** Tokens of the pages up to this one. */
  let tokens = [""];
  let nextToken = "";
  let rows = [];
  /** Groups of the first page, or with a filter, of this one. */
  let here = [];
  /** Groups behind the first page, and the key after which further ones are looked for; null when there are none. */
  let later = [];
  let unseen = null;
  let load = 0;
  let panel = null;
  /** Ends the watch of the keys that are listed. */
  let unwatch = null;
  /** The next load because of changes. */
  let news = 0;
  let loadedAt = 0;

  const list = table({
    caption: "Keys",
    key: (row) => row.key,
    columns: [
      {
        title: "Key",
        kind: "mono",
        cell: (row) => h("a", { href: hash({ ...shown, key: row.key }), class: "key-link" }, row.key === "" ? "(empty)" : visible(row.key)),
        text: (row) => `${row.key}\n${shown.prefix}\n${shown.glob}`,
      },
      { title: "Version", kind: "number", cell: (row) => whole(row.version) },
      { title: "Size", kind: "number", cell: (row) => bytes(row.sizeBytes) },
      { title: "Expires", kind: "nowrap", cell: (row) => expiryText(row.expiresAtMs) },
    ],
    rowAttributes: (row) => ({ "aria-current": row.key === selected ? "true" : null }),
  });

  const search = h(
    "form",
    { class: "toolbar", role: "search", onsubmit: (event) => (event.preventDefault(), go()) },
    field("Prefix", prefix),
    field("Filter", glob, "Part of a name, or a pattern with * and ?"),
    h("button", { type: "submit", class: "button", id: "keys-search" }, "Show"),
  );
  function go() {
    const wanted = hash({ prefix: prefix.value, glob: glob.value });
    if (location.hash === wanted) void reload();
    else location.hash = wanted;
  }

  fill(
    root,
    pageHead("Keys", mayAnywhere("write") && button("New key", () => newKey(prefix.value, openKey), { kind: "primary", id: "key-new" }), button("Refresh", () => reload(), { id: "keys-refresh" })),
    split,
  );
  fill(split, h("div", { class: "split-list" }, search, groups, state, list.node, pager), detail);

  function openKey(key) {
    void reload();
    location.hash = hash({ ...shown, key });
  }

  /** A page of keys, and where the next one begins. Null when another load has begun meanwhile. */
  async function fetchPage(own) {
    const { glob: asked, isWanted } = filterOf(shown);
    const wanted = { prefix: shown.prefix, glob: asked };
    if (isWanted === undefined) {
      const page = await get(query("/v1/keys", { ...wanted, pageSize: PAGE_SIZE, pageToken: tokens.at(-1) }));
      return own === load ? { found: page.keys ?? [], next: page.nextToken ?? "", token: page.token } : null;
    }
    const found = [];
    const progress = loading("Searching");
    let token;
    for (let after = tokens.at(-1), seen = 0; ; ) {
      const page = await get(query("/v1/keys", { ...wanted, pageSize: SEARCH_SIZE, after }));
      if (own !== load) return null;
      token ??= page.token;
      const all = page.keys ?? [];
      found.push(...all.filter(isWanted));
      if (found.length > PAGE_SIZE) return { found: found.slice(0, PAGE_SIZE), next: found[PAGE_SIZE - 1].key, token };
      if (!page.nextToken) return { found, next: "", token };
      after = all.at(-1).key;
      seen += all.length;
      if (!progress.isConnected) fill(state, progress);
      setText(progress.lastChild, ` Searching; ${whole(seen)} keys so far …`);
    }
  }

  /** With `isNews` only the keys of the page are loaded again, not the groups behind it. */
  async function loadPage(isNews = false) {
    if (!isNews) load += 1;
    const own = load;
    loadedAt = Date.now();
    if (rows.length === 0) fill(state, loading("Loading keys"));
    try {
      const page = await fetchPage(own);
      if (page === null) return;
      rows = page.found;
      nextToken = page.next;
      // Without revisions there is no token, and no watch.
      if (page.token) unwatch ??= watchKeys(shown.prefix === "" && /[*?]/.test(shown.glob) ? shown.glob : `${shown.prefix}*`, page.token, changed);
      const isFirst = tokens.length === 1;
      if (isFirst || shown.glob !== "") here = groupsOf(rows, nextToken !== "");
      if (nextToken === "" && isFirst) later = [];
      if (isFirst && !isNews) unseen = null;
      draw();
      if (isNews) return;
      // A filter may have to look at every key.
      if (isFirst && nextToken !== "" && shown.glob === "") void findGroups(own, [], behind(rows.at(-1).key), LOOKS);
    } catch (refusal) {
      if (own !== load) return;
      rows = [];
      here = [];
      later = [];
      nextToken = "";
      draw();
      fill(state, failed(refusal, `read access to ${shown.prefix === "" ? "these keys" : "this prefix"}`, "these keys", () => loadPage()));
      if (refusal.forbidden) state.append(h("p", { class: "hint" }, readable().length === 0 ? "You have no permission to read keys." : ["You may read ", readableChips()]));
    }
  }

  function draw() {
    list.set(rows);
    list.node.hidden = rows.length === 0;
    const filtered = shown.prefix !== "" || shown.glob !== "";
    fill(
      state,
      rows.length > 0
        ? null
        : nextToken !== ""
          ? empty("Nothing on this page matches", "Continue on the next page.")
          : filtered
            ? empty("No key matches", /[*?]/.test(shown.glob) ? "A pattern with * or ? is compared with whole names, and heeds upper and lower case." : "Change the prefix or the filter.")
            : empty("No keys yet", "Write the first one with New key."),
    );
    setText(count, rows.length === 0 ? "" : tokens.length === 1 && nextToken === "" ? many(rows.length, "key") : `Page ${whole(tokens.length)}, ${many(rows.length, "key")}`);
    pager.hidden = tokens.length === 1 && nextToken === "" && rows.length === 0;
    const focused = document.activeElement;
    back.disabled = tokens.length === 1;
    next.disabled = nextToken === "";
    // At the end of the way, who came by keys goes on from the way back.
    if (focused === next && next.disabled) back.focus();
    if (focused === back && back.disabled) next.focus();
    drawGroups();
  }

  /** What a key begins with, up to the next colon or slash behind the prefix; null without one. */
  function groupOf(key) {
    const cut = key.slice(shown.prefix.length).search(/[:/]/);
    return cut < 0 ? null : key.slice(0, shown.prefix.length + cut + 1);
  }

  /** Where the keys go on behind a key and its group. */
  const behind = (key) => (groupOf(key) === null ? key : `${groupOf(key)}${LAST_LETTER}`);

  /** The groups of these keys: each with the number of its keys, and whether it may have more, as the last one does if `goesOn`. */
  function groupsOf(all, goesOn) {
    const counts = new Map();
    for (const { key } of all) if (groupOf(key) !== null) counts.set(groupOf(key), (counts.get(groupOf(key)) ?? 0) + 1);
    const last = goesOn ? groupOf(all.at(-1).key) : null;
    return [...counts].map(([group, count]) => [group, count, group === last]);
  }

  /** Looks for groups behind the first page. What is left of a group is passed over, however many keys it has. */
  async function findGroups(own, found, from, looks) {
    for (let look = 0; from !== null && look < looks; look += 1) {
      let page;
      try {
        page = await get(query("/v1/keys", { prefix: shown.prefix, after: from, pageSize: PAGE_SIZE }));
      } catch (_refusal) {
        // The keys are shown; their pages lead to these groups too.
        return;
      }
      if (own !== load) return;
      const goesOn = Boolean(page.nextToken);
      found = found.concat(groupsOf(page.keys ?? [], goesOn));
      from = goesOn ? behind(page.keys.at(-1).key) : null;
    }
    const isSame = JSON.stringify([later, unseen]) === JSON.stringify([found, from]);
    later = found;
    unseen = from;
    if (!isSame) drawGroups();
  }

  function drawGroups() {
    const below = [...here.filter(([, count, isOpen]) => count > 1 || isOpen), ...(shown.glob === "" ? later : [])];
    const chip = (place, ...content) => h("a", { class: "chip mono", href: hash({ ...place, glob: shown.glob }) }, content);
    const parents = [];
    if (!mayScan("")) {
      if (readable().length > 1) parents.push(readableChips());
    } else if (shown.prefix !== "") {
      parents.push(h("a", { class: "chip", href: hash({ glob: shown.glob }) }, "all keys"));
    }
    const ends = [...shown.prefix.matchAll(/[:/]/g)].map((match) => match.index + 1).filter((end) => end < shown.prefix.length);
    for (const end of ends.slice(-CHIPS_MAX)) {
      const parent = shown.prefix.slice(0, end);
      if (mayScan(parent)) parents.push(chip({ prefix: parent }, visible(parent)));
    }
    const held = groups.contains(document.activeElement) && document.activeElement;
    fill(
      groups,
      parents,
      below.length > 1 || (below.length === 1 && below[0][1] < rows.length)
        ? below.map(([group, count, isOpen]) => chip({ prefix: group }, visible(group), " ", h("span", { class: "muted" }, `${whole(count)}${isOpen ? "+" : ""}`)))
        : null,
      unseen !== null && shown.glob === "" && button("More groups", (event) => busy(event.target, () => findGroups(load, later, unseen, LOOKS_MORE)), { kind: "quiet", id: "groups-more" }),
    );
    groups.hidden = groups.childElementCount === 0;
    // The group that was chosen is none any more; the way up is.
    if (held) ((held.id && document.getElementById(held.id)) || groups.querySelector("a") || list.node).focus({ preventScroll: true });
  }

  /** What has changed, or null when that is not known. The page is loaded again if it is about its keys. */
  function changed(changes) {
    if (changes === null || changes.some((change) => (change.key ?? "") === selected)) void panel?.look(true);
    const { isWanted = () => true } = filterOf(shown);
    const isHere = (key) =>
      isWanted({ key }) && (tokens.length === 1 || key >= (rows[0]?.key ?? "")) && (nextToken === "" || key <= (rows.at(-1)?.key ?? ""));
    if (news !== 0 || (changes !== null && !changes.some((change) => isHere(change.key ?? "")))) return;
    const every = filterOf(shown).isWanted ? SEARCH_AGAIN_MS : FOLLOW_MS;
    news = setTimeout(() => {
      news = 0;
      if (!turning) void loadPage(true);
    }, Math.max(100, loadedAt + every - Date.now()));
  }

  let turning = false;
  async function turn(step) {
    // A page that is asked for tells where the next one begins.
    if (turning) return;
    turning = true;
    if (step > 0) tokens.push(nextToken);
    else tokens.pop();
    try {
      await loadPage();
    } finally {
      turning = false;
    }
    list.node.scrollIntoView({ block: "nearest" });
  }

  async function reload() {
    await loadPage();
    panel?.reload();
  }

  function update(wanted) {
    let asked = { prefix: wanted.get("prefix") ?? "", glob: wanted.get("glob") ?? "" };
    const key = wanted.get("key");
    // Users who may not see all keys begin with those that they may see.
    if (asked.prefix === "" && asked.glob === "" && !mayScan("") && readable().length > 0) {
      asked = { prefix: "", glob: "", ...readable()[0].place };
      history.replaceState(null, "", hash(key === null ? asked : { ...asked, key }));
    }
    const other = asked.prefix !== shown.prefix || asked.glob !== shown.glob;
    const before = selected;
    selected = key;
    if (other) {
      shown = asked;
      prefix.value = asked.prefix;
      glob.value = asked.glob;
      tokens = [""];
      rows = [];
      here = [];
      later = [];
      unwatch?.();
      unwatch = null;
      void loadPage();
    } else {
      list.set(rows);
    }
    split.classList.toggle("has-detail", key !== null);
    if (key === null) {
      const held = detail.contains(document.activeElement);
      panel?.dispose();
      panel = null;
      fill(detail, h("p", { class: "muted detail-hint" }, "Choose a key to see its value."));
      const at = rows.findIndex((row) => row.key === before);
      if (held) (list.node.querySelectorAll(".key-link")[at] ?? list.node).focus({ preventScroll: true });
    } else if (key !== before || panel === null) {
      panel?.dispose();
      panel = keyPanel(detail, key, {
        close: () => (location.hash = hash(shown)),
        changed: () => void loadPage(),
      });
      if (before !== null || !other) detail.querySelector("h2")?.focus({ preventScroll: true });
    }
  }

  update(parameters);
  // Times until keys expire go on.
  const timer = setInterval(() => !document.hidden && list.set(rows), 1000);
  const dispose = () => {
    load += 1;
    unwatch?.();
    clearTimeout(news);
    clearInterval(timer);
    panel?.dispose();
  };
  return { update, recovered: () => reload(), dispose };
}

const EXPIRY_HINT = "Like 90 s, 15 minutes, 1 d 12 h or 2030-12-31 18:00; empty for never";

function newKey(prefix, created) {
  const value = h("textarea", { rows: "6", spellcheck: "false", class: "mono" });
  formDialog({
    title: "New key",
    label: "Write",
    inputs: [
      { name: "key", label: "Key", control: h("input", { type: "text", id: "new-key", value: prefix, autocomplete: "off", spellcheck: "false", autocapitalize: "none", required: true, autofocus: true }) },
      { name: "value", label: "Value", control: value },
      { name: "ttl", label: "Expires after", control: h("input", { type: "text", autocomplete: "off" }), hint: EXPIRY_HINT },
    ],
    check: ({ value: text }) => jsonDoubt(text),
    act: async ({ key, value: text, ttl }) => {
      const body = { value: toBase64(new TextEncoder().encode(text)), expectedVersion: "0" };
      const ttlMs = spanOf(ttl);
      if (ttlMs > 0) body.ttlMs = String(ttlMs);
      try {
        return await put(path`/v1/keys/${key}`, body);
      } catch (refusal) {
        if (refusal.status !== 409) throw refusal;
        const { status, code } = refusal;
        const link = { href: hash({ prefix, key }), text: "Open the existing key" };
        throw new Refusal({ status, code, title: "This key exists", detail: "", advice: "Nothing was written. Choose another name, or edit the existing key.", link });
      }
    },
    done: (_answer, { key }) => {
      toast("Written");
      created(key);
    },
  });
}

// ---- One key

/** Whether two records of a key have one version of one life: after a deletion, versions begin at 1 again. */
const isSameVersion = (one, other) => one.version === other.version && one.createdRevision === other.createdRevision;

/** Calls `send` with the condition that the key still has the value of the entry `seen`. Throws a 409 if it has not. */
async function ifUnchanged(key, seen, send) {
  const byVersion = { expectedVersion: seen.version };
  // The key is missing, or the cluster has no revisions yet.
  if (seen.modifiedRevision === undefined) return send(byVersion);
  try {
    return await send({ expectedRevision: seen.modifiedRevision });
  } catch (refusal) {
    // SRV-104: the leader runs an earlier release. 409: perhaps only the expiry is new.
    if (refusal.status !== 409 && refusal.code !== "SRV-104") throw refusal;
    const { entry: now } = await get(path`/v1/keys/${key}`).catch((missing) => (missing.status === 404 ? {} : Promise.reject(missing)));
    if (now !== undefined && isSameVersion(now, seen) && now.value === seen.value) {
      return send(refusal.status === 409 ? { expectedRevision: now.modifiedRevision } : byVersion);
    }
    // The page shows a conflict for this status.
    throw Object.assign(refusal, { status: 409 });
  }
}

function keyPanel(root, key, { close, changed }) {
  let entry = null;
  let data = new Uint8Array();
  let view = null;
  let disposed = false;
  const left = h("span", {});
  const news = h("div", { role: "status" });
  const body = h("div", {});
  fill(
    root,
    h(
      "div",
      { class: "detail-head" },
      h("h2", { class: "mono", tabindex: "-1" }, key === "" ? "(empty)" : visible(key)),
      button("Close", close, { kind: "quiet", id: "key-close" }),
    ),
    news,
    body,
  );
  const timer = setInterval(() => {
    if (entry === null || document.hidden) return;
    setText(left, lifetime());
    void look();
  }, 1000);
  /** When the page last looked whether the key has changed, and how far the log was applied then. */
  let lookedAt = Date.now();
  let appliedThen;

  const isEdited = () => body.querySelector("#key-text, #key-conflict") !== null;

  /** A changed value is shown at once, but for one that is being edited: the edit rests on it. `isNews`: the key has changed. */
  async function look(isNews = false) {
    if (entry === null) return isNews && !isEdited() ? load() : undefined;
    if (!isNews && Date.now() - lookedAt < LOOK_EVERY_MS) return;
    const applied = live.state === "open" ? live.status?.appliedIndex : undefined;
    if (!isNews && applied !== undefined && applied === appliedThen) return;
    // Who may not list the key gets its value each time.
    if (!mayScan(key) && data.length > TEXT_LENGTH) return;
    lookedAt = Date.now();
    const shown = entry;
    let found;
    try {
      found = mayScan(key)
        ? (await get(query("/v1/keys", { prefix: key, pageSize: 1 }))).keys?.find((row) => row.key === key)
        : (await get(path`/v1/keys/${key}`)).entry;
    } catch (refusal) {
      if (refusal.status !== 404) return;
    }
    if (disposed || entry !== shown) return;
    appliedThen = applied;
    const size = found?.sizeBytes ?? fromBase64(found?.value).length;
    const isSame = found !== undefined && isSameVersion(found, entry) && Number(size) === data.length;
    if (isSame) entry.expiresAtMs = found.expiresAtMs;
    const now = isSame || (found === undefined && Number(entry.version) === 0) ? "" : found === undefined ? "This key was deleted or has expired." : `This key was changed: ${found.createdRevision === entry.createdRevision ? `it is at version ${whole(found.version)} now` : "it was written anew"}.`;
    if (now !== "" && !isEdited()) return load();
    if (news.dataset.text === now) return;
    news.dataset.text = now;
    fill(news, now && h("p", { class: "banner warn", id: "key-changed" }, now, " Saving shows both sides."));
  }

  const lifetime = () =>
    Number(entry.expiresAtMs ?? 0) === 0 ? "never" : `${relative(entry.expiresAtMs)} (${moment(entry.expiresAtMs)})`;

  async function load() {
    if (entry === null) fill(body, loading("Loading the value"));
    try {
      const answer = await get(path`/v1/keys/${key}`);
      if (disposed) return;
      take(answer.entry ?? {});
      if (drafts.has(key)) edit(drafts.get(key));
      else show();
    } catch (refusal) {
      if (disposed) return;
      entry = null;
      if (refusal.status === 404 && drafts.has(key)) {
        const { text, mode, based } = drafts.get(key);
        await conflict(refusal, text, mode, based);
      } else if (refusal.status === 404) {
        const missing = empty("This key does not exist", "It may have been deleted, or it has expired.");
        missing.dataset.code = refusal.code;
        missing.append(h("p", { class: "muted" }, h("span", { class: "code" }, refusal.code), " ", refusal.title));
        fill(body, missing);
      } else {
        fill(body, failed(refusal, "read access to this key", "this value", load));
      }
    }
  }

  function take(found) {
    entry = found;
    news.dataset.text = "";
    fill(news);
    data = fromBase64(found.value);
    setText(left, lifetime());
  }

  function show() {
    const text = asText(data);
    const json = text === null ? null : prettyJson(text);
    view = view ?? (json !== null ? "json" : text !== null ? "text" : "hex");
    if (view === "json" && json === null) view = "text";
    if (view === "text" && text === null) view = "hex";
    const isEditable = data.length <= VALUE_BYTES_MAX;
    const mayWrite = mayOn("write", key);
    const shown = h("div", {});
    const drawValue = () => {
      if (data.length === 0) return fill(shown, h("p", { class: "muted" }, "The value is empty."));
      const content = view === "json" ? json : text;
      const [part, shownOf, unit] =
        view === "hex"
          ? [hexDump(data, DUMP_BYTES), [DUMP_BYTES, data.length], "byte"]
          : [content.slice(0, TEXT_LENGTH), [TEXT_LENGTH, content.length], "character"];
      const isAll = shownOf[0] >= shownOf[1];
      const showAll = () => {
        const rest = value(view === "hex" ? hexDump(data) : content);
        fill(shown, rest);
        rest.focus({ preventScroll: true });
      };
      const more = !isAll && [
        h("span", { class: "hint" }, `The first ${whole(shownOf[0])} of ${many(shownOf[1], unit)}.`),
        button("Show all of it", showAll, { kind: "quiet", id: "key-all" }),
      ];
      return fill(shown, value(part), more && h("div", { class: "more" }, more), !isEditable && h("p", { class: "hint" }, `A value above ${whole(VALUE_BYTES_MAX)} bytes is not edited here.`));
    };
    const value = (content) => h("pre", { class: view === "hex" ? "value dump" : "value", id: "key-value", tabindex: "0", "aria-label": "Value" }, content);
    const held = body.contains(document.activeElement) ? document.activeElement.id : null;
    fill(
      body,
      facts([
        ["Version", h("span", { id: "key-version" }, whole(entry.version))],
        ["Size", bytes(data.length)],
        ["Expires", left],
      ]),
      h(
        "div",
        { class: "bar" },
        choices(
          "View",
          [
            ["text", "Text", text === null],
            ["json", "JSON", json === null],
            ["hex", "Hex", false],
          ],
          view,
          (chosen) => {
            view = chosen;
            drawValue();
          },
        ),
        h(
          "div",
          { class: "actions" },
          mayWrite
            ? [
                button("Edit", () => edit(null), { id: "key-edit", disabled: !isEditable }),
                button("Expiry", setExpiry, { id: "key-expiry" }),
                button("Delete", drop, { kind: "danger-quiet", id: "key-delete" }),
              ]
            : h("p", { class: "hint", id: "key-read-only" }, "You may read this key, not change it."),
        ),
      ),
      shown,
    );
    drawValue();
    // Who was in the form or on a button of before goes on from here.
    if (held !== null) (document.getElementById(held) ?? body.querySelector("#key-edit, #key-value"))?.focus({ preventScroll: true });
  }

  function edit(draft) {
    const mode = draft?.mode ?? editable(asText(data));
    const keep = checkbox("Keep the expiry", Number(entry.expiresAtMs ?? 0) !== 0);
    const area = h("textarea", {
      id: "key-text",
      class: "mono editor",
      rows: "14",
      spellcheck: "false",
      value: draft?.text ?? fieldText(mode, data),
    });
    const trouble = h("div", {});
    // The entry that the edit rests on.
    const based = draft?.based ?? entry;
    const remember = (isTyped) => drafts.set(key, { text: area.value, mode, based, isTyped });
    area.addEventListener("input", () => remember(true));
    const cancel = () => {
      drafts.delete(key);
      show();
      void look(true);
    };
    const save = h("button", { type: "submit", class: "button primary", id: "key-save" }, Number(based.version) === 0 ? "Create the key" : `Save over version ${whole(based.version)}`);
    const send = (isSure) =>
      busy(save, async () => {
        fill(trouble);
        const value = typedBytes(mode, area.value);
        if (value === null) {
          return fill(trouble, problem(new Refusal({ status: 400, code: "SRV-030", title: "Invalid Arguments", detail: "these are not pairs of hexadecimal digits", retry: "never" })));
        }
        const found = isSure || mode === "hex" ? null : jsonDoubt(area.value, asText(data));
        if (found !== null) {
          fill(trouble, doubt(...found, "Save it all the same", () => send(true)));
          return area.focus();
        }
        const hasExpiry = Number(entry.expiresAtMs ?? 0) !== 0;
        const wanted = { value: toBase64(value) };
        if (isSameVersion(based, entry) && Number(based.version) !== 0 && wanted.value === toBase64(data) && (keep.box.checked || !hasExpiry)) {
          toast("Nothing to save: the value is the same");
          return cancel();
        }
        try {
          if (keep.box.checked && hasExpiry) wanted.keepTtl = true;
          await ifUnchanged(key, based, (condition) => put(path`/v1/keys/${key}`, { ...wanted, ...condition }));
          drafts.delete(key);
          toast("Saved");
          await load();
          changed();
        } catch (refusal) {
          if (refusal.status === 409) await conflict(refusal, area.value, mode, based);
          else fill(trouble, problem(refusal));
        }
      });
    fill(
      body,
      h(
        "form",
        { onsubmit: (event) => (event.preventDefault(), void send(false)) },
        field(mode === "hex" ? "Value, as pairs of hexadecimal digits" : "Value", area, mode === "crlf" && "Its CR LF line endings are kept."),
        Number(entry.expiresAtMs ?? 0) !== 0 && keep.node,
        trouble,
        h("div", { class: "dialog-actions" }, button("Cancel", cancel, { id: "key-cancel" }), save),
      ),
    );
    if (draft === null) remember(false);
    area.focus();
  }

  /** Another client has changed the key: both values, and the choices. */
  async function conflict(refusal, text, mode, based) {
    let theirs;
    try {
      theirs = (await get(path`/v1/keys/${key}`)).entry ?? {};
    } catch (missing) {
      if (missing.status !== 404) return fill(body, problem(missing, () => conflict(refusal, text, mode, based)));
      theirs = null;
    }
    if (disposed) return;
    if (theirs !== null) take(theirs);
    const now = theirs === null ? "0" : theirs.version;
    const other = theirs === null ? "" : mode !== "hex" && asText(data) === null ? hexDump(data, DUMP_BYTES) : fieldText(mode, data);
    // Indented, so that what differs in a document of one line can be seen.
    const indented = (side) => (mode === "hex" ? null : prettyJson(side)) ?? side;
    const [mine, other_] = compare(indented(text), indented(other));
    const since = theirs && theirs.createdRevision === based.createdRevision ? `it is at version ${whole(now)} now` : `the key has been ${theirs ? "written anew" : "deleted"} since`;
    const again = () => {
      if (theirs === null) entry = { key, version: "0" };
      drafts.set(key, { text, mode, based: entry, isTyped: true });
      edit(drafts.get(key));
    };
    const discard = () => {
      drafts.delete(key);
      if (theirs === null) return load();
      show();
      changed();
    };
    fill(
      body,
      h(
        "div",
        { class: "conflict", id: "key-conflict", "data-code": refusal.code },
        h(
          "div",
          { role: "alert" },
          h("p", { class: "problem-title" }, h("span", { class: "code" }, refusal.code), " The key was changed concurrently"),
          h("p", {}, `You edited version ${whole(based.version)}; ${since}. Your change was not written.`),
        ),
        h(
          "div",
          { class: "sides" },
          h("section", { "aria-label": "Yours" }, h("h3", {}, "Yours"), h("pre", { class: "value", id: "conflict-mine" }, mine)),
          h(
            "section",
            { "aria-label": "Current" },
            h("h3", {}, theirs === null ? "Current: deleted" : `Current: version ${whole(now)}`),
            h("pre", { class: "value", id: "conflict-theirs" }, other_),
          ),
        ),
        h(
          "div",
          { class: "dialog-actions" },
          button("Discard mine", discard, { id: "conflict-discard" }),
          button(theirs === null ? "Edit mine, to create the key again" : `Edit mine on top of version ${whole(now)}`, again, { kind: "primary", id: "conflict-again" }),
        ),
      ),
    );
    body.querySelector("#conflict-again").focus({ preventScroll: true });
  }

  function setExpiry() {
    formDialog({
      title: "Expiry",
      intro: `Of ${visible(key)}. Now: ${lifetime()}.`,
      label: "Set",
      inputs: [{ name: "ttl", label: "Expires after", control: h("input", { type: "text", id: "expiry-span", autocomplete: "off", autofocus: true }), hint: EXPIRY_HINT }],
      act: ({ ttl }) => put(path`/v1/keys/${key}/expiry`, { ttlMs: String(spanOf(ttl)) }),
      done: () => {
        toast("Expiry set");
        void load();
        changed();
      },
    });
  }

  function drop() {
    const seen = entry;
    confirm({
      title: "Delete this key?",
      text: h("p", {}, h("span", { class: "mono" }, visible(key)), ` will be deleted, unless it was changed after version ${whole(seen.version)}.`),
      label: "Delete",
      act: () => ifUnchanged(key, seen, (condition) => remove(query(path`/v1/keys/${key}`, condition))),
      done: () => {
        drafts.delete(key);
        toast("Deleted");
        changed();
        close();
      },
    });
  }

  void load();
  // An administrator may have granted it since the login.
  if (!mayOn("write", key)) void lookAgain().then(() => !disposed && entry !== null && mayOn("write", key) && body.querySelector("#key-read-only") && show());
  return {
    reload: () => !isEdited() && load(),
    look,
    dispose: () => {
      disposed = true;
      clearInterval(timer);
    },
  };
}

/** Two texts as lines, those that only one of them has being marked. */
function compare(mine, theirs) {
  const left = mine.split("\n");
  const right = theirs.split("\n");
  if (left.length > COMPARE_LINES_MAX || right.length > COMPARE_LINES_MAX) return [mine, theirs];
  // Lengths of the longest common subsequences of what is left, from the end.
  const lengths = Array.from({ length: left.length + 1 }, () => new Uint16Array(right.length + 1));
  for (let at = left.length - 1; at >= 0; at -= 1) {
    for (let to = right.length - 1; to >= 0; to -= 1) {
      lengths[at][to] = left[at] === right[to] ? lengths[at + 1][to + 1] + 1 : Math.max(lengths[at + 1][to], lengths[at][to + 1]);
    }
  }
  const sides = [[], []];
  let at = 0;
  let to = 0;
  while (at < left.length || to < right.length) {
    if (at < left.length && to < right.length && left[at] === right[to]) {
      sides[0].push(`${left[at]}\n`);
      sides[1].push(`${right[to]}\n`);
      at += 1;
      to += 1;
    } else if (to >= right.length || (at < left.length && lengths[at + 1][to] >= lengths[at][to + 1])) {
      sides[0].push(h("mark", {}, `${left[at]}\n`));
      at += 1;
    } else {
      sides[1].push(h("mark", {}, `${right[to]}\n`));
      to += 1;
    }
  }
  return sides;
}
