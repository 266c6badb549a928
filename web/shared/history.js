// The recorded changes of a key or a folder, and the ways back.

import { get, post, query } from "./api.js";
import { changeDifference } from "./diff.js";
import { fill, h } from "./dom.js";
import { moment, occursTwice, visible, zoneName } from "./format.js";
import { keyFields } from "./key-bytes.js";
import { folderOf, invalid, loadPrefixes, nameIn } from "./key-store.js";
import { menu } from "./menu.js";
import {
  busy,
  button,
  confirm,
  drawMore,
  empty,
  failed,
  formDialog,
  hasFocus,
  loading,
  mono,
  when,
} from "./parts.js";
import { causeBadge, changeList, planDialog, undo } from "./plan.js";
import { may, mayAnywhere, mayOn } from "./session.js";

const PAGE_SIZE = 50;

const rollBack = (prefix, target, when, done) =>
  planDialog({
    title: `Roll back ${visible(prefix) || "all keys"} to ${when}?`,
    label: "Roll back",
    request: { prefix, ...target, ignoreSecrets: true },
    note: "Keys without history are not affected.",
    done,
  });

export function rollBackToTime(prefix, done) {
  formDialog({
    title: "Roll back to a point in time",
    label: "Review plan",
    inputs: [
      {
        name: "time",
        label: `Time (${zoneName()})`,
        control: h("input", {
          type: "datetime-local",
          step: "1",
          id: "rollback-time",
          required: true,
          autofocus: true,
        }),
      },
    ],
    act({ time }) {
      const ms = new Date(time).getTime();
      if (!(ms > 0)) throw invalid("the time is before 1970");
      if (occursTwice(ms))
        throw invalid(
          "this time occurred twice, because the clocks were set back",
          "Roll back to a change in the history instead.",
        );
      return ms;
    },
    done: (ms) => rollBack(prefix, { toTimeMs: String(ms) }, moment(ms), done),
  });
}

/** Says that there is no history, and offers it to an administrator. */
function unrecorded(prefix, done) {
  const node = empty(
    "History is not enabled",
    "When history is enabled, the cluster records the author, time and content of each change, and you can undo changes.",
  );
  const turnOn = () =>
    confirm({
      title: "Enable history?",
      text: h("p", {}, "From now on, changes under ", mono(prefix), " will be recorded."),
      label: "Enable",
      danger: false,
      act: () => post("/v1/prefixes", { prefix, history: true }).then(loadPrefixes),
      done,
    });
  const other =
    prefix === "" ? "History is enabled per folder." : "An administrator can enable history for this folder.";
  node.append(
    may("admin") && prefix !== ""
      ? button(`Enable history for ${visible(prefix)}`, turnOn, { id: "history-on" })
      : h("p", {}, other),
  );
  return node;
}

/**
 * Shows the history of `{key}` or `{prefix}`. `changed` hears of changes that the user has made here. `describe` shows
 * one change of the key.
 */
export function historyView(root, scope, changed, describe = changeDifference) {
  const { key, prefix } = scope;
  const [bar, list, state, more] = [
    h("div"),
    h("ol", { class: "history", tabindex: "-1", "aria-label": "History" }),
    h("div"),
    h("div", { class: "more" }),
  ];
  fill(root, bar, list, state, more);
  let [changes, turn, reveal, shown] = [[], 0, false, ""];

  /** `later` is the next change of the key: its old value is this version. */
  function actions({ revision, after, erased }, later) {
    const undoing = { undoRevision: revision, ...scope };
    if (key === undefined) {
      return [
        ["Undo", () => undo(undoing, changed)],
        later && [
          "Roll back to here",
          () => rollBack(prefix, { toRevision: revision }, `revision ${revision}`, changed),
        ],
      ];
    }
    const restore = () =>
      planDialog({
        title: "Restore this version?",
        label: "Restore",
        request: { undoRevision: later.revision, key, force: true },
        done: changed,
      });
    return [
      later && after && !erased && ["Restore this version", restore],
      ["Undo", () => undo(undoing, changed)],
    ];
  }

  function entry(group, later) {
    const [first] = group;
    const mayChange =
      !group.every((one) => one.erased) && (key === undefined ? mayAnywhere("write") : mayOn("write", key));
    return h(
      "li",
      { "data-revision": first.revision },
      h(
        "div",
        { class: "history-head" },
        h("strong", { class: "break" }, visible(first.user) || "System"),
        key !== undefined && causeBadge(first.cause),
        h("span", { class: "muted" }, when(first.timeMs), ` · revision ${first.revision}`),
        mayChange && menu(`Actions for revision ${first.revision}`, () => actions(first, later)),
      ),
      first.message && h("p", { class: "message break" }, visible(first.message)),
      key === undefined ? changeList(group, (name) => nameIn(prefix, name)) : describe(first),
      group.some((one) => one.followsGap) &&
        h("p", { class: "hint" }, "Older changes were discarded because a key exceeded its history limit."),
    );
  }

  function draw() {
    const groups = [];
    for (const change of changes) {
      if (groups.at(-1)?.[0].revision === change.revision) groups.at(-1).push(change);
      else groups.push([change]);
    }
    const held = hasFocus(root);
    const switchSecrets = () => {
      reveal = !reveal;
      void load("");
    };
    fill(
      bar,
      changes.some((one) => one.secret) &&
        h(
          "div",
          { class: "bar" },
          h(
            "div",
            { class: "actions" },
            button(reveal ? "Hide secrets" : "Reveal secrets", switchSecrets, { id: "history-reveal" }),
          ),
        ),
    );
    fill(
      list,
      groups.map((group, at) => entry(group, groups[at - 1]?.[0])),
    );
    if (held && !hasFocus(root)) list.focus({ preventScroll: true });
  }

  async function load(pageToken) {
    const own = ++turn;
    if (own === 1) fill(state, loading("Loading the history"));
    try {
      const page = await get(
        query("/v1/history", {
          prefix,
          ...keyFields(key),
          binaryKeys: true,
          reveal: reveal || undefined,
          pageSize: PAGE_SIZE,
          pageToken,
        }),
      );
      // What the user has opened stays open while nothing is new.
      const signature = JSON.stringify([page.changes, page.recorded]);
      if (own !== turn || (pageToken === "" && signature === shown)) return;
      if (pageToken === "") shown = signature;
      changes = (pageToken === "" ? [] : changes).concat(page.changes ?? []);
      draw();
      const hasOlder = changes.some((one) => BigInt(one.revision) < BigInt(page.earliestRevision ?? 0));
      const caveat = hasOlder ? " Earlier changes may be missing or listed without their values." : "";
      const since = page.earliestTimeMs
        ? `The history goes back to ${moment(page.earliestTimeMs)}.${caveat}`
        : "";
      fill(
        state,
        changes.length > 0 || page.nextToken
          ? null
          : page.recorded
            ? empty("No changes yet", since)
            : unrecorded(prefix ?? folderOf(key), () => load("")),
      );
      const older = (event) => busy(event.target, () => load(page.nextToken));
      drawMore(
        more,
        list,
        page.nextToken
          ? button("Load older changes", older, { id: "history-more" })
          : changes.length > 0 && h("p", { class: "hint" }, since),
      );
    } catch (refusal) {
      shown = "";
      if (own === turn)
        fill(
          state,
          failed(refusal, "read access to these keys", "this history", () => load(pageToken)),
        );
    }
  }

  void load("");
  return { reload: () => load(""), isPaged: () => changes.length > PAGE_SIZE };
}
