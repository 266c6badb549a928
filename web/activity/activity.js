// Who causes the load: each user's rates and limit, and the busiest keys and addresses. The figures are computed as
// in `vaylixctl top` (ctl/src/commands/top/load.rs).

import { get, query } from "../shared/api.js";
import { fill, h } from "../shared/dom.js";
import { bytes, compact, many, span, visible } from "../shared/format.js";
import { badge, button, card, empty, failed, loading, mono, pageHead, table } from "../shared/parts.js";

const REFRESH_MS = 2000;
/** Rates cover the newest readings of a member that span at most this time, but at least two readings. */
const WINDOW_MS = 10_000;
/** When users and keys are ranked, this much traffic counts as one more request. */
const BYTES_PER_REQUEST = 16_384;
/** A user without requests is listed from this many busy microseconds per second, which is shown as 1%. */
const BUSY_US_MIN = 10_000;
/** Users with a limit are shown even beyond this number. */
const USERS_SHOWN_MAX = 20;
const SAMPLES_SHOWN_MAX = 10;

const TOTALS = [
  "reads",
  "writes",
  "otherRequests",
  "refusals",
  "watchChanges",
  "receivedBytes",
  "sentBytes",
  "busyUs",
];

/** JSON omits zeros, and has 64-bit numbers as strings. */
const number = (field) => Number(field ?? 0);
const byUser = (member) => new Map((member.users ?? []).map((totals) => [totals.user, totals]));
const heaviestFirst = (rows, weight) => rows.toSorted((a, b) => weight(b) - weight(a));

/** Requests, watch changes and traffic as one rate. */
const volume = (row) =>
  row.reads +
  row.writes +
  row.otherRequests +
  row.watchChanges +
  (row.receivedBytes + row.sentBytes) / BYTES_PER_REQUEST;
const sampleWeight = (row) =>
  number(row.requestsPerSecond) + number(row.largeBytesPerSecond) / BYTES_PER_REQUEST;

/** Sorts users by their share of the volume, plus twice their share of the time of at least one thread. */
function ranked(rows) {
  const sum = (figure) => rows.reduce((total, row) => total + figure(row), 0);
  const allVolume = Math.max(1, sum(volume));
  const allBusyUs = Math.max(
    1_000_000,
    sum((row) => row.busyUs),
  );
  return heaviestFirst(rows, (row) => volume(row) / allVolume + (2 * row.busyUs) / allBusyUs);
}

/** The readings of a member that count once `member` has arrived, oldest first. */
function withReading(readings, member) {
  const now = number(member.uptimeMs);
  const last = readings.at(-1);
  const hasRestarted = last !== undefined && number(last.uptimeMs) >= now;
  if (hasRestarted) return [member];
  return [...readings.filter((one) => one === last || now - number(one.uptimeMs) <= WINDOW_MS), member];
}

/** Adds what has happened on one member between two readings. */
function addRates(rowOf, earlier, later) {
  const seconds = (number(later.uptimeMs) - number(earlier.uptimeMs)) / 1000;
  const known = byUser(earlier);
  const newestSinceMs = Math.max(0, ...[...known.values()].map((totals) => number(totals.sinceMs)));
  for (const [user, now] of byUser(later)) {
    // The earlier reading has omitted this user, whose totals may be days old.
    if (!known.has(user) && earlier.truncated && number(now.sinceMs) <= newestSinceMs) continue;
    const before = known.get(user)?.sinceMs === now.sinceMs ? known.get(user) : undefined;
    for (const total of TOTALS)
      rowOf(user)[total] += (number(now[total]) - number(before?.[total])) / seconds;
  }
}

/** The users who are active or have a limit. `histories` has the readings of each member. */
function userRows(histories) {
  const rows = new Map();
  function rowOf(user) {
    if (!rows.has(user))
      rows.set(user, { user, limits: new Map(), ...Object.fromEntries(TOTALS.map((total) => [total, 0])) });
    return rows.get(user);
  }
  for (const readings of histories) {
    const latest = readings.at(-1);
    if (readings.length > 1) addRates(rowOf, readings[0], latest);
    for (const [user, { limit }] of byUser(latest)) if (limit) rowOf(user).limits.set(latest.nodeName, limit);
  }
  const isActive = (row) => volume(row) > 0 || row.busyUs >= BUSY_US_MIN || row.limits.size > 0;
  const active = [...rows.values()].filter(isActive);
  return ranked(active);
}

