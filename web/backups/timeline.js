// A timeline of the archive's restorable ranges, with the last drill and the backups.

import { h, setText, svg } from "../shared/dom.js";
import { clock, many, moment, visible, zoneName } from "../shared/format.js";
import { redraw } from "../shared/parts.js";

const SECOND = 1000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
const TICK_STEPS = [
  ...[1, 2, 5, 10, 15, 30].map((count) => count * SECOND),
  ...[1, 2, 5, 10, 15, 30].map((count) => count * MINUTE),
  ...[1, 2, 3, 6, 12].map((count) => count * HOUR),
];
/** The least distance between two labels of the axis, in pixels. */
const TICK_WIDTH = 90;
/** How far each key moves the cursor, as a fraction of the timeline. */
const KEY_STEPS = {
  ArrowLeft: -0.01,
  ArrowDown: -0.01,
  ArrowRight: 0.01,
  ArrowUp: 0.01,
  PageDown: -0.1,
  PageUp: 0.1,
  Home: -1,
  End: 1,
};
const DRILLS = {
  DRILL_OUTCOME_PASSED: ["Last drill passed", "good"],
  DRILL_OUTCOME_FAILED: ["Last drill failed", "bad"],
  DRILL_OUTCOME_SKIPPED: ["Last drill skipped", "warn"],
};
const BAND = { y: 28, height: 28, rx: 4 };
/** Jan 31. If a user copied 2026-01-31 to `vaylix recover --at`, it would mean midnight in UTC. */
const dayLabel = (ms) => new Date(ms).toLocaleDateString("en", { month: "short", day: "numeric" });

/** Round local times for an axis of this many pixels, with their labels. */
function ticks(from, to, width) {
  const least = ((to - from) * TICK_WIDTH) / Math.max(width, TICK_WIDTH);
  const step = TICK_STEPS.find((one) => one >= least) ?? Math.ceil(least / DAY) * DAY;
  const offset = (ms) => new Date(ms).getTimezoneOffset() * MINUTE;
  const found = [];
  // Half a label must fit at each end.
  const margin = least * 0.4;
  for (let local = Math.ceil((from + margin - offset(from)) / step) * step; ; local += step) {
    const at = local + offset(local + offset(from));
    if (at > to - margin) return found;
    found.push([at, local % DAY === 0 ? dayLabel(at) : clock(at).slice(0, step < MINUTE ? 8 : 5)]);
  }
}

/** The restorable second nearest to `ms`. A `direction` of 1 or -1 crosses a gap instead of stopping at its edge. */
function nearest(ranges, ms, direction = 0) {
  const wanted = Math.round(ms / SECOND) * SECOND;
  const candidates = ranges
    .map(({ from, to }) => Math.min(Math.max(wanted, from), to))
    .sort((one, other) => Math.abs(one - wanted) - Math.abs(other - wanted));
  return candidates.find((at) => (at - wanted) * direction >= 0) ?? candidates[0];
}

const legendItem = (kind, text) => h("li", {}, h("span", { class: `sign ${kind}` }), text);

