// The members of the cluster, and the health of this node.

import { chart } from "./chart.js";
import { fill, h, setText, svg } from "./dom.js";
import { bytes, clock, compact, enumName, many, micros, moment, relative, span, visible, whole } from "./format.js";
import { isStale, live, subscribe } from "./live.js";
import { badge, card, consoleAt, empty, facts, forbidden, loading, pageHead, table } from "./parts.js";
import { session } from "./session.js";

/** A member without contact for longer counts as unreachable. */
const SILENCE_MS_MAX = 1000;
/** A member that is behind by more entries is catching up. */
const LAG_ENTRIES_MAX = 10_000;
/** A warning is shown when a smaller part of the disk is free. */
const FREE_PART_MIN = 0.05;
/** A warning is shown when a certificate has fewer days left. */
const CERTIFICATE_DAYS_MIN = 14;

const number = (value) => (value === undefined || value === null ? null : Number(value));

/** A counter's growth per second; null across a restart or a gap. */
function rate(name) {
  return (figure, before) => {
    if (before === undefined) return null;
    const seconds = (Number(figure.atMs) - Number(before.atMs)) / 1000;
    const growth = Number(figure[name] ?? 0) - Number(before[name] ?? 0);
    return seconds > 0 && seconds < 30 && growth >= 0 ? growth / seconds : null;
  };
}

const field = (name) => (figure) => number(figure[name]);
const perSecond = (value) => `${compact(value)}/s`;

const CHARTS = [
  {
    title: "Requests",
    series: [
      { name: "writes", of: rate("writesTotal") },
      { name: "reads", of: rate("readsTotal") },
    ],
    format: perSecond,
  },
  {
    title: "Write latency",
    series: [
      { name: "p50", of: field("writeP50Us") },
      { name: "p99", of: field("writeP99Us") },
    ],
    format: micros,
  },
  {
    title: "Read latency",
    series: [
      { name: "p50", of: field("readP50Us") },
      { name: "p99", of: field("readP99Us") },
    ],
    format: micros,
  },
  { title: "Log sync", series: [{ name: "p99", of: field("walSyncP99Us") }], format: micros },
  { title: "Memory", series: [{ name: "resident", of: field("memoryBytes") }], format: bytes, binary: true },
  {
    title: "Disk",
    series: [
      {
        name: "in use",
        of: (figure) =>
          figure.diskTotalBytes === undefined ? null : Number(figure.diskTotalBytes) - Number(figure.diskFreeBytes ?? 0),
      },
    ],
    format: bytes,
    binary: true,
  },
];

const REASONS = {
  awaiting_leader: "no leader is known",
  election_in_progress: "a leader is being elected",
  replication_stale: "no contact with the leader for too long",
  removed: "removed from the cluster: stop it",
  state_diverged: "state diverged; repairing from the leader",
  disk_failing: "the disk fails",
  disk_full: "the disk is full",
  data_directory_gone: "the data directory is gone",
};

/** Whether the node knows no reachable leader. */
export const isLeaderless = (status) =>
  !status.ready && ["awaiting_leader", "election_in_progress", "replication_stale", "removed"].includes(status.reason);

/** The leader, as far as this node knows. */
export const leaderOf = (status) => (isLeaderless(status) ? undefined : status.leader);

/** The reason why the node is not ready, as text. */
export const reasonText = (reason) => REASONS[reason] ?? (reason ?? "").replaceAll("_", " ");

/** The members as this node knows them. */
export function memberRows(status) {
  return (status?.members ?? []).map((member) => ({ ...member, own: member.nodeId === session.nodeId }));
}

/** The consequence of a node that is not ready. */
export const withheld = (status) => (/^disk_/.test(status.reason) ? "This node rejects writes" : "This node serves no clients");

/** Whether a member is reachable, as far as this node knows. */
function answering(member, status) {
  if (isStale()) return ["not known", "plain"];
  if (member.own) return status.ready ? ["ready", "good"] : ["not ready", "bad"];
  if (member.silenceMs !== undefined) {
    if (Number(member.silenceMs) > SILENCE_MS_MAX) return [`silent for ${span(member.silenceMs)}`, "bad"];
    // A new leader has not heard from it yet.
    return member.matchIndex === undefined && !isLeaderless(status) ? ["not known", "plain"] : ["answers", "good"];
  }
  if (isLeaderless(status)) return ["not known", "plain"];
  // A follower has contact with the leader only.
  return status.role === "ROLE_LEADER" || member.leader ? ["answers", "good"] : ["known to the leader", "plain"];
}

