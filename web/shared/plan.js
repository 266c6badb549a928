// A change of many keys: the node makes a plan, the user reads it, and the node executes exactly that plan.

import { get, post, query } from "./api.js";
import { changeDifference } from "./diff.js";
import { h } from "./dom.js";
import { ago, many, visible, whole } from "./format.js";
import { keyFields } from "./key-bytes.js";
import { messageInput } from "./key-edit.js";
import { invalid } from "./key-store.js";
import {
  badge,
  button,
  checkbox,
  confirm,
  dialog,
  dialogActions,
  field,
  loading,
  problem,
  toast,
} from "./parts.js";

/** Changes that are listed, and how many of them may be there for all to begin open. */
const LISTED_MAX = 200;
const OPEN_MAX = 6;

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

/** The text of a short value in a plan or a history; undefined for any other. */
const brief = (shown) => (/^.{1,40}$/.test(shown?.text ?? "") ? visible(shown.text) : undefined);

/** Says who has changed the keys of an undo since its revision. */
async function laterChange({ undoRevision, key, prefix }, plan) {
  const scope = key === undefined ? { prefix } : keyFields(key);
  const { changes = [] } = await get(query("/v1/history", { ...scope, binaryKeys: true }));
  const planned = (change) => plan.changes?.find((one) => one.key === change.key);
  const last = changes.find((change) => BigInt(change.revision) > BigInt(undoRevision) && planned(change));
  if (last === undefined)
    return "Some of these keys have changed since this revision. Undoing the revision also reverts those later changes.";
  const values = [last.before, last.after, planned(last).after].map(brief);
  return [
    h("strong", {}, `${visible(last.key)} was ${last.after ? "changed again" : "deleted"}`),
    ` ${ago(last.timeMs)}${last.user ? ` by ${visible(last.user)}` : ""}`,
    values[0] && values[1] && `, from ${values[0]} to ${values[1]}`,
    `. Undoing revision ${undoRevision} `,
    values[2]
      ? `sets the key to ${values[2]} and also reverts the later changes.`
      : "also reverts the later changes.",
  ];
}

export const undo = (request, done) =>
  planDialog({ title: `Undo revision ${request.undoRevision}?`, label: "Undo", request, done });

/** The newest recorded change of `{key}` or `{prefix}`; undefined without one. */
export async function lastChange({ key, prefix }) {
  const scope = { prefix, ...keyFields(key), binaryKeys: true, pageSize: 1, keysOnly: true };
  return (await get(query("/v1/history", scope))).changes?.[0];
}

/** The choice that becomes `ignoreSecrets` of a plan. */
export function secretsChoice(isChecked = true, onchange = undefined) {
  const choice = checkbox("Leave existing secrets unchanged", isChecked, onchange);
  choice.box.id = "ignore-secrets";
  return choice;
}

/** Sends an ApplyRequest. */
const applyKeys = (request) =>
  post("/v1/apply", { ...request, ...keyFields(request.key), binaryKeys: true, details: true });

/**
 * `send` takes `request` with the fields that all plans have, and returns the plan. With `typed`, the user has to type
 * that name first. `prepare` changes settings of the prefix after the user has agreed.
 */