/** `choose` receives the time that the user selects. Without it, the timeline is only a picture. */
export function timeline(choose) {
  let ranges = [];
  let from = 0;
  let to = 0;
  let selected = null;
  const drawing = svg("g");
  const cursor = svg("line", { class: "needle", y1: BAND.y - 5, y2: BAND.y + BAND.height + 5 });
  const readout = h("p", { class: "hint", id: "timeline-time" });
  const legend = h("ul", { class: "legend" });
  const controls = {
    role: "slider",
    tabindex: "0",
    "aria-label": "Time to restore. Press Enter to continue.",
    onpointermove: (event) => select(timeAt(event)),
    onpointerleave: () => select(null),
    onfocus: () => select(selected ?? ranges.at(-1).to),
    onblur: () => select(null),
    onclick: (event) => choose(timeAt(event)),
    onkeydown,
  };
  const picture = h(
    "div",
    { id: "timeline", ...(choose ? controls : { role: "img", "aria-label": "Restorable times" }) },
    svg("svg", { class: "plot", height: 82, "aria-hidden": "true" }, drawing, cursor),
  );
  const node = h(
    "div",
    { class: "card timeline", hidden: true },
    h("div", { class: "card-head" }, h("h3", {}, `Timeline (${zoneName()})`), readout),
    picture,
    legend,
  );
  const x = (ms) => `${Math.min(100, ((ms - from) * 100) / (to - from))}%`;

  function timeAt({ clientX }) {
    const { left, width } = picture.getBoundingClientRect();
    return nearest(ranges, from + ((clientX - left) / width) * (to - from));
  }

  function onkeydown(event) {
    const step = KEY_STEPS[event.key];
    if (event.altKey || event.metaKey || (!step && event.key !== "Enter")) return;
    event.preventDefault();
    const current = selected ?? ranges.at(-1).to;
    if (!step) return choose(current);
    const direction = Math.sign(step);
    select(nearest(ranges, current + direction * Math.max(SECOND, Math.abs(step) * (to - from)), direction));
  }

  function select(ms) {
    selected = ms;
    node.classList.toggle("selecting", ms !== null);
    if (!choose || ranges.length === 0) return;
    const at = ms ?? ranges.at(-1).to;
    for (const name of ["x1", "x2"]) cursor.setAttribute(name, x(at));
    setText(readout, ms === null ? "Select a time to restore a folder" : `Restore to ${moment(at)}`);
    picture.ariaValueMax = Math.round((to - from) / SECOND);
    picture.ariaValueNow = Math.round((at - from) / SECOND);
    picture.ariaValueText = moment(at);
  }

  const marker = (kind, ms, text, shape) =>
    svg(
      "svg",
      { class: `marker ${kind}`, x: x(ms) },
      svg("title", {}, `${text}, ${moment(ms)}`),
      svg("line", { y1: 14, y2: BAND.y }),
      shape,
    );

  /** `restorable` has the `from` and `to` of each range in whole seconds, oldest first. */
  function set(restorable, lastDrill, backups) {
    ranges = restorable;
    node.hidden = ranges.length === 0;
    if (node.hidden) return;
    from = ranges[0].from;
    to = Math.max(Math.floor(Date.now() / SECOND) * SECOND, ranges.at(-1).to, from + SECOND);
    const recent = backups.filter((backup) => backup.createdAtMs >= from);
    const older = backups.filter((backup) => backup.createdAtMs < from);
    // The first drill can end within the second that `from` was rounded up by.
    const drill = lastDrill?.endedAtMs > from - SECOND && DRILLS[lastDrill.outcome];
    redraw(
      drawing,
      svg("rect", { class: "missing", width: "100%", ...BAND }),
      ranges.map((range) =>
        svg(
          "rect",
          { class: "restorable", x: x(range.from), width: x(from + range.to - range.from), ...BAND },
          svg("title", {}, `${moment(range.from)} to ${moment(range.to)}`),
        ),
      ),
      ticks(from, to, picture.clientWidth).map(([at, label]) => [
        svg("line", { class: "cursor", x1: x(at), x2: x(at), y1: 59, y2: 63 }),
        svg("text", { x: x(at), y: 76, "text-anchor": "middle" }, label),
      ]),
      recent.map((backup) =>
        marker("backup", backup.createdAtMs, visible(backup.name), svg("path", { d: "M0 6l6 6-6 6-6-6z" })),
      ),
      drill &&
        marker(
          `drill ${drill[1]}`,
          Math.max(from, lastDrill.endedAtMs),
          drill[0],
          svg("circle", { cy: 12, r: 5 }),
        ),
    );
    redraw(
      legend,
      legendItem("restorable", "Restorable"),
      (ranges.length > 1 || to - ranges[0].to > SECOND) && legendItem("missing", "Not in the archive"),
      drill && legendItem(`drill ${drill[1]}`, drill[0]),
      recent.length > 0 && legendItem("backup", "Backup on this node"),
      older.length > 0 && h("li", {}, `${many(older.length, "earlier backup")} not shown`),
    );
    select(selected && nearest(ranges, selected));
  }

  return { node, set };
}
