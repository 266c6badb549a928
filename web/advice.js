// What errors mean and what to do, by their stable code. docs/reference/error-codes.md lists all codes; these are the ones that the console can receive.

/** For codes whose message says too little, or too much. Other errors begin with their message. */
const SENTENCES = {
  "SRV-005": "The node is not ready.",
  "SRV-007": "You are not logged in.",
  "SRV-008": "The name or the password is wrong.",
  "SRV-012": "You have sent too many requests.",
  "SRV-017": "You lack the permission for this.",
  "SRV-019": "A user of this name exists.",
  "SRV-020": "There is no such user.",
  "SRV-021": "A role of this name exists.",
  "SRV-022": "There is no such role.",
  "SRV-024": "The cluster must keep one administrator.",
  "SRV-032": "The password is too weak.",
  "SRV-033": "The cluster accepts no changes now.",
  "SRV-036": "No majority of the nodes has answered.",
  "SRV-037": "This node is not the leader.",
  "SRV-108": "Some of these keys have changed in the meantime.",
};

/** Beginnings of messages that only repeat the code, or the operator of a rule. */
const PREFIXES =
  /^(?:(?:engine failure|invalid arguments|request exceeds configured quotas|restore point is unavailable|history is unavailable|sem_ver): )+/;

/** What has happened, as one sentence. */
export function sentence({ code, title, detail }) {
  if (title === "Changed Meanwhile") return "Another client has changed this in the meantime.";
  const [, needed] = /this needs (.*)/.exec(detail ?? "") ?? [];
  if (code === "SRV-017" && needed) return `You lack the permission ${needed}.`;
  const text = SENTENCES[code] ?? (detail || title).replace(PREFIXES, "");
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.?!]$/.test(text) ? "" : "."}`;
}

const BY_CODE = {
  "ENG-012": "Nothing was changed. Check the folder and the time.",
  "ENG-002": "Check the disk of the node: it may be full or failing. Nothing was changed.",
  "ENG-004": "The document is not a backup of Vaylix, or it was altered. Nothing was changed.",
  "SRV-004":
    "Check the disk and the log of the node. If the audit log cannot be written, administration is blocked until it can.",
  "SRV-005":
    "The node is starting or stopping, or has no leader. Try again in a moment, or use another node.",
  "SRV-007":
    "Log in again. A session ends when its node restarts, when it is idle for too long, and when the password changes.",
  "SRV-008":
    "Check the name and the password. Repeated failures lock the user out from this address for some time.",
  "SRV-012": "Wait a moment, then try again.",
  "SRV-013":
    "Nothing was changed. Make the change smaller. An administrator can raise a quota and most limits.",
  "SRV-016": "The node does not support this with its settings: users and roles need authentication.",
  "SRV-017": "Ask an administrator for a role with the permission, or log in as another user.",
  "SRV-019": "Choose another name, or change the existing user.",
  "SRV-020": "The list may be out of date: load it again.",
  "SRV-021": "Choose another name, or change the existing role.",
  "SRV-022": "The list may be out of date: load it again.",
  "SRV-023": "The role admin cannot be changed. Grant other roles instead.",
  "SRV-024": "Make another user an administrator first.",
  "SRV-027": "Use a plain name below the backup directory, like daily.json.",
  "SRV-028":
    "The audit log was modified: do not trust it, find out who had write access, and follow docs/access.md.",
  "SRV-029": "Do not restore this file. Take another backup, or upload an intact copy.",
  "SRV-030": "Nothing was changed. Correct the input, and try again.",
  "SRV-031": "Wait until the lockout expires. Further attempts do not prolong it.",
  "SRV-032": "Use at least 12 characters with a letter and a digit.",
  "SRV-033": "Maintenance mode is on: turn it off or try later.",
  "SRV-035": "Outcome unknown: check before retrying.",
  "SRV-036": "Outcome unknown: no majority confirmed the change. Check before retrying.",
  "SRV-037":
    "Nothing was changed. Only the leader can do this: make this node the leader, or use the console of the leader.",
  "SRV-108": "Nothing was changed. Look at the history of these keys, then decide again.",
  "SRV-109": "Nothing was changed. Choose a later time.",
  "SRV-110": "Nothing was written. Correct the flag, so that applications can evaluate it.",
  "TRN-006": "The value is too large for the console. Read it with vaylix-client.",
  "TRN-013":
    "Check that the node is running and reachable. The outcome of a change is unknown: check before retrying.",
  "TRN-016": "The request was not executed. Try again when the node is less busy.",
};

/** The same for requests that change nothing. */
const READING = {
  "SRV-036":
    "No majority confirms that the data of this node is current. Reads work again when there is a leader.",
  "TRN-013": "Check that the node is running and reachable, then try again.",
};

const BY_RETRY = {
  backoff: "Nothing was changed. Try again later.",
  at_leader: "Nothing was changed. Only the leader can do this.",
  outcome_unknown: "Outcome unknown: check before retrying.",
  never: "Retrying does not help: change the request, or the settings of the node.",
};

/** The advice for an error. */
export function advice({ code, retry, reads }) {
  return (reads ? READING[code] : undefined) ?? BY_CODE[code] ?? BY_RETRY[retry] ?? BY_RETRY.never;
}
