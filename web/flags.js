// Feature flags: switches, percentages, and what one user gets.

import { get, post, query } from "./api.js";
import { fill, h } from "./dom.js";
import { visible } from "./format.js";
import { undo } from "./history.js";
import { messageInput } from "./key-edit.js";
import { asFolder, hash, invalid } from "./key-store.js";
import { menu } from "./menu.js";
import {
  badge,
  button,
  dialog,
  dialogActions,
  empty,
  failed,
  field,
  focusCancel,
  formDialog,
  loading,
  mono,
  pagedList,
  pageHead,
  problem,
  table,
  tabs,
  textInput,
  toast,
  toggle,
  when,
} from "./parts.js";
import { may, mayOn } from "./session.js";
import { watchKeys } from "./watch.js";

const PAGE_SIZE = 100;
/** How soon the list shows changes. */
const FOLLOW_MS = 300;
const REASONS = {
  STATIC: "All users get this.",
  TARGETING_MATCH: "A rule or the rollout decides this.",
  DEFAULT: "No rule applies.",
  DISABLED: "The flag is disabled.",
};

const isSwitch = (flag) => flag.variants?.join() === "off,on";
const isTargeted = (flag) => Boolean(flag.hasRules || flag.rollout);
/** A flag is on when at least some users can get `on`. */
const isOn = (flag) =>
  Boolean(flag.enabled) &&
  (flag.pausedVariant ? flag.pausedVariant === "on" : isTargeted(flag) || flag.defaultVariant === "on");

/** What users get of a flag. */
function serving(flag) {
  if (flag.problem) return [badge("Not served", "bad"), " ", visible(flag.problem)];
  if (!flag.enabled)
    return [badge("Disabled"), h("span", { class: "muted" }, " Applications use their own default")];
  if (flag.pausedVariant) return [badge("Paused", "warn"), ` ${visible(flag.pausedVariant)} for all users`];
  const shares =
    isSwitch(flag) && flag.rollout
      ? [flag.rollout.find((share) => share.variant === "on") ?? { variant: "on" }]
      : flag.rollout;
  const fallback = visible(flag.defaultVariant) || "the application's default";
  return h(
    "div",
    { class: "serving" },
    flag.hasRules && badge("Rules", "accent"),
    shares?.length === 1 &&
      h("progress", { max: "100", value: shares[0].percent ?? 0, "aria-label": "Rollout" }),
    shares
      ? shares
          .map(({ variant, percent = 0 }) => `${Number(percent.toFixed(3))} % ${visible(variant)}`)
          .join(", ")
      : flag.hasRules
        ? `otherwise ${fallback}`
        : `${fallback} for all users`,
  );
}

const variantInput = (flag, chosen) => ({
  name: "variant",
  label: "Variant",
  control: h(
    "select",
    { id: "flag-variant" },
    flag.variants.map((name) => h("option", { value: name, selected: name === chosen }, visible(name))),
  ),
});

function preview(set, flag) {
  const result = h("div", { id: "flag-result", role: "status" });
  const properties = h("textarea", {
    id: "flag-context",
    class: "mono",
    rows: "2",
    spellcheck: "false",
    placeholder: '{"email": "ann@example.com"}',
  });
  const user = textInput({ id: "flag-user", placeholder: "user-1", autofocus: true });
  async function evaluate(event) {
    event.preventDefault();
    try {
      const text = properties.value.trim() || "{}";
      if (!text.startsWith("{")) throw invalid("the properties are a JSON object");
      // As text, so that large numbers keep their digits.
      const contextJson =
        user.value === ""
          ? text
          : `{"targetingKey":${JSON.stringify(user.value)}${/^\{\s*\}$/.test(text) ? "" : ","}${text.slice(1)}`;
      const { variant, valueJson, reason } = await post("/v1/flags/evaluate", {
        set,
        name: flag.name,
        contextJson,
      });
      fill(
        result,
        h(
          "p",
          { class: "banner note" },
          h("strong", {}, variant ? visible(variant) : "The application's default"),
          variant && [" = ", mono(valueJson)],
          `. ${REASONS[reason] ?? visible(reason)}`,
        ),
      );
    } catch (refusal) {
      fill(result, problem(refusal));
    }
  }
  dialog(`Preview ${visible(flag.name)}`, ({ show, close }) =>
    show(
      h(
        "form",
        { onsubmit: evaluate },
        field("User", user, "The targeting key that the application sends"),
        field("Further properties", properties, "JSON, for the rules"),
        result,
        dialogActions(
          button("Close", close),
          h("button", { type: "submit", class: "button primary" }, "Evaluate"),
        ),
      ),
    ),
  );
}