/** Whether the state of all members is known: a follower gets it from the leader, unless that runs an earlier release. */
const knowsAll = (status) =>
  !status.clustered || status.role === "ROLE_LEADER" || (status.members ?? []).every((member) => member.leader || member.silenceMs !== undefined);

/** How many more voters may fail; an upper bound if the state of some is not known. */
export const tolerance = (status) => `${knowsAll(status) ? "" : "up to "}${whole(status.failureTolerance)}`;

const named = (members) => new Intl.ListFormat("en").format(members.map((member) => visible(member.name)));

/** Which members do not answer, for a sentence of its own; empty without one. */
export function silentText(status) {
  const silent = memberRows(status).filter((member) => !member.own && answering(member, status)[1] === "bad");
  return silent.length === 0 ? "" : `${named(silent)} ${silent.length === 1 ? "does" : "do"} not answer.`;
}

const certificateTrouble = (days) =>
  days < 0 ? "The certificate of this node has expired" : days < CERTIFICATE_DAYS_MIN && `The certificate of this node has ${many(days, "day")} left`;

/** Problems that do not stop the node, the worst first. */
function troubles(status, figures) {
  const members = memberRows(status);
  const silent = members.filter((member) => answering(member, status)[1] === "bad");
  const behind = members.filter((member) => !silent.includes(member) && Number(member.lagEntries ?? 0) > LAG_ENTRIES_MAX);
  const findings = Number(status.lastVerification?.findingCount ?? 0);
  const { certificate } = status;
  const free = Number(figures?.diskFreeBytes ?? 0) / Number(figures?.diskTotalBytes ?? 0);
  return [
    silent.length > 0 && silentText(status).slice(0, -1),
    findings > 0 && `The last verification of the disk has ${many(findings, "finding")}`,
    free < FREE_PART_MIN && "The disk of this node is almost full",
    certificate && certificateTrouble(Number(certificate.daysRemaining ?? 0)),
    behind.length > 0 && `${named(behind)} ${behind.length === 1 ? "is" : "are"} catching up`,
    status.maintenanceMode && "Maintenance mode is on",
    status.draining && "This node is drained",
  ].filter(Boolean);
}

/** The summary: its kind, a few words, and the details. */
function verdict(status) {
  if (isStale()) return ["plain", "Not known", "This node does not answer. What follows is old."];
  if (!status.ready) return ["bad", isLeaderless(status) ? "No leader" : withheld(status), silentText(status) || "See above."];
  const [worst, ...others] = troubles(status, live.figures.at(-1));
  const spare = Number(status.failureTolerance ?? 0);
  const rest = !status.clustered
    ? "Single node: there is no failover."
    : knowsAll(status)
      ? `${worst ? "" : `All ${many(status.members?.length, "member")} answer. `}${spare === 0 ? "One more failure stops writes." : `The cluster can lose ${many(spare, "node")}.`}`
      : `The leader, ${visible(status.leader?.name)}, knows the state of the other members.`;
  const well = knowsAll(status) ? "All is well" : "This node is well";
  return [worst ? "warn" : "good", worst ?? well, [...others.map((other) => `${other}.`), rest].join(" ")];
}

function memberRole(member, status) {
  if (member.leader) return isLeaderless(status) ? ["last leader", "plain"] : ["leader", "accent"];
  if (member.own) return [enumName(status.role, "ROLE_"), "plain"];
  return member.voter ? ["follower", "plain"] : ["learner", "plain"];
}

/** The number of known entries that the node has not applied yet. */
function unapplied({ lastIndex = 0, committedIndex = 0, appliedIndex = 0 }) {
  return Math.max(Number(lastIndex), Number(committedIndex)) - Number(appliedIndex);
}

export const memberColumns = [
  {
    title: "Member",
    cell: (member) => [h("strong", {}, visible(member.name)), member.own && h("span", { class: "muted" }, " this node")],
    text: (member) => `${member.name} ${member.own}`,
  },
  {
    title: "Role",
    cell: (member) => badge(...memberRole(member, live.status)),
    text: (member) => memberRole(member, live.status).join(),
  },
  { title: "Vote", cell: (member) => (member.voter ? "yes" : "no") },
  {
    title: "State",
    cell: (member) => {
      const [text, kind] = answering(member, live.status);
      return h("span", { class: `state ${kind}` }, text);
    },
    text: (member) => answering(member, live.status).join(),
  },
  {
    title: "Lag",
    kind: "number",
    cell: (member) => {
      if (member.lagEntries !== undefined) return many(member.lagEntries, "entry");
      return member.leader ? "–" : member.own ? many(unapplied(live.status), "entry") : "–";
    },
  },
  { title: "Address", kind: "mono", cell: (member) => visible(member.address) },
];

