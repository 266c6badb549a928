// Line icons of 16 pixels, in the colour of the text.

import { svg } from "./dom.js";

const PATHS = {
  keys: "M5.5 7.5a3 3 0 1 0 .01 0M7.7 8.3 13.5 2.5M11 5l2 2",
  flags: "M3.5 14V2.5h9l-2 3 2 3h-9",
  locks: "M3.5 7.5h9v6h-9zM5.5 7.5V5a2.5 2.5 0 0 1 5 0v2.5",
  overview: "M1.5 8.5h3l2-5.5 3 10 2-4.5h3",
  activity: "M2.5 3.5h11M2.5 8h7M2.5 12.5h3.5",
  cluster: "M2.5 2.5h11v4.5h-11zM2.5 9h11v4.5h-11zM5 4.75h.01M5 11.25h.01",
  backups: "M2 3h12v3H2zM3 6v7h10V6M6.5 9h3",
  access: "M8 7.5a2.5 2.5 0 1 0 0-5 2.5 2.5 0 0 0 0 5M3 13.5c.5-2.5 2.5-3.5 5-3.5s4.5 1 5 3.5",
  audit: "M3.5 2h9v12h-9zM6 5.5h4M6 8h4M6 10.5h2",
  config: "M2 4.5h7m3 0h2M2 11.5h2m3 0h7M10.5 3a1.5 1.5 0 1 0 .01 0M5.5 10a1.5 1.5 0 1 0 .01 0",
  folder: "M2 3.5h4l1.5 2H14v7H2z",
  search: "M7 2.5a4.5 4.5 0 1 0 .01 0M10.3 10.3 14 14",
  history: "M8 2a6 6 0 1 0 .01 0M8 5v3.3l2 1.2",
  chevron: "m6.5 4.5 3.5 3.5-3.5 3.5",
  more: "M3 7.5a.5.5 0 1 0 .01 0M8 7.5a.5.5 0 1 0 .01 0M13 7.5a.5.5 0 1 0 .01 0",
  menu: "M2 4h12M2 8h12M2 12h12",
  close: "m4 4 8 8m0-8-8 8",
};

export const icon = (name) =>
  svg("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: PATHS[name] }));