/** Shows the flags of a set until the result is called. */
function flagList(body, actions, { name: set, prefix }) {
  const change = (flag, route, { title, intro, label, inputs = [], body: more }) =>
    formDialog({
      title,
      intro,
      label,
      inputs: [...inputs, messageInput()],
      act: (values) =>
        post(`/v1/flags/${route}`, {
          set,
          name: flag.name,
          expectedRevision: flag.modifiedRevision,
          ...values,
          ...more,
        }),
      done({ changed }) {
        toast(changed ? "Changed" : "Nothing to change");
        void shown.reload();
      },
    });
  const loss = (flag) =>
    isTargeted(flag) ? " Its rules and its rollout are removed; Undo brings them back." : "";
  const turn = (flag, variant) =>
    focusCancel(
      change(flag, "switch", {
        title: `Turn ${visible(flag.name)} ${variant}?`,
        intro: `All users get ${variant}.${loss(flag)}`,
        label: `Turn ${variant}`,
        body: { variant },
      }),
    );
  const resume = (flag) =>
    change(flag, "resume", {
      title: `Resume ${visible(flag.name)}?`,
      intro: "Its rules and its rollout decide again.",
      label: "Resume",
    });
  const flip = (flag) =>
    flag.pausedVariant === "off" ? resume(flag) : turn(flag, isOn(flag) ? "off" : "on");
  const choose = (flag) =>
    change(flag, "switch", {
      title: `Switch ${visible(flag.name)}`,
      intro: `All users get this variant.${loss(flag)}`,
      label: "Switch",
      inputs: [variantInput(flag, flag.defaultVariant)],
    });

  function rollOut(flag) {
    const variant = isSwitch(flag)
      ? "on"
      : (flag.rollout?.[0].variant ?? flag.variants.find((name) => name !== flag.defaultVariant));
    const value = flag.rollout
      ? (flag.rollout.find((share) => share.variant === variant)?.percent ?? 0)
      : flag.defaultVariant === variant
        ? 100
        : 0;
    const number = h("input", {
      type: "number",
      id: "flag-percent",
      min: "0",
      max: "100",
      step: "0.001",
      value,
      required: true,
      autofocus: true,
    });
    const slider = h("input", {
      type: "range",
      min: "0",
      max: "100",
      value,
      "aria-label": "Percentage, roughly",
    });
    for (const [one, other] of [
      [number, slider],
      [slider, number],
    ])
      one.addEventListener("input", () => Object.assign(other, { value: one.value }));
    const percent = {
      name: "percent",
      label: "Percentage of users",
      control: number,
      node: h("div", { class: "percent" }, slider, number),
      hint: "A rising percentage drops no user. Other rules stay, and come first.",
    };
    change(flag, "rollout", {
      title: `Roll out ${visible(flag.name)}`,
      label: "Roll out",
      inputs: [percent, variantInput(flag, variant)],
    });
  }

  function flagActions(name) {
    const flag = shown.rows().find((one) => one.name === name);
    const mayChange = mayOn("write", flag.key) && !flag.problem;
    return [
      !flag.problem && ["Preview for a user", () => preview(set, flag)],
      mayChange && flag.enabled && ["Roll out", () => rollOut(flag)],
      mayChange && ["Give all users one variant", () => choose(flag)],
      mayOn("write", flag.key) &&
        flag.last && [
          "Undo the last change",
          () => undo({ undoRevision: flag.modifiedRevision, key: flag.key }, shown.reload),
        ],
      ["Show the history", hash({ prefix, tab: "history", key: flag.key })],
      ["Open as JSON", hash({ prefix, key: flag.key })],
    ];
  }

  const lastChange = ({ last }) =>
    last && [when(last.changedAtMs), last.changedBy && `, ${visible(last.changedBy)}`];
  const revised = (flag) => `${flag.modifiedRevision} ${flag.problem}`;
  const list = table({
    caption: `Flags of ${visible(set)}`,
    key: (flag) => flag.name,
    columns: [
      {
        title: "Flag",
        cell: (flag) =>
          h("a", { class: "key-link", href: hash({ prefix, key: flag.key }) }, visible(flag.name)),
        text: () => "",
      },
      {
        title: "On",
        cell: (flag) =>
          isSwitch(flag) &&
          !flag.problem &&
          h(
            "span",
            { class: isOn(flag) && isTargeted(flag) ? "partly" : null },
            toggle(visible(flag.name), isOn(flag), mayOn("write", flag.key) && (() => flip(flag))),
          ),
        text: revised,
      },
      { title: "Users get", kind: "break", cell: serving, text: revised },
      {
        title: "Changed",
        kind: "muted",
        cell: lastChange,
        text: (flag) => h("p", {}, lastChange(flag)).textContent,
      },
      {
        title: "Actions",
        kind: "actions",
        cell: (flag) => menu(`Actions for ${visible(flag.name)}`, () => flagActions(flag.name)),
        text: () => "",
      },
    ],
  });

  async function fetchPage(pageToken) {
    const after = pageToken === "" ? undefined : shown.rows().at(-1).key;
    // The same keys, and those of the set's shared rules and metadata.
    const asked = [
      query("/v1/flags", { set, pageSize: PAGE_SIZE, pageToken }),
      query("/v1/keys", { prefix, after, details: true, pageSize: PAGE_SIZE + 2 }),
    ];
    const [{ flags: found = [], nextToken }, { keys = [] }] = await Promise.all(asked.map((url) => get(url)));
    return {
      rows: found.map((flag) => ({
        ...flag,
        last: keys.find((row) => row.key === flag.key && row.changedAtMs),
      })),
      nextToken,
    };
  }
  const shown = pagedList({
    what: "flags",
    permission: "read access to this set",
    list,
    fetchPage,
    emptyNode: () => empty("No flags yet"),
  });

  const create = () =>
    formDialog({
      title: "New flag",
      intro:
        "It has the variants on and off, and begins off. Edit its JSON for other variants, and for rules.",
      label: "Create",
      inputs: [
        {
          name: "name",
          label: "Name",
          control: textInput({ id: "flag-name", required: true, autofocus: true }),
        },
        messageInput(),
      ],
      act: (values) => post("/v1/flags", { set, ...values }),
      done: shown.reload,
    });
  fill(actions, mayOn("write", prefix) && button("New flag", create, { kind: "primary", id: "flag-new" }));
  fill(body, h("div", { class: "card flush flags" }, shown.node));
  void shown.reload();
  let news = 0;
  const follow = () => {
    news = 0;
    shown.refresh();
  };
  const unwatch = watchKeys(`${prefix}*`, "", () => {
    news ||= setTimeout(follow, FOLLOW_MS);
  });
  return () => {
    unwatch();
    clearTimeout(news);
  };
}