/** The recent leaders as a timeline. */
function timeline() {
  const strip = svg("svg", { class: "timeline", height: 26, role: "img", "aria-label": "Leaders over time" });
  const list = h("ol", { class: "changes" });
  const node = h("div", {}, strip, list);
  let shown = "";
  function set(leaders) {
    const now = Date.now();
    const width = strip.clientWidth;
    // The newest part of the timeline grows fast.
    const step = now - Number(leaders.at(-1)?.atMs ?? 0) < 60_000 ? 1000 : 10_000;
    const signature = JSON.stringify([leaders.length, leaders.at(-1), width, Math.floor(now / step)]);
    if (signature === shown || width === 0) return;
    shown = signature;
    const names = [...new Set(leaders.map((change) => change.leaderName))].sort();
    const first = Math.max(Number(leaders[0]?.atMs ?? now), now - 86_400_000);
    const begin = Math.min(first, now - 60_000);
    const x = (at) => ((Math.max(at, begin) - begin) / (now - begin)) * width;
    const kind = (name) => (names.indexOf(name) % 5) + 1;
    const parts = leaders.flatMap((change, at) => {
      const end = Number(leaders[at + 1]?.atMs ?? now);
      if (end <= begin || !change.leaderName) return [];
      const left = x(Number(change.atMs));
      const room = x(end) - left;
      return [
        svg("rect", { class: `reign reign-${kind(change.leaderName)}`, x: left, y: 0, width: Math.max(1, room - 1), height: 26, rx: 3 }),
        room > 44 && svg("text", { class: "reign-name", x: left + 8, y: 17 }, visible(change.leaderName)),
      ];
    });
    fill(strip, parts);
    const latest = leaders.slice(-6).reverse();
    fill(
      list,
      latest.map((change) =>
        h(
          "li",
          {},
          h("time", { class: "muted" }, moment(change.atMs)),
          h("span", {}, h("span", { class: change.leaderName ? `key reign-${kind(change.leaderName)}` : "key" }), visible(change.leaderName || "no leader")),
          h("span", { class: "muted" }, `term ${whole(change.term)}`),
        ),
      ),
    );
  }
  return { node, set };
}

function nodeFacts(status) {
  const key = status.storageKey ?? {};
  const wal = status.wal ?? {};
  const snapshot = status.snapshot ?? {};
  const certificate = status.certificate;
  const verified = status.lastVerification;
  return [
    ["Connections", `${whole(live.figures.at(-1)?.connections)} on the data plane`],
    ["Release", `${status.version ?? "?"} (${(status.gitSha ?? "").slice(0, 12) || "unknown commit"})`],
    ["Log", `${bytes(wal.sizeBytes)} in ${many(wal.segmentCount, "segment")}, sync policy ${wal.syncPolicy ?? "?"}`],
    ["Applied", `${whole(status.appliedIndex)} of ${whole(status.lastIndex)} entries, ${whole(status.committedIndex)} committed`],
    [
      "Snapshot",
      Number(snapshot.takenAtMs ?? 0) === 0
        ? "none since the start"
        : `${bytes(snapshot.sizeBytes)}, ${relative(snapshot.takenAtMs)}; ${bytes(snapshot.logBytesSince)} of log since`,
    ],
    Number(snapshot.failedCount ?? 0) > 0 && ["Failed snapshots", whole(snapshot.failedCount)],
    ["Storage key", `${span(Number(key.ageSeconds ?? 0) * 1000)} old${key.wrapped ? ", wrapped" : ""}`],
    certificate && ["Certificate", `${visible(certificate.subject)}, ${Number(certificate.daysRemaining ?? 0) < 0 ? "expired" : `${many(certificate.daysRemaining, "day")} left`}`],
    ["Last backup", relative(status.lastBackupAtMs)],
    [
      "Last verification",
      verified === undefined
        ? "none since the start"
        : `${relative(verified.endedAtMs)}, ${Number(verified.findingCount ?? 0) === 0 ? "nothing found" : many(verified.findingCount, "finding")}`,
    ],
  ];
}