/** Sums the `subjects` or `addresses` of the members. The other fields of a row are from its busiest member. */
function sampleRows(members, list, identify) {
  const parts = members.flatMap((member) =>
    (member[list] ?? []).map((part) => ({ ...part, node: member.nodeName })),
  );
  const rows = new Map();
  for (const part of heaviestFirst(parts, sampleWeight)) {
    const id = JSON.stringify(identify(part));
    const sum = rows.get(id) ?? { ...part, id, requestsPerSecond: 0, largeBytesPerSecond: 0, nodes: [] };
    sum.requestsPerSecond += number(part.requestsPerSecond);
    sum.largeBytesPerSecond += number(part.largeBytesPerSecond);
    sum.largestBytes = Math.max(number(sum.largestBytes), number(part.largestBytes));
    sum.addressCount = Math.max(number(sum.addressCount), number(part.addressCount));
    sum.nodes.push(part.node);
    rows.set(id, sum);
  }
  return heaviestFirst([...rows.values()], sampleWeight);
}

/** The strictest limit of any member, and the members that lack it. */
function limitCell({ limits }, nodeNames) {
  if (limits.size === 0) return "–";
  const rateOf = (limit) => number(limit.requestsPerSecond);
  const strictest = heaviestFirst([...limits.values()], rateOf).at(-1);
  const rate = rateOf(strictest);
  const lacking = nodeNames.filter((name) => !limits.has(name) || rateOf(limits.get(name)) !== rate);
  return [
    badge(rate === 0 ? "Paused" : `${compact(rate)}/s`, "warn"),
    ` for ${span(number(strictest.remainingMs))}`,
    lacking.length > 0 && `, not on ${lacking.map(visible).join(", ")}`,
  ];
}

function subjectCell({ kind, name = "" }) {
  const remark = (text) => h("span", { class: "muted" }, ` (${text})`);
  if (kind === "SUBJECT_KIND_NONE") return "–";
  if (kind === "SUBJECT_KIND_FOLDER") return [mono(`${name}*`), remark("other keys in this folder")];
  if (kind === "SUBJECT_KIND_HIDDEN") return [mono(`${name}*`), remark("no permission to read")];
  return [mono(name), kind === "SUBJECT_KIND_FLAG_SET" && remark("flag set")];
}

const rateColumn = (title, total, format = compact) => ({
  title,
  kind: "number",
  cell: (row) => format(row[total]),
});
const ESTIMATE_COLUMN = rateColumn("Rate/s", "requestsPerSecond", (rate) => `~${compact(rate)}`);
const USER_COLUMN = { title: "User", kind: "break", cell: (row) => visible(row.user) };

const subjectTable = () =>
  table({
    caption: "Busiest keys",
    key: (row) => row.id,
    columns: [
      { title: "Key", kind: "break", cell: subjectCell, text: () => "" },
      USER_COLUMN,
      { title: "Operation", kind: "mono", cell: (row) => visible(row.operation ?? "") },
      ESTIMATE_COLUMN,
      rateColumn("Size", "largestBytes", (size) => (size > 0 ? bytes(size) : "–")),
      {
        title: "Address",
        kind: "mono",
        cell: ({ address = "–", addressCount }) =>
          addressCount > 1 ? `${address} +${addressCount - 1}` : address,
      },
      { title: "Node", kind: "break", cell: (row) => row.nodes.map(visible).join(", ") },
    ],
  });

const addressTable = () =>
  table({
    caption: "Busiest addresses",
    key: (row) => row.id,
    columns: [
      { title: "Address", kind: "mono", cell: (row) => row.address ?? "–" },
      USER_COLUMN,
      ESTIMATE_COLUMN,
    ],
  });

