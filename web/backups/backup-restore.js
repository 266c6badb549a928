// The restore of a backup: first what it would do, then, with its name typed, the restore itself.

import { path, post } from "../shared/api.js";
import { h } from "../shared/dom.js";
import { ago, many, moment, visible, whole } from "../shared/format.js";
import {
  button,
  checkbox,
  confirm,
  dialog,
  dialogActions,
  elapsed,
  facts,
  problem,
  toast,
} from "../shared/parts.js";
import { may } from "../shared/session.js";

const KINDS = { user: "user", role: "role", token: "API token", prefix: "prefix" };

/** The codes with which the server can refuse a backup's prefix settings: permissions, limits and invalid settings. */
const PREFIX_REFUSALS = ["SRV-017", "SRV-013", "SRV-030"];

/** One line for each kind of change to users, roles, API tokens and prefixes. */
const changeFacts = (changes) =>
  changes.map(({ kind, action, count, names = [] }) => [
    `${KINDS[kind] ?? kind} ${action}`.replace(/^./, (letter) => letter.toUpperCase()),
    `${names.map(visible).join(", ")}${Number(count) > names.length ? `, and ${whole(count - names.length)} more` : ""}`,
  ]);

function ask(name, scope, plan) {
  const option = (field, label) => {
    const { box, node } = checkbox(label, Boolean(scope[field]), () => {
      asking.close();
      restoreBackup(name, { ...scope, [field]: box.checked });
    });
    box.id = `restore-${field}`;
    return h("p", {}, node);
  };
  const taken = `${moment(plan.createdAtMs)}, ${ago(plan.createdAtMs)}`;
  const asking = confirm({
    title: `Restore ${visible(name)}`,
    text: [
      h(
        "p",
        { class: "banner bad" },
        "Restoring atomically replaces all keys in the cluster. Any writes made since the backup will be lost.",
      ),
      [...(plan.warnings ?? []), ...(plan.prefixes?.warnings ?? [])].map((warning) =>
        h("p", { class: "banner warn restore-warning" }, visible(warning)),
      ),
      facts([
        ["Created", h("span", { id: "restore-taken" }, plan.createdAtMs ? taken : "unknown")],
        ["Keys to restore", h("span", { id: "restore-count" }, whole(plan.entryCount))],
        ["Keys to delete", h("span", { id: "restore-deleted" }, whole(plan.deletedKeyCount))],
        plan.leasedKeyCount && ["Locks", `${many(plan.leasedKeyCount, "leased key")} will be deleted`],
        scope.withUsers && [
          "Credentials",
          h(
            "span",
            { id: "restore-credentials" },
            plan.withCredentials ? "Restored from the backup" : "Unchanged; added users will have none",
          ),
        ],
        ...changeFacts([...(plan.accessChanges ?? []), ...(plan.prefixes?.changes ?? [])]),
      ]),
      may("admin") &&
        plan.prefixes?.inBackup &&
        !scope.withUsers &&
        !scope.keysOnly &&
        option("withPrefixes", "Also replace the present history limits, flag sets and quotas"),
      may("admin") &&
        plan.access &&
        !scope.keysOnly &&
        !scope.withCredentials &&
        option("withUsers", "Also replace users and roles (your own password will not change)"),
      scope.withUsers &&
        (scope.withCredentials || !plan.withCredentials) &&
        option("withCredentials", "Also restore passwords, API tokens and trust rules, even revoked ones"),
    ],
    label: "Replace all keys",
    typed: name,
    act: () => post(path`/v1/backups/${name}/restore`, scope),
    done: (answer) => toast(`Restored: ${many(answer.entryCount, "entry")}`),
  });
}

/** `scope` may have `keysOnly`, `withPrefixes`, `withUsers` and `withCredentials`. */
export function restoreBackup(name, scope = {}) {
  dialog(`Restore ${visible(name)}`, async ({ show, close, state }) => {
    show(elapsed("Checking what would be restored"));
    try {
      const plan = await post(path`/v1/backups/${name}/restore`, {
        ...scope,
        validateOnly: true,
        details: true,
      });
      // After the focus has returned, so that the next dialog returns it to the same place.
      state.closed = () => setTimeout(() => ask(name, scope, plan));
      close();
    } catch (refusal) {
      const restoreKeys = () => {
        state.closed = () => setTimeout(() => restoreBackup(name, { keysOnly: true }));
        close();
      };
      const concernsPrefixes = PREFIX_REFUSALS.includes(refusal.code) && !scope.keysOnly;
      show(
        problem(refusal),
        dialogActions(
          button("Close", close),
          concernsPrefixes && button("Restore only the keys", restoreKeys, { id: "restore-keys-only" }),
        ),
      );
    }
  });
}
