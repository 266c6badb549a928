// What a flag does, and what a change has done to it, in words.

import { h } from "./dom.js";
import { jsonTokens, visible } from "./format.js";
import { badge } from "./parts.js";

/** The comparisons of a rule: the operator of the API, and for a version its relation. */
export const OPERATORS = [
  ["equals", "is"],
  ["one_of", "is one of"],
  ["starts_with", "starts with"],
  ["ends_with", "ends with"],
  ["version >=", "is at least version"],
  ["version >", "is newer than version"],
  ["version <=", "is at most version"],
  ["version <", "is older than version"],
  ["version =", "is version"],
  ["version !=", "is not version"],
  ["version ^", "has the same major version as"],
  ["version ~", "has the same minor version as"],
];

export const operatorOf = ({ operator, comparison }) => (comparison ? `${operator} ${comparison}` : operator);

/** The name of a variant inside a sentence, where "on" and "off" would otherwise read as ordinary words. */
export const quoted = (variant) => `“${visible(variant)}”`;

/** A value of a condition as a user types it. */
export const valueText = (json) => (json.startsWith('"') ? JSON.parse(json) : json);

/** A text that would read as a number, a boolean or a list, or that has unseen blanks, keeps its quotes. */
const AMBIGUOUS = /^"(-?\d+(\.\d+)?|true|false|\s.*|.*\s|.*,.*|)"$/;

/** The property, the comparison and the values of a condition. */
export const conditionParts = (condition) => [
  visible(condition.property),
  OPERATORS.find(([name]) => name === operatorOf(condition))?.[1] ?? visible(operatorOf(condition)),
  condition.valuesJson.map((json) => visible(AMBIGUOUS.test(json) ? json : valueText(json))).join(", "),
];

/** Whether it has only the two variants for on and off, whatever their names. */
export const isSwitch = (flag) => Boolean(flag.onVariant && flag.offVariant) && flag.variants.length === 2;
/** What users get without a rule and a rollout. */
export const fallback = (flag) => flag.otherVariant ?? flag.defaultVariant;
export const isTargeted = (flag) => Boolean(flag.hasRulesWhenResumed || flag.rollout);

/**
 * A flag with `on` and `off` is on when some users can get `on`. Any other is on unless it is paused, or serves
 * `off` to all users.
 */
export function isOn(flag) {
  if (!flag.enabled) return false;
  const isOffForAll = Boolean(flag.offVariant) && !isTargeted(flag) && fallback(flag) === flag.offVariant;
  if (!isSwitch(flag)) return !flag.pausedVariant && !isOffForAll;
  if (flag.pausedVariant) return flag.pausedVariant === flag.onVariant;
  return isTargeted(flag) || flag.defaultVariant === flag.onVariant;
}

const percentText = (percent = 0) => `${Number(percent.toFixed(3))} %`;

/** The shares of a rollout that are worth naming. */
function sharesOf(flag) {
  if (!isSwitch(flag)) return flag.rollout;
  return [flag.rollout.find((share) => share.variant === flag.onVariant) ?? { variant: flag.onVariant }];
}

/** What the users get for whom no rule decides. */
export function othersText(flag) {
  if (flag.isOtherComputed) return "a computed variant";
  if (!flag.rollout) return visible(fallback(flag)) || "the application's default";
  return sharesOf(flag)
    .map(({ variant, percent }) => `${percentText(percent)} ${visible(variant)}`)
    .join(", ");
}

/** The bar of a flag with `on` and `off` that is rolled out. */
export const rolloutBar = (flag) =>
  flag.rollout &&
  isSwitch(flag) &&
  h("progress", { max: "100", value: sharesOf(flag)[0].percent ?? 0, "aria-label": "Rollout" });

/** What users get of a flag, for a list. */
export function serving(flag) {
  if (flag.problem) return [badge("Not served", "bad"), " ", visible(flag.problem)];
  if (!flag.enabled)
    return [badge("Disabled"), h("span", { class: "muted" }, " Applications use their own default value")];
  if (flag.pausedVariant) return [badge("Paused", "warn"), ` ${visible(flag.pausedVariant)} for all users`];
  const others = othersText(flag);
  return h(
    "div",
    { class: "serving" },
    flag.hasRules && badge("Rules", "accent"),
    rolloutBar(flag),
    flag.rollout ? others : flag.hasRules ? `otherwise ${others}` : `${others} for all users`,
  );
}

/** Begins a string that stands for a number which a double would round. */
const DIGITS = "\0";

