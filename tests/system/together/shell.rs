//! Writes steps as commands for bash, with the functions of `commands.sh`.

use crate::clients::{Answer, Credential};
use crate::rows::{Effect, Form, INLINE_BACKUP};
use crate::steps::{Step, prefix_end, token_variable};
use crate::streams::Kind;

/// The most characters of an answer that are shown.
const ANSWER_LEN_MAX: usize = 100;

/// The variables that `commands.sh` sets too.
pub(crate) fn large_values() -> [(String, String); 2] {
    [("pad".to_owned(), "0".repeat(3000)), ("bulk".to_owned(), "0".repeat(60_000))]
}

/// The line before the first step.
pub(crate) fn beginning(node_count: usize) -> String {
    format!(". tests/system/together/commands.sh {node_count}")
}

/// `text` is that of the step, with its variables still in it.
pub(crate) fn command(step: &Step, node: usize, credential: &Credential, text: &str) -> String {
    let user = credential.user;
    let secret =
        if credential.is_token() { format!("${}", token_variable(user)) } else { credential.secret.clone() };
    let who = format!("{} {user}:{secret}", node + 1);
    let request = |function: &str, word_count: usize| {
        format!("{function} {who} {}", Vec::from_iter(text.splitn(word_count, ' ').map(quoted)).join(" "))
    };
    let stream = |path: &str, body: String| format!("etcd {who} {path} {} &", quoted(&body));
    let line = match step.row.form {
        Form::Command => {
            let ending = if text.starts_with("txn; ") { " commit" } else { "" };
            format!("vtp {who} {}{ending}", Vec::from_iter(text.split("; ").map(quoted)).join(" "))
        }
        Form::Method => request("api", 3),
        Form::Call => request("etcd", 2),
        Form::Open(Kind::Watch) => format!("client {who} watch '{text}*' &"),
        Form::Open(Kind::HttpWatch) => format!("api {who} GET '/v1/watch?pattern={text}*' &"),
        Form::Open(Kind::Flags) => format!("flags {who} &"),
        Form::Open(Kind::EtcdWatch) => stream(
            "watch",
            format!(r#"{{"create_request":{{"key":<{text}>,"range_end":<{}>}}}}"#, prefix_end(text)),
        ),
        Form::Open(Kind::Renewals) => format!("renew {who} {} &", quoted(text)),
        Form::Open(Kind::Observe) => stream("election/observe", r#"{"name":<plain/lock>}"#.to_owned()),
        Form::Open(Kind::Lock) => stream("lock/lock", format!(r#"{{"name":<plain/lock>,"lease":"{text}"}}"#)),
        Form::Open(Kind::Campaign) => stream(
            "election/campaign",
            format!(r#"{{"name":<plain/lock>,"lease":"{text}","value":<{user}>}}"#),
        ),
        Form::Restart => format!("restart {} {text}", node + 1),
        Form::Rebuild => "rebuild".to_owned(),
    };
    match step.row.effect {
        _ if step.is_in_maintenance => format!("maintenance true; {line}; maintenance false"),
        Effect::GrantLease => format!("{}_lease=$({line})", step.user),
        Effect::GrantEtcdLease => format!("{}_etcd_lease=$({line} | jq -r .ID)", step.user),
        Effect::NewToken => format!("{}=$({line} | jq -r .token)", token_variable(step.user)),
        Effect::Backup(INLINE_BACKUP) => format!("{INLINE_BACKUP}=$({line})"),
        _ => line,
    }
}

/// What the step has answered. An object is mostly its header, and is left out.
pub(crate) fn comment(answer: &Answer) -> String {
    let content = answer.content.as_str().map_or_else(|| answer.content.to_string(), str::to_owned);
    let shown: String = content.chars().filter(|letter| *letter != '\n').take(ANSWER_LEN_MAX).collect();
    match answer.is_accepted() {
        true if answer.content.get("header").is_some() => String::new(),
        true => format!("  # {shown}"),
        false => format!("  # refused: {shown}"),
    }
}

/// One word for the shell, which expands only the `${name}` in it.
fn quoted(text: &str) -> String {
    if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-".contains(letter)) {
        return text.to_owned();
    }
    let mut parts = text.split("${");
    let mut word = format!("'{}'", parts.next().unwrap_or_default());
    for (name, rest) in parts.filter_map(|part| part.split_once('}')) {
        word.push_str(&format!("\"${{{name}}}\"'{rest}'"));
    }
    word.replace("''", "")
}

#[test]
fn the_shell_expands_only_variables() {
    assert_eq!(
        quoted("set flags/$evaluators 1 lease ${ann_lease}"),
        r#"'set flags/$evaluators 1 lease '"${ann_lease}""#
    );
}
