// The audit log of this node: as it is written, what was written before, and whether its chain holds.

import { get, post, query } from "./api.js";
import { fill, h, setText } from "./dom.js";
import { clock, moment, visible, whole, zone } from "./format.js";
import {
  badge,
  busy,
  button,
  checkbox,
  choices,
  drawMore,
  empty,
  facts,
  failed,
  field,
  loading,
  pageHead,
  problem,
  table,
} from "./parts.js";
import { listen } from "./stream.js";

/** Rows that are kept on the page. */
const ROWS_MAX = 500;
const PAGE_SIZE = 200;
/** Events that the live view begins with. */
const LAST = 100;
const RETRY_MS = 2000;
const DAY_S = 86_400;

const NEEDS = "the permission inspect on *";
const KINDS = { ok: "good", error: "bad", not_found: "plain" };

/** Beginnings of the types of events, for suggestions; docs/access.md explains them. */
const TYPES = [
  "auth",
  "backup",
  "cluster",
  "command",
  "maintenance",
  "prefix",
  "rbac",
  "restore",
  "session",
  "storage",
  "tls",
];
/** How long a filter waits for the next letter. */
const TYPING_MS = 300;

/** A moment of a field for dates and times, in milliseconds since 1970; 0 for none. */
const momentOf = (input) => (input.value === "" ? 0 : new Date(input.value).getTime());