/** A rule in JsonLogic as words. */
function ruleText(logic, result) {
  const [[operator, operands] = []] = Object.entries(logic ?? {});
  const [variable, ...rest] = [operands].flat();
  const name = { "==": "equals", "===": "equals", in: "one_of", sem_ver: "version" }[operator] ?? operator;
  const values = [rest.at(-1)].flat();
  const condition = {
    property: [variable?.var].flat()[0],
    operator: name,
    comparison: name === "version" ? rest[0] : undefined,
    valuesJson: values.map((value) =>
      String(value).startsWith(DIGITS) ? value.slice(1) : JSON.stringify(value),
    ),
  };
  const isPlain =
    typeof condition.property === "string" &&
    OPERATORS.some(([known]) => known === operatorOf(condition)) &&
    (name === "one_of") === Array.isArray(rest.at(-1)) &&
    values.every((value) => ["string", "number", "boolean"].includes(typeof value));
  const variant = typeof result === "object" ? "a computed variant" : visible(result);
  return `if ${isPlain ? conditionParts(condition).join(" ") : "a custom condition matches"}, serve ${variant}`;
}

/** The parts of a flag in flagd's format. Throws if it is none. */
function partsOf(text) {
  const exact = jsonTokens(text).map((token) =>
    /^-?\d{16,}$/.test(token) ? JSON.stringify(DIGITS + token) : token,
  );
  const { state, variants, defaultVariant, targeting, description = "" } = JSON.parse(exact.join(""));
  const isPaused = targeting?.if?.length === 3 && targeting.if[0] === true;
  const rules = [];
  let rest = isPaused ? targeting.if[2] : targeting;
  while (Array.isArray(rest?.if)) {
    const branches = rest.if;
    for (let at = 0; at + 1 < branches.length; at += 2) rules.push(ruleText(branches[at], branches[at + 1]));
    rest = branches.length % 2 === 1 ? branches.at(-1) : null;
  }
  const fractions = rest?.fractional?.filter(Array.isArray);
  const sum = fractions?.reduce((total, [, weight = 1]) => total + weight, 0);
  const rollout =
    sum > 0 && fractions.map(([variant, weight = 1]) => ({ variant, percent: (weight * 100) / sum }));
  const names = Object.keys(variants);
  const meant = (name, value) => (names.includes(name) ? name : names.find((one) => variants[one] === value));
  const isLiteral = ["string", "boolean", "number"].includes(typeof rest);
  const flag = {
    variants: names,
    onVariant: meant("on", true),
    offVariant: meant("off", false),
    rollout,
    defaultVariant: isLiteral ? String(rest) : defaultVariant,
    isOtherComputed: !rollout && !isLiteral && Object.keys(rest ?? {}).length > 0,
  };
  // "0 %" makes the first step of a rollout read like the later ones.
  const share = flag.defaultVariant && (flag.defaultVariant === flag.onVariant ? 100 : 0);
  const hasPercent = isSwitch(flag) && !flag.isOtherComputed;
  return {
    state,
    description,
    rules,
    paused: isPaused ? targeting.if[1] : undefined,
    variants: JSON.stringify(variants),
    others: othersText(flag),
    percent: hasPercent ? (rollout ? (sharesOf(flag)[0].percent ?? 0) : (share ?? undefined)) : undefined,
    hasRollout: Boolean(rollout),
  };
}

function differences(before, after) {
  const added = after.rules.filter((rule) => !before.rules.includes(rule));
  const removed = before.rules.filter((rule) => !after.rules.includes(rule));
  const isPercent =
    [before, after].every((one) => one.percent !== undefined) && (before.hasRollout || after.hasRollout);
  const who = after.rules.length > 0 ? "All other users" : "All users";
  return [
    before.state !== after.state && (after.state === "ENABLED" ? "Enabled" : "Disabled"),
    before.paused !== after.paused &&
      (after.paused ? `Paused: serving ${quoted(after.paused)} to all users` : "Resumed"),
    removed.map((rule) => `Rule removed: ${rule}`),
    added.map((rule) => `Rule added: ${rule}`),
    added.length + removed.length === 0 && before.rules.join() !== after.rules.join() && "Rules reordered",
    before.others !== after.others &&
      (isPercent
        ? `Rollout ${percentText(before.percent)} → ${percentText(after.percent)}`
        : `${who}: ${before.others} → ${after.others}`),
    before.variants !== after.variants && "Variants changed",
    before.description !== after.description && "Description changed",
  ];
}

/** What a change in the history has done to a flag: a sentence for each part. Empty if there are no words for it. */
export function changeWords({ before, after, erased }) {
  if (erased) return [];
  if (after === undefined) return ["Flag deleted"];
  try {
    const now = partsOf(after.text);
    if (before === undefined)
      return [now.rules.length > 0 ? "Flag created with rules" : `Flag created (serves: ${now.others})`];
    return differences(partsOf(before.text), now).flat().filter(Boolean);
  } catch (_notAFlag) {
    return [];
  }
}
