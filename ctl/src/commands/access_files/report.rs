//! A plan as people and programs see it.

use anstream::stream::RawStream;
use serde::Serialize;

use crate::access::plan::Plan;
use crate::access::step::Step;
use crate::commands::backup::counted;
use crate::error::Error;
use crate::output::print_status;
use crate::render::change::Style;
use crate::render::escaped;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report<'a> {
    plan_id: &'a str,
    /// Whether the changes have been made.
    pub(super) done: bool,
    changes: &'a [Step],
    created_count: usize,
    updated_count: usize,
    deleted_count: usize,
    drift: &'a [String],
    warnings: &'a [String],
    /// The keys that end with their leases. A comparison does not look for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lost_keys: Option<Vec<String>>,
}

impl<'a> Report<'a> {
    pub(super) fn of(plan: &'a Plan) -> Self {
        let count = |sign| plan.steps.iter().filter(|step| step.sign() == sign).count();
        Self {
            plan_id: &plan.id,
            done: false,
            changes: &plan.steps,
            created_count: count('+'),
            updated_count: count('~'),
            deleted_count: count('-'),
            drift: &plan.drift,
            warnings: &plan.warnings,
            lost_keys: None,
        }
    }

    /// The changes, the drift, the lost keys and a summary.
    pub(super) fn text(&self, stream: &impl RawStream) -> String {
        let mut lines = step_lines(self.changes, stream);
        lines.extend(self.drift.iter().map(|drift| format!("! {}", escaped(drift))));
        for key in self.lost_keys.iter().flatten() {
            lines.push(Style::of(stream, false).signed('-', &format!("key {key} (its lease is revoked)")));
        }
        lines.push(self.summary());
        lines.join("\n")
    }

    pub(super) fn summary(&self) -> String {
        let Self { created_count: created, updated_count: updated, deleted_count: deleted, .. } = self;
        let mut text = match self.changes {
            [] => "nothing to change".to_owned(),
            _ if self.done => format!("{created} created, {updated} changed, {deleted} deleted"),
            _ => format!("{created} to create, {updated} to change, {deleted} to delete"),
        };
        if let Some(keys @ [_, ..]) = self.lost_keys.as_deref() {
            text.push_str(&format!("; this deletes {}", counted(keys.len() as u64, "leased key")));
        }
        if !self.drift.is_empty() {
            text.push_str(&format!("; drift: {}", counted(self.drift.len() as u64, "difference")));
        }
        text
    }

    pub(super) fn warn(&self) -> Result<(), Error> {
        for warning in self.warnings {
            print_status(&format!("warning: {}", escaped(warning)))?;
        }
        Ok(())
    }
}

pub(super) fn step_lines(steps: &[Step], stream: &impl RawStream) -> Vec<String> {
    let style = Style::of(stream, false);
    steps.iter().map(|step| style.signed(step.sign(), &escaped(&step.to_string()))).collect()
}
