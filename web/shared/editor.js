// Text with line numbers and colours for JSON and YAML, to read or to edit.

import { fill, h } from "./dom.js";

/** Larger texts have neither: the browser would take seconds for each letter that is typed. */
const COLOURED_LENGTH_MAX = 40_000;
const COLOURED_LINES_MAX = 2000;
/** A longer line has no colours: a line of quotes that do not end costs the square of its length. */
const LINE_LENGTH_MAX = 2000;

const STRING = String.raw`"(?:[^"\\]|\\.)*"`;
const LITERAL = String.raw`-?\d[\d.eE+-]*|true|false|null`;
/** The name of a group is the class of its text. */
const SYNTAX = {
  json: new RegExp(String.raw`(?<name>${STRING}(?=\s*:))|(?<string>${STRING})|(?<literal>${LITERAL})`, "g"),
  yaml: new RegExp(
    String.raw`(?<comment>(?:^|\s)#.*)|(?<name>(?<=^\s*(?:- )?)[\w./$@][\w./$@ -]*(?=:(?:\s|$)))|(?<string>(?<!\w)(?:${STRING}|'[^']*'))|(?<literal>(?<=[:-] )(?:${LITERAL}|~)(?=\s*$|\s+#))`,
    "g",
  ),
};

/** The language that a value seems to be in; undefined for plain text. */
function languageOf(text, key) {
  if (/^\s*[[{]/.test(text) || key.endsWith(".json")) return "json";
  return /\.ya?ml$/.test(key) || /^(---|[\w.-]+:( .*)?)\r?\n/m.test(text.slice(0, LINE_LENGTH_MAX))
    ? "yaml"
    : undefined;
}

function coloured(line, syntax) {
  const parts = [];
  let end = 0;
  for (const found of syntax && line.length <= LINE_LENGTH_MAX ? line.matchAll(syntax) : []) {
    const [kind] = Object.entries(found.groups).find(([, text]) => text !== undefined);
    parts.push(line.slice(end, found.index), h("span", { class: `token-${kind}` }, found[0]));
    end = found.index + found[0].length;
  }
  return [parts, line.slice(end)];
}

/** Numbered lines whose text together is this one; null if it is too large. */
function lines(text, key) {
  const all = text.length <= COLOURED_LENGTH_MAX ? text.split("\n") : null;
  if (all === null || all.length > COLOURED_LINES_MAX) return null;
  const syntax = SYNTAX[languageOf(text, key)];
  return all.map((line, at) =>
    h("span", { class: "line" }, coloured(line, syntax), at < all.length - 1 && "\n"),
  );
}

/** The value of a key, to read. */
export function viewer(text, key, attributes) {
  const numbered = lines(text, key);
  return h(
    "pre",
    {
      class: numbered ? "value numbered" : "value",
      tabindex: "0",
      role: "group",
      "aria-label": "Value",
      ...attributes,
    },
    numbered ?? text,
  );
}

/** A text field over a coloured copy of its text, so that typing, undo and screen readers are the browser's own. */
export function editor(text, key, attributes) {
  const area = h("textarea", {
    spellcheck: "false",
    autocapitalize: "none",
    rows: "1",
    value: text,
    ...attributes,
  });
  const copy = h("pre", { class: "numbered", "aria-hidden": "true" });
  const node = h("div", { class: "editor" }, h("div", {}, copy, area));
  const draw = () => {
    const numbered = lines(area.value, key);
    node.classList.toggle("plain", numbered === null);
    fill(copy, numbered);
  };
  area.addEventListener("input", draw);
  area.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    area.form.requestSubmit();
  });
  draw();
  return { node, area };
}