function newSet(done) {
  formDialog({
    title: "New flag set",
    label: "Create",
    inputs: [
      {
        name: "flags",
        label: "Name",
        control: textInput({ id: "set-name", placeholder: "shop", required: true, autofocus: true }),
        hint: "Applications select the set by this name",
      },
      {
        name: "prefix",
        label: "Prefix",
        control: textInput({ id: "set-prefix", placeholder: "flags/shop/", required: true }),
        hint: "Each key below it is a flag, with history",
      },
    ],
    act: (values) => post("/v1/prefixes", { ...values, prefix: asFolder(values.prefix) }),
    done: (_answer, values) => done(values.flags),
  });
}

export function flags(root, parameters) {
  const [actions, nav, body] = [h("span", { class: "actions" }), h("div"), h("div")];
  let [turn, leave] = [0, null];
  const opened = (set) => location.assign(query("#/flags", { set }));
  fill(
    root,
    pageHead("Flags", may("admin") && button("New set", () => newSet(opened), { id: "set-new" }), actions),
    nav,
    body,
  );

  function dispose() {
    turn += 1;
    leave?.();
    leave = null;
  }

  async function update(wanted) {
    dispose();
    const own = turn;
    fill(body, loading("Loading flags"));
    fill(actions);
    try {
      const { sets = [] } = await get("/v1/flag-sets");
      if (own !== turn) return;
      const at = Math.max(
        0,
        sets.findIndex((set) => set.name === wanted.get("set")),
      );
      const held = nav.contains(document.activeElement);
      fill(
        nav,
        sets.length > 0 &&
          tabs(
            "Flag sets",
            sets.map(({ name }, index) => [`set-${index}`, visible(name), query("#/flags", { set: name })]),
            `set-${at}`,
          ),
      );
      if (held) nav.querySelector("[aria-current]")?.focus();
      if (sets.length > 0) leave = flagList(body, actions, sets[at]);
      else
        fill(
          body,
          empty(
            "No flag sets",
            "A flag set is a folder whose keys are feature flags for OpenFeature. An administrator creates it.",
          ),
        );
    } catch (refusal) {
      if (own === turn)
        fill(
          body,
          failed(refusal, "read access to a flag set", "flags", () => update(wanted)),
        );
    }
  }

  void update(parameters);
  return { update, dispose };
}
