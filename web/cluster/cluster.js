// Members and leadership. Each change shows its plan first, then its progress and its outcome.

import { path, post, put, query, remove } from "../shared/api.js";
import { fill, h, setText } from "../shared/dom.js";
import { many, relative, visible, whole } from "../shared/format.js";
import { live, subscribe } from "../shared/live.js";
import { lagText, leaderOf, memberRole, memberRows, memberState, tolerance } from "../shared/health.js";
import { menu } from "../shared/menu.js";
import {
  badge,
  button,
  busy,
  card,
  confirm,
  dialog,
  dialogActions,
  elapsed,
  empty,
  facts,
  field,
  forbidden,
  loading,
  pageHead,
  problem,
  table,
  toast,
} from "../shared/parts.js";
import { may, nodeLabel, session } from "../shared/session.js";

/** The effect of a change on the quorum. */
function planTable(plan) {
  const rows = [
    ["Voters", "voterCount"],
    ["Quorum", "quorumSize"],
    ["Failure tolerance", "failureTolerance"],
  ];
  const stages = [
    ["Before", plan.before],
    ["During", plan.during],
    ["After", plan.after],
  ];
  return h(
    "div",
    { class: "plan", id: "plan" },
    h(
      "table",
      { class: "table compact" },
      h("caption", { class: "visually-hidden" }, "Effect of the change on the quorum"),
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          h("td", {}),
          stages.map(([name]) => h("th", { scope: "col", class: "number" }, name)),
        ),
      ),
      h(
        "tbody",
        {},
        rows.map(([name, fieldName]) =>
          h(
            "tr",
            {},
            h("th", { scope: "row" }, name),
            stages.map(([, view]) => h("td", { class: "number" }, whole(view?.[fieldName]))),
          ),
        ),
      ),
    ),
    (plan.warnings ?? []).map((warning) => h("p", { class: "banner warn" }, visible(warning))),
  );
}

/** The progress of a member that is being added, from the status stream. */
function following(name) {
  const line = h("p", { class: "muted", role: "status" });
  const draw = () => {
    const member = (live.status?.members ?? []).find((one) => one.name === name);
    if (member === undefined) setText(line, "The node is not a member yet.");
    else if (member.voter) setText(line, "The node is now a voter.");
    else
      setText(
        line,
        member.lagEntries === undefined
          ? "The node is catching up."
          : `The node is catching up: ${many(member.lagEntries, "entry")} behind.`,
      );
  };
  const unsubscribe = subscribe(draw);
  draw();
  return { line, unsubscribe };
}

/** Executes a planned change in an open dialog: progress, then the outcome. */
async function carryOut({ show, state, close }, { under, act, follow, done }) {
  const progress = follow ? following(follow) : null;
  state.hold = true;
  show(elapsed(under), progress?.line);
  try {
    const answer = await act();
    state.hold = false;
    show(
      h("p", { class: "outcome good", role: "status", id: "outcome" }, done(answer)),
      answer.plan && planTable(answer.plan),
      dialogActions(button("Close", close, { kind: "primary", autofocus: true })),
    );
  } catch (refusal) {
    state.hold = false;
    show(problem(refusal), dialogActions(button("Close", close)));
  } finally {
    progress?.unsubscribe();
  }
}

function addMember() {
  dialog("Add a member", (box) => {
    const name = h("input", {
      type: "text",
      id: "member-name",
      required: true,
      autocomplete: "off",
      spellcheck: "false",
      autofocus: true,
    });
    const address = h("input", {
      type: "text",
      id: "member-address",
      required: true,
      autocomplete: "off",
      spellcheck: "false",
      placeholder: "host:9173",
    });
    const trouble = h("div", {});
    const plan = h("button", { type: "submit", class: "button primary", id: "member-plan" }, "Review plan");
    const first = () =>
      box.show(
        h(
          "form",
          { onsubmit: submit },
          h(
            "p",
            {},
            "The new node must already be running as a follower, configured with this cluster's secret and peer list.",
          ),
          field("Name", name, "Node name (--node-id)"),
          field("Address", address, "The data plane address that other nodes use to reach the new node"),
          trouble,
          dialogActions(button("Cancel", box.close), plan),
        ),
      );
    const submit = (event) => {
      event.preventDefault();
      void busy(plan, async () => {
        fill(trouble);
        const wanted = { name: name.value.trim(), address: address.value.trim() };
        try {
          const answer = await post("/v1/cluster/members", { ...wanted, validateOnly: true });
          box.show(
            h(
              "p",
              {},
              h("strong", {}, visible(wanted.name)),
              ` at ${visible(wanted.address)} will become a voter once it has caught up.`,
            ),
            planTable(answer.plan ?? {}),
            dialogActions(
              button("Back", first, { kind: (answer.plan?.warnings ?? []).length > 0 ? "primary" : "" }),
              button(
                (answer.plan?.warnings ?? []).length > 0 ? "Add anyway" : "Add member",
                () =>
                  carryOut(box, {
                    under: `Adding ${visible(wanted.name)}`,
                    act: () =>
                      post("/v1/cluster/members", {
                        ...wanted,
                        expectedConfigVersion: answer.plan?.configVersion,
                      }),
                    follow: wanted.name,
                    done: () => `${visible(wanted.name)} is now a member.`,
                  }),
                { kind: (answer.plan?.warnings ?? []).length > 0 ? "" : "primary", id: "member-add" },
              ),
            ),
          );
        } catch (refusal) {
          fill(trouble, problem(refusal));
        }
      });
    };
    first();
  });
}

