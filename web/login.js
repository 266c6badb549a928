// Logging in.

import { get } from "./shared/api.js";
import { fill, h } from "./shared/dom.js";
import { visible } from "./shared/format.js";
import { brandMark, busy, button, field, problem } from "./shared/parts.js";
import { beginSingleSignOn, cluster, login, session } from "./shared/session.js";

/** The usual words for these codes are about passwords and nodes, so the message itself is shown. */
export const singleSignOnProblem = ({ code, title, message }) => ({
  code,
  title,
  detail: message,
  sentence: `Single sign-on failed: ${message.replace(/\.$/, "")}.`,
  advice: "Try again, or log in with a password. If the problem persists, contact an administrator.",
});

/** Adds the button for single sign-on, if the cluster has a provider. */
async function offerSingleSignOn(place, trouble) {
  const { issuer } = await get("/v1/login/options", { quiet: true, optional: true }).catch(() => ({}));
  if (!issuer) return;
  const begin = () =>
    busy(control, async () => {
      fill(trouble);
      await beginSingleSignOn().catch((error) => fill(trouble, problem(singleSignOnProblem(error))));
    });
  const control = button(`Log in with ${visible(issuer)}`, begin, { kind: "primary wide", id: "sso" });
  fill(place, control);
}

/** `failure` is why a single sign-on has just failed, if one has. */
export function loginPage(root, failure) {
  const user = h("input", {
    type: "text",
    name: "user",
    id: "login-user",
    autocomplete: "username",
    autocapitalize: "none",
    spellcheck: "false",
    required: true,
    value: session.ended === null ? "" : session.endedUser,
  });
  const password = h("input", {
    type: "password",
    name: "password",
    id: "login-password",
    autocomplete: "current-password",
    required: true,
  });
  const enter = h("button", { type: "submit", class: "button primary wide", id: "login-submit" }, "Log in");
  const trouble = h("div", {}, failure && problem(failure));
  const singleSignOn = h("div", {});
  void offerSingleSignOn(singleSignOn, trouble);
  document.title = `Log in · ${visible(cluster.name) || "Vaylix"}`;
  const submit = (event) => {
    event.preventDefault();
    void busy(enter, async () => {
      fill(trouble);
      try {
        await login(user.value, password.value);
      } catch (refusal) {
        fill(trouble, problem(refusal));
        password.select();
      }
    });
  };
  const insecure =
    location.protocol === "http:" && !["127.0.0.1", "localhost", "[::1]"].includes(location.hostname);
  fill(
    root,
    h(
      "main",
      { class: "login" },
      h(
        "form",
        { class: "card login-card", onsubmit: submit },
        h(
          "div",
          { class: "login-brand" },
          brandMark(32),
          h("h1", {}, "Vaylix"),
          cluster.name && h("span", { id: "cluster-name" }, visible(cluster.name)),
        ),
        h("p", { class: "muted" }, `Log in to the node at ${location.host}`),
        session.ended &&
          h(
            "p",
            { class: "banner note", role: "status" },
            h("span", { class: "code" }, session.ended.code),
            " Your session has ended. Log in to continue.",
          ),
        singleSignOn,
        insecure &&
          h(
            "p",
            { class: "banner warn" },
            "This connection does not use TLS, so your password will be sent unencrypted.",
          ),
        field("Username", user),
        field("Password", password),
        trouble,
        enter,
      ),
    ),
  );
  (user.value === "" ? user : password).focus();
}
