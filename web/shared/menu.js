// A button that opens a list of actions.

import { h } from "./dom.js";
import { icon } from "./icons.js";

const MARGIN_PX = 6;

/**
 * `items()` gives the entries when the menu opens: each is false, or a text with a function or an address, and perhaps
 * attributes. `face` replaces the three dots.
 */
export function menu(label, items, { face, ...attributes } = {}) {
  const control = h(
    "button",
    {
      type: "button",
      class: "icon-button",
      "aria-label": label,
      "aria-haspopup": "menu",
      "aria-expanded": "false",
      ...attributes,
    },
    face ?? icon("more"),
  );
  let close = null;
  control.addEventListener("click", () => {
    if (close !== null) return close();
    close = open(control, items().filter(Boolean), () => {
      close = null;
    });
  });
  return control;
}

/** Shows the entries beside the button. Returns what closes them. */
function open(control, items, closed) {
  const over = new AbortController();
  const close = () => {
    if (over.signal.aborted) return;
    over.abort();
    if (list.contains(document.activeElement)) control.focus({ preventScroll: true });
    list.remove();
    control.setAttribute("aria-expanded", "false");
    closed();
  };
  const entries = items.map(([text, action, attributes]) => {
    const common = { role: "menuitem", tabindex: "-1", "data-action": text, ...attributes };
    if (typeof action === "string")
      return h("a", { ...common, href: action, onclick: () => setTimeout(close) }, text);
    const onclick = () => {
      close();
      action();
    };
    return h("button", { ...common, type: "button", onclick }, text);
  });
  const onkeydown = (event) => {
    if (event.key === "Escape" || event.key === "Tab") return close();
    const at = entries.indexOf(document.activeElement);
    const next = { ArrowDown: (at + 1) % entries.length, ArrowUp: at - 1, Home: 0, End: -1 }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    entries.at(next).focus();
  };
  const list = h("div", { class: "menu", role: "menu", "aria-label": control.ariaLabel, onkeydown }, entries);
  (control.closest("main, header") ?? document.body).append(list);
  const box = control.getBoundingClientRect();
  const fitsBelow = box.bottom + list.offsetHeight + MARGIN_PX < innerHeight;
  list.style.top = `${fitsBelow ? box.bottom + 2 : Math.max(MARGIN_PX, box.top - list.offsetHeight - 2)}px`;
  list.style.left = `${Math.max(MARGIN_PX, box.right - list.offsetWidth)}px`;
  control.setAttribute("aria-expanded", "true");
  entries[0].focus({ preventScroll: true });
  const options = { signal: over.signal, capture: true };
  addEventListener(
    "pointerdown",
    ({ target }) => list.contains(target) || control.contains(target) || close(),
    options,
  );
  addEventListener("scroll", () => control.getBoundingClientRect().top === box.top || close(), options);
  for (const name of ["hashchange", "resize"]) addEventListener(name, close, options);
  return close;
}