/** A change that needs no input: `plan` requests the plan, `explain` describes it, `act` executes it. */
function planned({ title, plan, explain, label, danger, under, act, done }) {
  dialog(title, (box) => {
    box.show(loading("Loading the plan"));
    const ask = async () => {
      try {
        const answer = await plan();
        box.show(
          explain(answer),
          answer.plan && planTable(answer.plan),
          dialogActions(
            button("Cancel", box.close),
            button(label, () => carryOut(box, { under, act: () => act(answer), done }), {
              kind: danger ? "danger" : "primary",
              id: "plan-go",
            }),
          ),
        );
      } catch (refusal) {
        box.show(problem(refusal), dialogActions(button("Close", box.close)));
      }
    };
    void ask();
  });
}

function removeMember(member) {
  const name = nodeLabel(member.name);
  planned({
    title: `Remove ${name}?`,
    plan: () => remove(query(path`/v1/cluster/members/${member.name}`, { validateOnly: "true" })),
    explain: () =>
      h(
        "p",
        {},
        `${name} will be removed from the cluster and will stop serving clients. `,
        member.leader ? "The node is currently the leader and will step down first. " : "",
        "The node's data will remain on disk.",
      ),
    label: `Remove ${name}`,
    danger: true,
    under: `Removing ${name}`,
    act: (answer) =>
      remove(
        query(path`/v1/cluster/members/${member.name}`, {
          expectedConfigVersion: answer.plan?.configVersion,
        }),
      ),
    done: () => `${name} is no longer a member.`,
  });
}

function transfer(member) {
  const to = member?.name ?? "";
  planned({
    title: member ? `Make ${visible(to)} the leader?` : "Make another node the leader?",
    plan: () => post("/v1/cluster/leader", { to, validateOnly: true }),
    explain: (answer) =>
      h(
        "p",
        {},
        h("strong", {}, visible(answer.leader || to) || "The most up-to-date voter"),
        " will become the leader. Writes pause for about ten milliseconds.",
      ),
    label: "Make leader",
    under: "Transferring leadership",
    act: () => post("/v1/cluster/leader", { to, expectedConfigVersion: live.status?.configVersion }),
    done: (answer) => `${visible(answer.leader || to)} is now the leader.`,
  });
}

function drain(draining) {
  const act = () => put("/v1/drain", { draining });
  const done = () => toast(draining ? "The node is drained" : "The node is no longer drained");
  const name = nodeLabel(session.nodeName);
  confirm({
    title: draining ? `Drain ${name}?` : `Stop draining ${name}?`,
    text: draining
      ? h(
          "ul",
          {},
          h(
            "li",
            {},
            "The node will fail its readiness probes, so load balancers will stop sending it new clients.",
          ),
          h(
            "li",
            {},
            "If the node is the leader, it will step down. A drained node does not become the leader.",
          ),
          h("li", {}, "Existing connections stay open, and the node continues to replicate and vote."),
          h("li", {}, "The node remains drained until you select Stop draining or restart it."),
        )
      : h("p", {}, "The node will pass its readiness probes again and can be elected leader."),
    label: draining ? "Drain" : "Stop draining",
    danger: draining,
    act,
    done,
  });
}

function maintenance(enabled) {
  confirm({
    title: enabled ? "Turn maintenance mode on?" : "Turn maintenance mode off?",
    text: h(
      "p",
      {},
      enabled
        ? "All nodes will reject writes (SRV-033) until maintenance mode is turned off. Reads, backups and cluster administration remain available. Maintenance mode persists across restarts."
        : "All nodes will accept writes again.",
    ),
    label: enabled ? "Turn on" : "Turn off",
    danger: enabled,
    act: () => put("/v1/maintenance", { enabled }),
    done: () => toast(`Maintenance mode is ${enabled ? "on" : "off"}`),
  });
}

function snapshot() {
  dialog("Snapshot", (box) =>
    box.show(
      h(
        "p",
        {},
        "The leader writes its state to disk in the background, so that it has fewer log entries to replay after a restart.",
      ),
      dialogActions(
        button("Cancel", box.close),
        button(
          "Take snapshot",
          () =>
            carryOut(box, {
              under: "Taking a snapshot",
              act: () => post("/v1/snapshots"),
              done: () => "The snapshot was written to disk.",
            }),
          { kind: "primary", id: "snapshot-go", autofocus: true },
        ),
      ),
    ),
  );
}