export function audit(root) {
  const user = h("input", { type: "search", id: "audit-user", spellcheck: "false", autocapitalize: "none" });
  const type = h("input", {
    type: "search",
    id: "audit-type",
    spellcheck: "false",
    placeholder: "rbac",
    list: "audit-types",
  });
  const types = h(
    "datalist",
    { id: "audit-types" },
    TYPES.map((value) => h("option", { value })),
  );
  const status = h(
    "select",
    { id: "audit-status", onchange: typed },
    ["", "ok", "error", "not_found"].map((value) => h("option", { value }, value || "any")),
  );
  const routine = checkbox("Show logins and other routine events", false);
  routine.box.id = "audit-routine";
  const since = h("input", { type: "datetime-local", step: "1" });
  // Logs may be years long. As a number, such a field is the local time taken for that of UTC.
  since.valueAsNumber = (Math.floor(Date.now() / 1000) - DAY_S - new Date().getTimezoneOffset() * 60) * 1000;
  const until = h("input", { type: "datetime-local", step: "1" });
  const state = h("div", { role: "status" });
  const more = h("div", { class: "more" });
  const scope = h(
    "p",
    { class: "lead", id: "audit-scope" },
    "Each node has its own log. Changes are in that of the leader, whichever node the user asked.",
  );
  const bounds = h("div", { class: "bounds" }, field("From", since), field("Until", until));
  const chain = h("div", { class: "chain" });
  const check = button("Verify the chain", () => busy(check, verify), { id: "audit-verify" });

  let mode = "live";
  let events = [];
  let controller = null;
  let turn = 0;
  let typing = 0;

  const list = table({
    caption: "Events of the audit log",
    key: (event) => event.sequence,
    columns: [
      {
        title: `Time (${zone()})`,
        cell: (event) =>
          h(
            "time",
            { title: moment(event.timestampMs) },
            mode === "live"
              ? clock(event.timestampMs)
              : moment(event.timestampMs)
                  .split(" ")
                  .map((part) => [h("span", { class: "nowrap" }, part), " "]),
          ),
        text: (event) => `${event.timestampMs} ${mode}`,
      },
      {
        title: "Event",
        kind: "break",
        cell: (event) =>
          h(
            "strong",
            {},
            visible(event.eventType)
              .split(/(?<=_)/)
              .map((part) => [part, h("wbr")]),
          ),
        text: (event) => event.eventType,
      },
      { title: "User", cell: (event) => visible(event.user || "–"), kind: "break" },
      {
        title: "Status",
        cell: (event) => [
          event.status === "ok" && event.details?.changed === "false"
            ? badge("unchanged", "plain")
            : badge(event.status ?? "", KINDS[event.status] ?? "plain"),
          event.errorCode && [" ", h("span", { class: "code" }, event.errorCode)],
        ],
        text: (event) => `${event.status} ${event.errorCode}`,
      },
      { title: "From", kind: "mono nowrap", cell: (event) => visible(event.peer || "–") },
      {
        title: "Details",
        kind: "details",
        cell: (event) =>
          Object.entries(event.details ?? {})
            .filter(([name]) => name !== "result")
            .sort(([one], [other]) => (one < other ? -1 : 1))
            .map(([name, value]) => `${visible(name)}=${visible(value)}`)
            .join("  ") || (event.opcode ? visible(event.opcode) : ""),
      },
      { title: "Number", kind: "number", cell: (event) => whole(event.sequence) },
    ],
  });
  const form = h(
    "form",
    { class: "toolbar", role: "search", oninput: typed },
    field("By or about user", user),
    field("Event type", type),
    types,
    field("Status", status),
    bounds,
    routine.node,
  );
  fill(
    root,
    pageHead(
      "Audit",
      choices(
        "What is shown",
        [
          ["live", "Live"],
          ["past", "Past"],
        ],
        mode,
        (chosen) => ((mode = chosen), begin()),
      ),
      check,
    ),
    scope,
    chain,
    form,
    h("div", { class: "card flush events" }, state, list.node, more),
  );

  /** Says whether changes of keys are here. */
  async function explain() {
    const { settings = [] } = await get("/v1/settings");
    const isOn = settings.some((one) => one.name === "--audit-commands" && one.value === "true");
    scope.append(
      isOn
        ? " Changes of keys are logged (--audit-commands is on)."
        : " Changes of keys by applications are not logged (--audit-commands is off).",
    );
  }
  explain().catch(() => {
    // Only this sentence is missing for a user who may not see the settings.
  });

  const filter = () => ({
    user: user.value || undefined,
    typeContains: type.value.trim().toLowerCase() || undefined,
    status: status.value || undefined,
    withoutRoutine: !routine.box.checked,
  });

  function typed() {
    clearTimeout(typing);
    typing = setTimeout(begin, TYPING_MS);
  }

  function draw() {
    list.set(events);
    list.node.hidden = events.length === 0;
  }

  function begin() {
    controller?.abort();
    controller = null;
    events = [];
    turn += 1;
    bounds.hidden = mode === "live";
    fill(more);
    draw();
    if (mode === "live") follow();
    else void readPage("0", turn);
  }

  function follow() {
    if (document.hidden) return;
    controller = new AbortController();
    const { signal } = controller;
    fill(state, loading("Waiting for events"));
    const opened = () =>
      fill(state, events.length === 0 ? h("p", { class: "muted" }, "Each new event appears here.") : null);
    let pending = false;
    const event = (name, data) => {
      if (name !== "audit" || data.event === undefined) return;
      // After a pause the last events come again.
      if (events.some((one) => one.sequence === data.event.sequence)) return;
      events.unshift(data.event);
      if (events.length > ROWS_MAX) events.length = ROWS_MAX;
      if (pending) return;
      pending = true;
      requestAnimationFrame(() => {
        pending = false;
        if (signal.aborted) return;
        fill(state);
        draw();
      });
    };
    const run = async () => {
      while (!signal.aborted) {
        try {
          await listen(query("/v1/audit/tail", { ...filter(), last: LAST }), { opened, event, signal });
        } catch (refusal) {
          if (signal.aborted || refusal.signedOut) return;
          if (!refusal.unreachable && refusal.code !== "SRV-005") {
            fill(state, failed(refusal, NEEDS, "the audit log", begin));
            return;
          }
          fill(state, h("p", { class: "muted" }, "The node does not answer; trying again."));
        }
        await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
      }
    };
    void run();
  }

  async function readPage(after, own) {
    if (events.length === 0) fill(state, loading("Reading the audit log"));
    try {
      const bound = {};
      if (momentOf(since) > 0) bound.sinceMs = String(momentOf(since));
      if (momentOf(until) > 0) bound.untilMs = String(momentOf(until));
      const page = await post("/v1/audit/events", {
        afterSequence: after,
        size: PAGE_SIZE,
        newestFirst: true,
        filter: { ...filter(), ...bound },
      });
      if (own !== turn) return;
      events = events.concat(page.events ?? []);
      draw();
      fill(
        state,
        events.length === 0
          ? empty(
              page.more ? "Nothing in this part" : "No event matches",
              page.more ? "Load older events to go on." : "Change the filter or the times.",
            )
          : null,
      );
      drawMore(
        more,
        list.node,
        page.more
          ? button("Load older events", (event) => busy(event.target, () => readPage(page.nextSequence, own)))
          : events.length > 0 && h("p", { class: "muted" }, "No older events"),
      );
    } catch (refusal) {
      if (own === turn)
        fill(
          state,
          failed(refusal, NEEDS, "the audit log", () => readPage(after, own)),
        );
    }
  }

  async function verify() {
    fill(chain, loading("Verifying the chain"));
    try {
      const found = await post("/v1/audit/verify");
      fill(
        chain,
        h(
          "p",
          { class: "outcome good", id: "audit-verdict", role: "status" },
          "The chain holds, from the first event to the last.",
        ),
        facts([
          [
            "Events",
            `${whole(found.eventCount)}, numbers ${whole(found.firstSequence)} to ${whole(found.lastSequence)}`,
          ],
          ["Files", whole(found.fileCount)],
          ["Last hash", h("span", { class: "mono break" }, found.lastHash ?? "")],
        ]),
        h(
          "p",
          { class: "hint" },
          "Keep a copy of the last number and hash elsewhere: they prove later that no event before them was changed.",
        ),
      );
    } catch (refusal) {
      fill(chain, refusal.forbidden ? failed(refusal, NEEDS, "the audit log") : problem(refusal));
    }
  }

  function visibility() {
    if (mode !== "live") return;
    if (document.hidden) {
      controller?.abort();
      setText(state, "Paused while the page is hidden.");
    } else if (controller === null || controller.signal.aborted) {
      follow();
    }
  }

  document.addEventListener("visibilitychange", visibility);
  begin();
  return {
    dispose: () => {
      turn += 1;
      clearTimeout(typing);
      controller?.abort();
      document.removeEventListener("visibilitychange", visibility);
    },
  };
}