export function planDialog(options) {
  const { title, label, note, notice, typed, done, prepare } = options;
  // Clearing the choice to leave secrets unchanged allows their change. Other plans ask for consent.
  const request = { ...options.request, changeSecrets: options.request.ignoreSecrets === false };
  const { send = applyKeys, skips = "previous value unavailable" } = options;
  const ask = (plan, force, warning) => {
    const counts = ["created", "updated", "deleted"]
      .map((cause) => [Number(plan[`${cause}Count`] ?? 0), cause])
      .filter(([count]) => count > 0);
    const names = (plan.skippedKeys ?? []).slice(0, OPEN_MAX).map(visible).join(", ");
    const skipped = `The plan skips ${many(plan.skippedCount, "key")} (leased, paused, or ${skips}): ${names}`;
    const kept =
      plan.keptSecrets && `These secrets are left unchanged: ${plan.keptSecrets.map(visible).join(", ")}`;
    if (counts.length === 0) {
      const warned = plan.warning && `Warning: ${visible(plan.warning)}`;
      return toast(
        ["Nothing to change", plan.skippedCount && skipped, kept, warned].filter(Boolean).join(". "),
      );
    }
    const message = messageInput();
    message.control.removeAttribute("autofocus");
    const total = counts.reduce((sum, [count]) => sum + count, 0);
    const isRecorded = Number(plan.unrecordedCount ?? 0) < total;
    const hasSecrets = plan.keptSecrets || plan.changes?.some(({ secret, before }) => secret && before);
    const secrets = secretsChoice(request.ignoreSecrets, () => {
      asking.close();
      planDialog({ ...options, request: { ...request, ignoreSecrets: secrets.box.checked } });
    });
    const consent = checkbox("Also write or delete the secrets in this plan", false);
    consent.box.id = "change-secrets";
    consent.box.required = true;
    const asking = confirm({
      title,
      label,
      typed,
      kind: "wide",
      danger: Boolean(typed),
      text: [
        warning && h("p", { class: "banner warn", id: "plan-later" }, warning),
        notice && h("p", { class: "banner note" }, notice),
        h(
          "p",
          {},
          h(
            "strong",
            { id: "plan-counts" },
            counts.map(([count, cause]) => `${many(count, "key")} to ${cause.slice(0, -1)}`).join(", "),
          ),
          `. All changes are applied atomically. ${note ?? ""}`,
        ),
        plan.unrecordedCount &&
          h(
            "p",
            { class: "banner warn" },
            `You cannot undo ${isRecorded ? `${whole(plan.unrecordedCount)} of these changes` : "this operation"} because the history will not retain the previous values.`,
          ),
        plan.warning && h("p", { class: "banner warn" }, `Warning: ${visible(plan.warning)}.`),
        plan.skippedCount && h("p", { class: "banner warn" }, skipped),
        kept && h("p", { class: "banner note break", id: "plan-kept" }, kept),
        hasSecrets && request.ignoreSecrets !== undefined && h("p", {}, secrets.node),
        plan.refusal && h("p", { class: "banner warn" }, consent.node),
        h("div", { class: "changes-box", id: "plan-changes" }, changeList(plan.changes ?? [])),
        isRecorded && field(message.label, message.control),
      ],
      async act() {
        let expectedPlan = plan.planId;
        if (prepare) {
          // Other settings of the prefix make a plan stale. So it is checked before them, and made again after.
          await send({ ...request, force, expectedPlan, validateOnly: true, keysOnly: true });
          await prepare();
          expectedPlan = (await send({ ...request, force, validateOnly: true, keysOnly: true })).planId;
        }
        // `prepare` turns keys of this plan into secrets.
        const changeSecrets = request.changeSecrets || consent.box.checked || Boolean(prepare);
        const text = message.control.value;
        return send({ ...request, force, changeSecrets, expectedPlan, message: text, keysOnly: true });
      },
      done({ revision, prefix }) {
        const takeBack = () => undo({ undoRevision: revision, prefix }, done);
        toast(`${many(total, "key")} changed`, isRecorded && takeBack);
        done();
      },
    });
  };
  dialog(title, ({ show, close, state }) => {
    async function makePlan(force, hasLaterChanges) {
      show(loading("Preparing the plan"));
      try {
        const plan = await send({ ...request, force, validateOnly: true });
        if (plan.refusal && request.ignoreSecrets) throw invalid(plan.refusal);
        const warning = hasLaterChanges && (await laterChange(request, plan));
        // After the focus has returned, so that the next dialog returns it to the same place.
        state.closed = () => setTimeout(() => ask(plan, force, warning));
        close();
      } catch (refusal) {
        // An undo of an older change is an ordinary question.
        if (!force && request.undoRevision && refusal.code === "SRV-108") return makePlan(true, true);
        const maySkip = !force && request.entries === undefined && refusal.code === "SRV-109";
        show(
          problem(refusal),
          dialogActions(
            button("Close", close),
            maySkip &&
              button(
                "Skip keys whose previous value is unavailable",
                () => makePlan(true, Boolean(request.undoRevision)),
                {
                  id: "plan-force",
                },
              ),
          ),
        );
      }
    }
    void makePlan(request.force, false);
  });
}