const actions = (...buttons) => may("admin") && h("div", { class: "actions left" }, buttons);

/** What can be done with a member in its present state. */
function memberActions(nodeId) {
  const member = memberRows(live.status).find((one) => one.nodeId === nodeId);
  const canLead = member.voter && !member.leader && memberState(member, live.status)[1] === "good";
  return [canLead && ["Make leader", () => transfer(member)], ["Remove", () => removeMember(member)]];
}

export function cluster(root) {
  const body = h("div", { class: "stack" });
  const add = button("Add a member", addMember, { kind: "primary", id: "member-new" });
  fill(root, pageHead("Members", add), body);
  const members = table({
    caption: "Cluster members",
    key: (member) => member.nodeId,
    columns: [
      {
        title: "Member",
        cell: (member) => [
          h("strong", {}, nodeLabel(member.name)),
          member.own && h("span", { class: "muted" }, " this node"),
        ],
        text: (member) => `${member.name} ${member.own}`,
      },
      {
        title: "Role",
        cell: (member) => badge(...memberRole(member, live.status)),
        text: (member) => memberRole(member, live.status).join(),
      },
      {
        title: "State",
        cell: (member) =>
          h(
            "span",
            { class: `state ${memberState(member, live.status)[1]}` },
            memberState(member, live.status)[0],
          ),
        text: (member) => memberState(member, live.status).join(),
      },
      { title: "Lag", kind: "number", cell: (member) => lagText(member, live.status) },
      { title: "Address", kind: "mono", cell: (member) => visible(member.address) },
      {
        title: "Actions",
        kind: "actions",
        // The only member cannot be removed.
        cell: (member) =>
          may("admin") &&
          live.status.clustered &&
          menu(`Actions for ${nodeLabel(member.name)}`, () => memberActions(member.nodeId)),
        text: (member) => `${live.status.clustered} ${member.name}`,
      },
    ],
  });
  const node = h("div", {});
  const whole_ = h("div", {});
  const content = [
    h("div", { class: "card flush" }, members.node),
    h("div", { class: "columns" }, card("Cluster", whole_), card("This node", node)),
  ];
  let showing = "";
  let drawn = "";
  function show(what, ...nodes) {
    if (showing === what) return;
    showing = what;
    fill(body, nodes);
  }
  function draw() {
    add.hidden = !may("admin") || !live.status?.clustered;
    if (live.state === "forbidden")
      return show("forbidden", forbidden(live.refusal, "the inspect permission on *", "the cluster"));
    const { status } = live;
    if (status === null) {
      return live.state === "away"
        ? show("away", empty("The node is not responding", "The page retries automatically."))
        : show("loading", loading("Waiting for the node"));
    }
    show("content", content);
    members.set(memberRows(status));
    const signature = JSON.stringify([
      status.maintenanceMode,
      status.draining,
      leaderOf(status),
      status.role,
      status.clustered,
      status.failureTolerance,
      status.snapshot?.takenAtMs,
      status.configVersion,
      status.featureLevel,
      Math.floor(Date.now() / 10_000),
    ]);
    if (signature === drawn) return;
    // Not while the user points at a control or has it focused.
    if (
      drawn !== "" &&
      (node.contains(document.activeElement) || whole_.contains(document.activeElement)) &&
      JSON.parse(drawn).slice(0, -1).join() === JSON.parse(signature).slice(0, -1).join()
    )
      return;
    drawn = signature;
    fill(
      whole_,
      facts([
        ["Leader", leaderOf(status) ? nodeLabel(leaderOf(status).name) : badge("none", "bad")],
        ["Failure tolerance", `${tolerance(status)} of ${many(status.voterCount, "voter")}`],
        ["Membership", `version ${whole(status.configVersion)}`],
        [
          "Feature level",
          status.featureLevel < status.supportedFeatureLevel
            ? badge(`${whole(status.featureLevel)}: the upgrade is not finalized`, "warn")
            : whole(status.supportedFeatureLevel),
        ],
        ["Maintenance mode", status.maintenanceMode ? badge("on", "warn") : "off"],
      ]),
      actions(
        status.clustered && button("Transfer leadership", () => transfer(null), { id: "transfer" }),
        button("Take a snapshot", snapshot, { id: "snapshot" }),
        button(
          status.maintenanceMode ? "Turn maintenance mode off" : "Turn maintenance mode on",
          () => maintenance(!status.maintenanceMode),
          { id: "maintenance" },
        ),
      ),
    );
    fill(
      node,
      facts([
        ["Name", visible(session.nodeName)],
        [
          "Status",
          status.draining
            ? badge("drained", "warn")
            : status.ready
              ? "serving clients"
              : badge("not ready", "bad"),
        ],
        ["Last snapshot", relative(status.snapshot?.takenAtMs)],
      ]),
      actions(
        button(status.draining ? "Stop draining" : "Drain", () => drain(!status.draining), { id: "drain" }),
      ),
    );
  }
  const unsubscribe = subscribe(draw);
  draw();
  return { dispose: unsubscribe };
}
