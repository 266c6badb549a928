// The form for one rule of a flag.

import { h } from "./dom.js";
import { editDialog, linesOf, NUMBER, variantInput } from "./flag-dialogs.js";
import { OPERATORS } from "./flag-logic.js";
import { operatorOf, valueText } from "./flag-words.js";
import { invalid } from "./key-store.js";
import { select, textInput } from "./parts.js";

const KINDS = [
  ["text", "String"],
  ["number", "Number"],
  ["boolean", "Boolean"],
];

export const kindOf = (json) => (json.startsWith('"') ? "text" : NUMBER.test(json) ? "number" : "boolean");

/** A typed value as JSON. */
export function jsonOf(kind, text) {
  if (kind === "text") return JSON.stringify(text);
  if (kindOf(text) === kind && (kind === "number" || ["true", "false"].includes(text))) return text;
  throw invalid(`"${text}" is ${kind === "number" ? "not a number" : "neither true nor false"}`);
}

/** Whether the form can show a rule and save it unchanged. */
export const hasForm = ({ condition, variant }) =>
  Boolean(condition?.valuesJson && variant) &&
  condition.valuesJson.every(
    (json) =>
      kindOf(json) === kindOf(condition.valuesJson[0]) &&
      linesOf(valueText(json)).join() === valueText(json) &&
      json !== '""',
  );

/** Adds a rule, or replaces `rule` at `position`, which counts from 1. */
export function ruleDialog(target, rule, position) {
  const { flag } = target;
  const { property = "", valuesJson = [] } = rule?.condition ?? {};
  const operator = select(OPERATORS, rule ? operatorOf(rule.condition) : "equals", {
    id: "rule-operator",
    onchange: adapt,
  });
  const kind = select(KINDS, kindOf(valuesJson[0] ?? '""'), { id: "rule-kind" });
  const values = h("textarea", {
    id: "rule-values",
    required: true,
    spellcheck: "false",
    value: valuesJson.map(valueText).join("\n"),
  });
  const isTyped = () => ["equals", "one_of"].includes(operator.value);

  function adapt() {
    const isList = operator.value === "one_of";
    kind.closest(".field").hidden = !isTyped();
    values.rows = isList ? 4 : 1;
    values.labels[0].textContent = isList ? "Values (one per line)" : "Value";
  }

  function fields(typed) {
    const [name, comparison] = typed.operator.split(" ");
    const lines = linesOf(typed.values);
    if (name !== "one_of" && lines.length !== 1)
      throw invalid("this comparison accepts only one value", 'Choose "is one of" to match multiple values.');
    const json = lines.map((line) => jsonOf(isTyped() ? typed.kind : "text", line));
    const condition = { property: typed.property.trim(), operator: name, comparison, valuesJson: json };
    return { condition, variant: typed.variant, position, replaces: position };
  }

  editDialog(target, "add-rule", {
    title: rule ? `Edit rule ${position}` : "Add a rule",
    label: "Save",
    inputs: [
      {
        name: "property",
        label: "Property",
        control: textInput({
          id: "rule-property",
          value: property,
          placeholder: "email",
          required: true,
          autofocus: true,
        }),
        hint: "Enter the property name exactly as the application sends it. Use targetingKey for the user ID.",
      },
      { name: "operator", label: "Comparison", control: operator },
      { name: "values", label: "Value", control: values },
      { name: "kind", label: "Value type", control: kind },
      variantInput(flag, rule?.variant ?? flag.onVariant, "Variant to serve"),
    ],
    check: (typed) =>
      typed.operator === "one_of" &&
      typed.values.includes(",") && [
        "A value contains a comma. Nothing was saved.",
        "Enter one value per line.",
      ],
    fields,
  });
  adapt();
}
