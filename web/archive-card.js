// The archive on the page of the backups: its window, lag and last drill, and the restore of a folder.

import { post } from "./api.js";
import { archiveState } from "./archive.js";
import { fill, h } from "./dom.js";
import { moment, span, visible, zone } from "./format.js";
import { unescapeKeys } from "./key-bytes.js";
import { asFolder, invalid } from "./key-store.js";
import { busy, button, checkbox, formDialog, redraw, textInput, tile, toast, toastProblem } from "./parts.js";
import { planDialog, secretsChoice } from "./plan.js";
import { may, mayAnywhere } from "./session.js";

/** The field takes whole seconds. */
const firstSecond = ({ fromMs }) => Math.ceil(fromMs / 1000) * 1000;
const rangeText = (range) => `${moment(firstSecond(range))} to ${moment(range.toMs)}`;

function restoreFolder({ restorable = [] }) {
  const prunes = checkbox("Delete keys created after the selected time", true);
  const secrets = secretsChoice();
  const time = h("input", { type: "datetime-local", step: "1", id: "archive-time", required: true });
  formDialog({
    title: "Restore a folder to a point in time",
    label: "Review plan",
    intro: [
      h(
        "p",
        {},
        "The cluster keeps running, and other folders are not affected. Nothing changes until you confirm the plan.",
      ),
      prunes.node,
      h("p", {}, secrets.node),
    ],
    inputs: [
      {
        name: "prefix",
        label: "Folder",
        control: textInput({
          id: "archive-prefix",
          class: "mono",
          placeholder: "config/shop/",
          required: true,
          autofocus: true,
        }),
      },
      {
        name: "time",
        label: "Time (in your browser's time zone)",
        control: time,
        hint: restorable.length > 0 && `The archive covers ${restorable.map(rangeText).join(", and ")}.`,
      },
    ],
    act(typed) {
      const timeMs = new Date(typed.time).getTime();
      if (!(timeMs > 0 && timeMs <= Date.now())) throw invalid("the time must be in the past");
      if (restorable.length > 0 && timeMs < firstSecond(restorable[0]))
        throw invalid(`the earliest restorable time is ${moment(firstSecond(restorable[0]))}`);
      return {
        prefix: asFolder(typed.prefix),
        timeMs: String(timeMs),
        prune: prunes.box.checked,
        ignoreSecrets: secrets.box.checked,
      };
    },
    done: (request) =>
      planDialog({
        title: `Restore ${visible(request.prefix)} to ${moment(request.timeMs)} ${zone(request.timeMs)}?`,
        label: "Restore",
        note: "Leased keys are not affected.",
        skips: "already expired",
        request,
        send: async (whole) => unescapeKeys((await post("/v1/archive/restore", whole)).plan),
        done() {},
      }),
  });
}

function windowTile({ restorable, state, lagMs }) {
  if (!restorable) return tile("tile-window", "Restore window", "None", "");
  const from = firstSecond(restorable[0]);
  const gaps = restorable.length > 1;
  // Without a lag, the archive has every write up to now.
  const to = state === "ARCHIVE_STATE_ARCHIVING" && !lagMs ? Date.now() : Number(restorable.at(-1).toMs);
  const length = span(to - from);
  return tile(
    "tile-window",
    "Restore window",
    length,
    `From ${moment(from)} ${zone(from)}${gaps ? ", with gaps" : ""}`,
    gaps ? "warn" : "",
  );
}

/** A section that follows the archive until `signal` ends it. */
export function archiveCard(signal) {
  const body = h("div", { class: "stack" });
  const startDrill = () =>
    post("/v1/archive/drills").then(() => toast("Restore drill started"), toastProblem);
  const drill = button("Run a restore drill", () => busy(drill, startDrill), { id: "archive-drill" });
  const restore = button("Restore a folder to a point in time", () => restoreFolder(archive.current()), {
    id: "archive-restore",
  });
  const actions = h(
    "div",
    { class: "actions", hidden: true },
    drill,
    may("restore") && mayAnywhere("write") && restore,
  );
  const node = h(
    "section",
    { class: "part", id: "archive", "aria-labelledby": "archive-title", hidden: true },
    h("div", { class: "bar" }, h("h2", { id: "archive-title" }, "Archive"), actions),
    body,
  );
  const archive = archiveState(signal, (isOff) => {
    const status = archive.current();
    node.hidden = status === null && !isOff;
    actions.hidden = status === null;
    if (status === null)
      return fill(
        body,
        h(
          "p",
          { class: "muted" },
          "Continuous archiving is not configured for this cluster. Set --archive to enable point-in-time recovery.",
        ),
      );
    redraw(
      body,
      archive.troubles().map((trouble) => h("p", { class: "banner warn" }, trouble)),
      status.lastDrill?.outcome === "DRILL_OUTCOME_SKIPPED" &&
        h(
          "p",
          { class: "banner warn" },
          `The last restore drill was skipped: ${visible(status.lastDrill.reason)}. Last successful drill: ${moment(status.drillPassedAtMs)}.`,
        ),
      h("dl", { class: "tiles" }, windowTile(status), archive.tiles("Age of the oldest unarchived write")),
      status.location &&
        h(
          "p",
          { class: "hint break" },
          `The leader encrypts every write and uploads it to ${visible(status.location)}`,
        ),
    );
  });
  return node;
}
