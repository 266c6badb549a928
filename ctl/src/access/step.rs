//! One request of a plan.

use std::fmt;

use serde::Serialize;

use super::export::{duration, size, split_usual};
use super::model::{Link, Object, Settings};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "action", rename_all = "camelCase")]
pub(crate) enum Step {
    Create(Object),
    /// The object has no links left by then.
    Drop(Object),
    Add(Link),
    Remove(Link),
    SetPrefix {
        prefix: String,
        before: Option<Settings>,
        after: Settings,
    },
    DeletePrefix {
        prefix: String,
    },
    /// In bytes.
    SetQuota {
        prefix: String,
        before: Option<u64>,
        after: Option<u64>,
    },
}

impl Step {
    /// `+` for something new, `-` for a removal, and `~` for a change.
    pub(crate) fn sign(&self) -> char {
        match self {
            Self::Create(_) | Self::Add(_) => '+',
            Self::SetPrefix { before: None, .. } | Self::SetQuota { before: None, .. } => '+',
            Self::Drop(_)
            | Self::Remove(_)
            | Self::DeletePrefix { .. }
            | Self::SetQuota { after: None, .. } => '-',
            Self::SetPrefix { .. } | Self::SetQuota { .. } => '~',
        }
    }
}

/// Without the sign.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(object) | Self::Drop(object) => write!(f, "{object}"),
            Self::Add(link) | Self::Remove(link) => write!(f, "{link}"),
            Self::SetPrefix { prefix, before, after } => {
                write!(f, "prefix {prefix}: {}", changed_settings(prefix, before.as_ref(), after))
            }
            Self::DeletePrefix { prefix } => write!(f, "prefix {prefix}"),
            Self::SetQuota { prefix, before, after } => {
                let sizes: Vec<_> = before.iter().chain(after).map(|bytes| size(*bytes)).collect();
                write!(f, "prefix {prefix}: quota {}", sizes.join(" -> "))
            }
        }
    }
}

fn changed_settings(prefix: &str, before: Option<&Settings>, after: &Settings) -> String {
    let unmanaged = Settings::default();
    let old_texts = texts(prefix, before.unwrap_or(&unmanaged));

    let mut parts = Vec::new();
    for ((name, old), (_, new)) in old_texts.into_iter().zip(texts(prefix, after)) {
        if before.is_some() && old != new {
            parts.push(format!("{name} {old} -> {new}"));
        } else if before.is_none() && (old != new || name == "history") {
            parts.push(format!("{name} {new}"));
        }
    }
    parts.join(", ")
}

/// Each setting with its name.
fn texts(prefix: &str, settings: &Settings) -> [(&'static str, String); 4] {
    let off = || "off".to_owned();
    let history =
        settings.history.map(|history| format!("{} ({})", duration(history.age_ms), size(history.bytes)));
    let flags = settings.flags.as_ref().map(|set| format!("{} ({})", set.name, set.bucketing));

    let (has_usual, own) = split_usual(prefix, &settings.secrets);
    let mut secrets: Vec<_> = own.iter().map(|pattern| format!("{pattern:?}")).collect();
    if has_usual {
        secrets.insert(0, super::file::USUAL.to_owned());
    }

    [
        ("history", history.unwrap_or_else(off)),
        ("secrets", format!("[{}]", secrets.join(", "))),
        ("flags", flags.unwrap_or_else(off)),
        ("audit", if settings.audit { "on".to_owned() } else { off() }),
    ]
}
