// A chart of the last minutes: lines over clock time, with a readout that follows pointer and arrow keys.

import { announce, fill, h, setText, svg, uniqueId } from "../shared/dom.js";
import { clock, moment, zone } from "../shared/format.js";

const HEIGHT = 176;
const TOP = 16;
const BOTTOM = 22;
/** Room for the scale on the left. */
const LEFT = 58;
const RIGHT = 6;
const MINUTE_MS = 60_000;
const WINDOW_MS_MIN = 2 * MINUTE_MS;
const WINDOW_MS_MAX = 10 * MINUTE_MS;
/** Points further apart than this are not joined: no samples were taken in between. */
const GAP_MS = 11_000;

/** The next number of the form 1, 2, 4, 6 or 8 times a power of ten, whose half is round too. */
function nice(value) {
  if (!(value > 0)) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 4, 6, 8, 10].map((step) => step * power).find((step) => step >= value) ?? 10 * power;
}

/**
 * Makes a chart with a line for each of `names`; `format` writes numbers.
 *
 * `set` draws points `{at, values}`, oldest first, in which a value may be null, and marks `{at, text}`.
 */
export function chart({ title, note, names, format }) {
  const id = uniqueId("chart");
  const [drawing, cursor] = [svg("g"), svg("g")];
  const picture = svg(
    "svg",
    { class: "plot", height: HEIGHT, tabindex: "0", role: "img", "aria-labelledby": `${id} ${id}-legend` },
    drawing,
    cursor,
  );
  const values = names.map(() => h("span", { class: "legend-value" }, "–"));
  const when = h("span", { class: "hint" });
  const legend = names.map((name, at) =>
    h("span", {}, h("i", { class: `swatch series-${at}` }), name, " ", values[at]),
  );
  const node = h(
    "section",
    { class: "card chart", "aria-labelledby": id },
    h("div", { class: "card-head" }, h("h2", { id }, title), when),
    h("p", { class: "legend", id: `${id}-legend` }, legend),
    picture,
  );
  let [width, points, marks, picked] = [0, [], [], null];
  let [x, y] = [() => 0, () => 0];
  const text = (value) => (value === null || value === undefined ? "–" : format(value));

  function draw() {
    if (width === 0) return;
    const last = points.at(-1)?.at ?? Date.now();
    const length = Math.min(WINDOW_MS_MAX, Math.max(WINDOW_MS_MIN, last - (points[0]?.at ?? last)));
    const first = last - length;
    points = points.filter((point) => point.at >= first);
    const most = Math.max(0, ...points.flatMap((point) => point.values));
    const top = nice(most);
    x = (at) => LEFT + ((at - first) / length) * (width - LEFT - RIGHT);
    y = (value) => TOP + (1 - value / top) * (HEIGHT - TOP - BOTTOM);
    const levels = [0, top / 2, top].map((value) => [
      svg("line", { class: "grid", x1: LEFT, x2: width - RIGHT, y1: y(value), y2: y(value) }),
      (most > 0 || value === 0) &&
        svg("text", { "text-anchor": "end", x: LEFT - 8, y: y(value) + 4 }, format(value)),
    ]);
    const step = Math.ceil(length / MINUTE_MS / Math.max(1, width / 90)) * MINUTE_MS;
    const times = [];
    for (let at = Math.ceil(first / step) * step; x(at) < width - 16; at += step) {
      times.push(svg("text", { "text-anchor": "middle", x: x(at), y: HEIGHT - 4 }, clock(at).slice(0, 5)));
    }
    const shown = marks.filter((mark) => mark.at >= first && mark.at <= last);
    const flags = shown.map((mark, at) => [
      svg("line", { class: "mark", x1: x(mark.at), x2: x(mark.at), y1: TOP - 2, y2: y(0) }),
      at === shown.length - 1 &&
        svg(
          "text",
          { "text-anchor": x(mark.at) > width / 2 ? "end" : "start", x: x(mark.at), y: 9 },
          mark.text,
        ),
    ]);
    fill(
      drawing,
      levels,
      times,
      flags,
      names.map((_, at) => svg("path", { class: `curve series-${at}`, d: curve(at) })),
    );
    readOut();
  }

  function curve(series) {
    const known = points.filter((point) => point.values[series] !== null);
    const step = (point, at) => {
      const place = `${x(point.at).toFixed(1)} ${y(point.values[series]).toFixed(1)}`;
      // A point that stands alone is a dot.
      return at > 0 && point.at - known[at - 1].at <= GAP_MS ? `L${place}` : `M${place}h0`;
    };
    return known.map(step).join("");
  }

  /** Shows the picked point, or else the last one. */
  function readOut() {
    const marked = points.find((one) => one.at === picked);
    const point = marked ?? points.at(-1);
    const dot = (value, at) =>
      value !== null && svg("circle", { class: `series-${at}`, r: 3, cx: x(point.at), cy: y(value) });
    fill(
      cursor,
      marked && [
        svg("line", { class: "cursor", x1: x(point.at), x2: x(point.at), y1: TOP, y2: y(0) }),
        point.values.map(dot),
      ],
    );
    for (const [at, value] of values.entries()) setText(value, text(point?.values[at]));
    setText(when, marked ? moment(point.at) : `${note}, ${zone()}`);
  }

  function pick(point) {
    picked = point?.at ?? null;
    readOut();
  }

  picture.addEventListener("pointermove", (event) => {
    const distance = (point) => Math.abs(x(point.at) - event.clientX + picture.getBoundingClientRect().left);
    pick(
      points.reduce((nearest, point) => (distance(point) < distance(nearest) ? point : nearest), points[0]),
    );
  });
  for (const name of ["pointerleave", "blur"]) picture.addEventListener(name, () => pick(null));
  picture.addEventListener("keydown", (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (step === undefined || points.length === 0) return;
    event.preventDefault();
    const at = picked === null ? points.length - 1 : points.findIndex((point) => point.at >= picked);
    const point = points[Math.max(0, Math.min(points.length - 1, at + step))];
    pick(point);
    announce(
      `${moment(point.at)}: ${names.map((name, series) => `${name} ${text(point.values[series])}`).join(", ")}`,
    );
  });

  const observer = new ResizeObserver(([entry]) => {
    width = Math.round(entry.contentRect.width);
    draw();
  });
  observer.observe(picture);

  return {
    node,
    set(newPoints, newMarks) {
      [points, marks] = [newPoints, newMarks];
      draw();
    },
    dispose: () => observer.disconnect(),
  };
}
