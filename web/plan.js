// A change of many keys: the node makes a plan, the user reads it, and the node executes exactly that plan.

import { post } from "./api.js";
import { changeDifference } from "./diff.js";
import { h } from "./dom.js";
import { many, visible, whole } from "./format.js";
import { keyFields } from "./key-bytes.js";
import { messageInput } from "./key-edit.js";
import { badge, button, confirm, dialog, dialogActions, field, loading, problem, toast } from "./parts.js";

/** Changes that are listed, and how many of them may be there for all to begin open. */
const LISTED_MAX = 200;
const OPEN_MAX = 6;
/** The refusals that `force` overrides. */
const FORCES = { "SRV-108": "Overwrite the later changes", "SRV-109": "Skip keys without old values" };

export const causeBadge = (cause) =>
  badge(cause.replace("-", " "), { created: "good", updated: "accent", deleted: "warn" }[cause]);

/** Changes, each of which opens to its difference. `name` gives the text of a key. */
export function changeList(changes, name = visible) {
  return changes
    .slice(0, LISTED_MAX)
    .map((change) => {
      const cause =
        change.cause ??
        (change.before === undefined ? "created" : change.after === undefined ? "deleted" : "updated");
      const node = h(
        "details",
        { class: "change", open: changes.length <= OPEN_MAX },
        h(
          "summary",
          {},
          h("span", { class: "mono break" }, name(change.key ?? "")),
          " ",
          change.escaped && [badge("Escaped"), " "],
          causeBadge(cause),
        ),
      );
      const complete = () => node.open && node.children.length === 1 && node.append(changeDifference(change));
      node.addEventListener("toggle", complete);
      complete();
      return node;
    })
    .concat(
      changes.length > LISTED_MAX &&
        h("p", { class: "hint" }, `Only the first ${LISTED_MAX} keys are listed.`),
    );
}

/** `request` is the source of `POST /v1/apply`. With `typed`, the user has to type that name first. */
export function planDialog({ title, request, label, note, typed, done }) {
  const source = { ...request, ...keyFields(request.key), binaryKeys: true };
  const ask = (plan, force) => {
    const counts = ["created", "updated", "deleted"]
      .map((cause) => [Number(plan[`${cause}Count`] ?? 0), cause])
      .filter(([count]) => count > 0);
    if (counts.length === 0)
      return toast(
        `Nothing to change${plan.skippedCount ? `: ${many(plan.skippedCount, "key")} with a lease or without old values` : ""}`,
      );
    const message = messageInput();
    message.control.removeAttribute("autofocus");
    const total = counts.reduce((sum, [count]) => sum + count, 0);
    confirm({
      title,
      label,
      typed,
      kind: "wide",
      danger: Boolean(typed || force),
      text: [
        h(
          "p",
          {},
          h(
            "strong",
            { id: "plan-counts" },
            counts.map(([count, cause]) => `${many(count, "key")} to ${cause.slice(0, -1)}`).join(", "),
          ),
          `, in one step. ${note ?? ""}`,
        ),
        force &&
          !request.force &&
          request.undoRevision &&
          h("p", { class: "banner warn" }, "This also takes back the later changes of these keys."),
        plan.unrecordedCount &&
          h(
            "p",
            { class: "banner warn" },
            `No history records ${whole(plan.unrecordedCount)} of these changes, so they cannot be undone.`,
          ),
        plan.warning && h("p", { class: "banner warn" }, `Warning: ${visible(plan.warning)}.`),
        plan.skippedCount &&
          h(
            "p",
            { class: "banner warn" },
            `Left as they are, because they have a lease or no history has their old values: ${many(plan.skippedCount, "key")}. ${(plan.skippedKeys ?? []).slice(0, OPEN_MAX).map(visible).join(", ")}`,
          ),
        h("div", { class: "changes-box", id: "plan-changes" }, changeList(plan.changes ?? [])),
        Number(plan.unrecordedCount ?? 0) < total && field(message.label, message.control),
      ],
      act: () =>
        post("/v1/apply", {
          ...source,
          force,
          expectedPlan: plan.planId,
          message: message.control.value,
          keysOnly: true,
        }),
      done() {
        toast(`${many(total, "key")} changed`);
        done();
      },
    });
  };
  dialog(title, ({ show, close, state }) => {
    async function makePlan(force) {
      show(loading("Making the plan"));
      try {
        const plan = await post("/v1/apply", { ...source, force, validateOnly: true });
        // After the focus has returned, so that the next dialog returns it to the same place.
        state.closed = () => setTimeout(() => ask(plan, force));
        close();
      } catch (refusal) {
        const override = !force && request.entries === undefined && FORCES[refusal.code];
        show(
          problem(refusal),
          dialogActions(
            button("Close", close),
            override && button(override, () => makePlan(true), { id: "plan-force" }),
          ),
        );
      }
    }
    void makePlan(request.force);
  });
}
