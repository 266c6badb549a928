// Translates JsonLogic into words. An expression that has no exact wording is shown as JSON.
// lib/flags/src/words.rs does the same for `vaylixctl flag get`.

import { h } from "../shared/dom.js";
import { exactJson, visible } from "../shared/format.js";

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

const COMPARISONS = new Map([
  ...OPERATORS,
  ["==", "is"],
  ["===", "is"],
  ["!=", "is not"],
  ["!==", "is not"],
  ["<", "is less than"],
  ["<=", "is at most"],
  [">", "is greater than"],
  [">=", "is at least"],
]);

/** Longer JSON is truncated; the flag's key has all of it. */
const JSON_LENGTH_MAX = 200;
/** A text that would read as a number, a boolean or a list, or that has unseen blanks, keeps its quotes. */
const AMBIGUOUS = /^(-?\d+(\.\d+)?|true|false|)$|^\s|\s$|,/;

function code(logic) {
  const text = exactJson(logic);
  return h("code", {}, visible(text.length > JSON_LENGTH_MAX ? `${text.slice(0, JSON_LENGTH_MAX)}…` : text));
}

export const isLiteral = (logic) => ["string", "number", "boolean"].includes(typeof logic);
/** Up to three decimal places, or eight next to 0 and 100, so that no share is hidden. */
export const percentText = (percent = 0) =>
  `${percent.toFixed(percent < 0.001 || percent > 99.999 ? 8 : 3).replace(/\.?0+$/, "")}%`;
export const plainText = (words) => h("p", {}, words).textContent;
const strong = (text) => h("strong", {}, visible(text));
const joined = (parts, separator) => parts.map((part, at) => [at > 0 && separator, part]);

function literal(value) {
  const json = exactJson(value);
  return json.startsWith('"') && !AMBIGUOUS.test(value) ? value : json;
}

/** The operator of an expression, followed by its operands. Empty for a literal or a list. */
const operation = (logic) =>
  logic === null || typeof logic !== "object" || Array.isArray(logic)
    ? []
    : (Object.entries(logic)[0] ?? []).flat();

/** The name of the context property that an expression reads, if it does nothing else. */
function property(logic) {
  const [operator, name, ...more] = operation(logic);
  return operator === "var" && typeof name === "string" && more.length === 0 && name;
}

function comparison(operator, operands) {
  if (operator === "sem_ver") return comparison(`version ${operands[1]}`, [operands[0], operands[2]]);
  if (operands.length !== 2) return null;
  const [left, right] = operands;
  const words = (name, verb, values) => [strong(name), ` ${verb} `, strong(values.map(literal).join(", "))];
  if (operator === "in" && isLiteral(left) && property(right))
    return words(property(right), "contains", [left]);
  if (!property(left)) return null;
  if (operator === "in" && Array.isArray(right) && right.length > 0 && right.every(isLiteral))
    return words(property(left), "is one of", right);
  return COMPARISONS.has(operator) && isLiteral(right)
    ? words(property(left), COMPARISONS.get(operator), [right])
    : null;
}

export function conditionWords(logic, isNested = false) {
  const [operator, ...operands] = operation(logic);
  if (["and", "or"].includes(operator) && operands.length > 0) {
    const parts = operands.map((operand) => conditionWords(operand, true));
    return [isNested && "(", joined(parts, ` ${operator} `), isNested && ")"];
  }
  if (operator === "!" && operands.length === 1) return ["not (", conditionWords(operands[0]), ")"];
  if (operator === "$ref") return ["the shared rule ", strong(operands[0]), " matches"];
  if (operator === "missing" && operands.length === 1 && typeof operands[0] === "string")
    return [strong(operands[0]), " is missing"];
  if (property(logic)) return [strong(property(logic)), " is truthy"];
  return comparison(operator, operands) ?? code(logic);
}

/** The `[condition, result]` pairs of an `if` and of each `if` in its last branch, and the result that remains. */
export function branches(logic) {
  const rules = [];
  let rest = logic ?? null;
  while (Array.isArray(rest?.if)) {
    const operands = rest.if;
    for (let at = 0; at + 1 < operands.length; at += 2) rules.push(operands.slice(at, at + 2));
    rest = operands.length % 2 === 1 ? operands.at(-1) : null;
  }
  return { rules, rest };
}

/** The variants and percentages of a `fractional`; null for anything else, or if they have no exact wording. */
export function shares(logic) {
  const [operator, ...operands] = operation(logic);
  const fractions = Array.isArray(operands[0]) ? operands : operands.slice(1);
  const isFixed = (one) => Array.isArray(one) && isLiteral(one[0]) && typeof (one[1] ?? 1) === "number";
  if (operator !== "fractional" || !fractions.every(isFixed)) return null;
  // Another first operand can evaluate to a list, which counts as a share, or to null, which selects none.
  if (fractions !== operands && !["var", "cat"].includes(operation(operands[0])[0])) return null;
  const sum = fractions.reduce((total, [, weight = 1]) => total + weight, 0);
  if (sum <= 0) return null;
  return fractions.map(([variant, weight = 1]) => ({
    variant: String(variant),
    percent: (weight * 100) / sum,
  }));
}

export const sharesText = (all) =>
  all.map(({ variant, percent }) => `${percentText(percent)} ${visible(variant)}`).join(", ");

/** What a `fractional` hashes, as the end of a sentence. Empty for the default, which is the targeting key. */
export function splitWords(logic) {
  const [operator, hashed] = operation(logic);
  if (operator !== "fractional" || Array.isArray(hashed)) return "";
  const [inner, ...operands] = operation(hashed);
  // Constants and the flag's own name are the same for every user.
  const varying = (inner === "cat" ? operands : [hashed]).filter(
    (part) => !isLiteral(part) && property(part) !== "$flagd.flagKey",
  );
  const names = varying.map((part) => (property(part) ? strong(property(part)) : code(part)));
  return [", split by ", names.length > 0 ? joined(names, " and ") : "a constant"];
}

export const ruleWords = ([condition, result]) => [
  "if ",
  conditionWords(condition),
  ", serve ",
  resultWords(result),
];

/** Whether an expression is a condition that selects the variant `true` or `false`. */
function isBoolean(logic) {
  const [operator, ...operands] = operation(logic);
  // These operators return one of their operands.
  if (["and", "or"].includes(operator)) return operands.length > 0 && operands.every(isBoolean);
  return operator === "!" ? operands.length === 1 : comparison(operator, operands) !== null;
}

/** What an expression serves. Nested rules are in parentheses. */
export function resultWords(logic) {
  const { rules, rest } = branches(logic);
  if (rules.length > 0)
    return ["(", joined(rules.map(ruleWords), "; "), "; otherwise ", resultWords(rest), ")"];
  if (rest === null) return "the default variant";
  if (isLiteral(rest)) return visible(String(rest));
  if (shares(rest)) return [h("strong", {}, sharesText(shares(rest))), splitWords(rest)];
  if (isBoolean(rest)) return ["true if ", conditionWords(rest), ", otherwise false"];
  return ["the result of ", rest.$ref ? ["the shared rule ", strong(rest.$ref)] : code(rest)];
}