/** A large number with its title. */
function tile(title, id) {
  const value = h("dd", { id }, "–");
  const more = h("dd", { class: "muted" });
  return { node: h("div", { class: "tile" }, h("dt", {}, title), value, more), value, more };
}

export function overview(root) {
  const body = h("div", { class: "stack" });
  fill(root, pageHead("Overview"), body);
  const tiles = {
    leader: tile("Leader", "tile-leader"),
    term: tile("Term", "tile-term"),
    quorum: tile("Can lose", "tile-tolerance"),
    disk: tile("Disk free", "tile-disk"),
  };
  const members = table({ columns: memberColumns, key: (member) => member.nodeId, caption: "Members of the cluster" });
  const leaders = timeline();
  const charts = CHARTS.map((definition) => ({ definition, chart: chart(definition) }));
  const about = h("div", {});
  const glance = h("p", { role: "status" });
  const content = [
    glance,
    h("dl", { class: "tiles" }, Object.values(tiles).map((one) => one.node)),
    card("Members", members.node),
    h("div", { class: "charts" }, charts.map((one) => one.chart.node)),
    h("div", { class: "columns" }, card("Leaders", leaders.node), card("This node", about)),
  ];
  let showing = null;
  let factsShown = "";
  let glanceShown = "";
  function show(what, ...nodes) {
    if (showing === what) return;
    showing = what;
    fill(body, nodes);
  }
  function drawGlance() {
    if (live.status === null) return;
    const [kind, words, more] = verdict(live.status);
    const leader = kind === "plain" || knowsAll(live.status) || isLeaderless(live.status) || !live.leaderAdminAddress ? null : consoleAt(live.leaderAdminAddress, "#/overview");
    const signature = JSON.stringify([kind, words, more, leader]);
    if (signature === glanceShown) return;
    glanceShown = signature;
    glance.className = `glance ${kind}`;
    fill(glance, h("strong", { id: "glance" }, words), " ", h("span", {}, more), leader && [" ", h("a", { href: leader }, "Open its console")]);
  }
  function draw() {
    if (live.state === "forbidden") {
      return show("forbidden", forbidden(live.refusal, "the permission inspect on *", "the cluster"));
    }
    const { status } = live;
    if (status === null) {
      if (live.state === "away") return show("away", empty("The node does not answer", "The page retries automatically."));
      return show("loading", loading("Waiting for the node"));
    }
    show("content", content);
    drawGlance();
    const leader = leaderOf(status);
    setText(tiles.leader.value, leader ? visible(leader.name) : "none");
    setText(tiles.leader.more, !leader ? reasonText(status.reason) : status.role === "ROLE_LEADER" ? "this node" : visible(leader.address ?? ""));
    setText(tiles.term.value, whole(status.term));
    // The list may end with an earlier term while a leader is elected.
    const change = live.leaders.find((one) => one.term === status.term);
    setText(tiles.term.more, change ? `since ${Date.now() - Number(change.atMs) < 86_400_000 ? clock(change.atMs) : moment(change.atMs)}` : "");
    setText(tiles.quorum.value, isLeaderless(status) ? "–" : `${tolerance(status)} ${Number(status.failureTolerance ?? 0) === 1 ? "node" : "nodes"}`);
    setText(tiles.quorum.more, `of ${many(status.voterCount, "voter")}; a majority is ${whole(status.quorumSize)}`);
    const last = live.figures.at(-1);
    setText(tiles.disk.value, last?.diskFreeBytes === undefined ? "–" : bytes(last.diskFreeBytes));
    setText(tiles.disk.more, last?.diskTotalBytes === undefined ? "" : `of ${bytes(last.diskTotalBytes)}`);
    members.set(memberRows(status));
    for (const one of charts) one.chart.set(live.figures);
    leaders.set(live.leaders);
    const pairs = nodeFacts(status);
    const signature = JSON.stringify(pairs);
    if (signature !== factsShown) {
      factsShown = signature;
      fill(about, facts(pairs));
    }
  }
  const unsubscribe = subscribe(draw);
  // A node that falls silent tells nothing.
  const timer = setInterval(() => {
    drawGlance();
    if (live.status !== null) members.set(memberRows(live.status));
  }, 1000);
  draw();
  return () => {
    unsubscribe();
    clearInterval(timer);
    for (const one of charts) one.chart.dispose();
  };
}