/** Shows as much as the user may see, and refreshes it while it is on the page. */
export function activity(root) {
  /** The readings of each member, by node id. */
  let histories = new Map();
  let nodeNames = [];
  /** The user whose keys and addresses are shown; null for all users. */
  let chosen = null;
  let lastRequest = 0;
  let timer;

  const users = table({
    caption: "Load by user",
    key: (row) => row.user,
    columns: [
      {
        title: "User",
        kind: "break",
        cell: ({ user }) => button(visible(user), () => choose(user), { kind: "quiet" }),
        text: () => "",
      },
      rateColumn("Reads/s", "reads"),
      rateColumn("Writes/s", "writes"),
      rateColumn("Other/s", "otherRequests"),
      rateColumn("Refused/s", "refusals"),
      rateColumn("Changes/s", "watchChanges"),
      rateColumn("In/s", "receivedBytes", bytes),
      rateColumn("Out/s", "sentBytes", bytes),
      rateColumn("Busy", "busyUs", (busyUs) => `${Math.round(busyUs / 10_000)}%`),
      { title: "Limit", cell: (row) => limitCell(row, nodeNames) },
    ],
  });
  const subjects = subjectTable();
  const addresses = addressTable();
  const state = h("div", {}, loading("Measuring activity"));
  const omitted = h("p", { class: "hint" });
  const scope = h("p", { class: "hint break", id: "activity-scope" });
  const none = empty("No requests were sampled in the last 10 seconds");
  const legend = h(
    "p",
    { class: "hint" },
    "Changes are sent to watches, and 100% busy is one thread. To slow a user down, run ",
    h("code", {}, "vaylixctl user limit"),
    ".",
  );
  const cards = h(
    "div",
    { class: "stack", hidden: true },
    card("Load by user (all nodes, last 10 seconds)", users.node, omitted, legend),
    card("Busiest keys", scope, subjects.node, none),
    card("Busiest addresses", addresses.node),
  );

  function choose(user) {
    chosen = user;
    if (user === null) fill(scope, "Estimated from samples of all users. Select a user to see only theirs.");
    else {
      const showAll = button("Show all users", () => choose(null), { kind: "quiet" });
      fill(scope, `Estimated from samples of ${visible(user)}. `, showAll);
    }
    subjects.set([]);
    addresses.set([]);
    void load();
  }

  function showTotals({ members = [], missing = [] }) {
    const history = (member) => [member.nodeId, withReading(histories.get(member.nodeId) ?? [], member)];
    histories = new Map(members.map(history));
    nodeNames = members.map((member) => member.nodeName);
    // A rate needs two readings.
    if (cards.hidden && [...histories.values()].every((readings) => readings.length < 2)) return;

    const rows = userRows(histories.values());
    const shown = rows.filter((row, rank) => rank < USERS_SHOWN_MAX || row.limits.size > 0);
    users.set(shown);
    fill(
      omitted,
      shown.length < rows.length && `Not shown: ${many(rows.length - shown.length, "user")} with less load.`,
    );
    const warning = ({ nodeName, reason = "" }) =>
      h("p", { class: "banner warn" }, `The figures exclude ${visible(nodeName)}: ${visible(reason)}.`);
    fill(state, missing.map(warning));
    cards.hidden = false;
  }

  function showSamples({ members = [] }) {
    const busiest = (list, identify) => sampleRows(members, list, identify).slice(0, SAMPLES_SHOWN_MAX);
    const rows = busiest("subjects", ({ user, operation, kind, name }) => [user, operation, kind, name]);
    subjects.set(rows);
    subjects.node.hidden = rows.length === 0;
    none.hidden = rows.length > 0;
    addresses.set(busiest("addresses", ({ user, address }) => [user, address]));
  }

  async function load() {
    clearTimeout(timer);
    if (!cards.isConnected) return;
    lastRequest += 1;
    const request = lastRequest;
    try {
      if (!document.hidden) {
        const ask = (user) => get(query("/v1/activity", { user, samples: true }));
        const [all, ofChosen] = await Promise.all([ask(), chosen && ask(chosen)]);
        if (request !== lastRequest) return;
        showTotals(all);
        showSamples(ofChosen || all);
      }
      timer = setTimeout(load, REFRESH_MS);
    } catch (refusal) {
      if (request !== lastRequest) return;
      cards.hidden = true;
      fill(state, failed(refusal, "to log in", "activity", load));
    }
  }

  fill(root, pageHead("Activity"), state, cards);
  choose(null);
  return { recovered: load };
}
