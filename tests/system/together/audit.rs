//! Checks that the audit log reports a change exactly when one has happened.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::Path;

use anyhow::Result;
use serde_json::Value;
use vaylix_proto::Command;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wait;

use crate::checks::{Findings, Transition};
use crate::rows::{Effect, Form};
use crate::views::key_of;

/// A node writes its events in order. So those of a step are before that of this command, which follows it.
pub(crate) const MARK: Command = Command::MaintenanceStatus;

/// The types of the events that name what they change.
const NAMING_TYPES: [&str; 2] = ["command", "delete_range"];

/// The audit log of one node. It is read from its file, because the control plane searches the whole log for
/// each page.
pub(crate) struct Log {
    reader: BufReader<File>,
    /// What has been written of the next line.
    line: String,
}

impl Log {
    pub(crate) fn open_at_end(path: &Path) -> Result<Self> {
        let mut reader = BufReader::new(File::open(path)?);
        reader.seek(SeekFrom::End(0))?;
        Ok(Self { reader, line: String::new() })
    }

    /// The reports of changes up to the next [`MARK`].
    pub(crate) fn read_to_mark(&mut self) -> Result<Vec<Report>> {
        let mut reports = Vec::new();
        loop {
            let event =
                wait::within("the audit log has the mark", TIMEOUT, || self.next_event().transpose())??;
            if event["opcode"] == MARK.opcode().name() {
                return Ok(reports);
            }
            reports.extend(Report::of(event)?);
        }
    }

    fn next_event(&mut self) -> Result<Option<Value>> {
        self.reader.read_line(&mut self.line)?;
        if !self.line.ends_with('\n') {
            return Ok(None);
        }
        Ok(Some(serde_json::from_str(&std::mem::take(&mut self.line))?))
    }
}

/// An event that tells its reader that keys have changed.
#[derive(Debug)]
pub(crate) struct Report {
    opcode: String,
    user: String,
    event_type: String,
    details: BTreeMap<String, String>,
}

impl Report {
    fn of(mut event: Value) -> Result<Option<Self>> {
        let text = |name: &str| event[name].as_str().unwrap_or_default().to_owned();
        let opcode = text("opcode");
        let user = text("username");
        let event_type = text("event_type");
        let details = serde_json::from_value(event["details"].take())?;
        let report = Self { opcode, user, event_type, details };
        let denies_change =
            report.details.contains_key("validate_only") || report.named("changed").eq(["false"]);
        let names_something =
            ["key", "pattern", "range", "lease"].iter().any(|name| report.named(name).next().is_some());
        let is_about_keys = match report.event_type.as_str() {
            "clear" | "restore" | "lock_break" | "lease_end" => true,
            other => NAMING_TYPES.contains(&other) && names_something,
        };
        Ok((event["status"] == "ok" && !denies_change && is_about_keys).then_some(report))
    }

    /// The details `name`, `name.2` and so on.
    fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let details = self.details.iter().filter(move |(found, _)| found.split('.').next() == Some(name));
        details.map(|(_, value)| value.as_str())
    }

    /// The leader itself ends the leases of a user who has lost a grant.
    fn is_of_leader(&self) -> bool {
        self.opcode == "RUNTIME" && self.event_type == "lease_end" && self.user.is_empty()
    }

    fn has_range(&self) -> bool {
        self.named("pattern").chain(self.named("range")).next().is_some()
    }

    fn names_key(&self, key: &str) -> bool {
        let mut keys = self.details.iter().filter(|(name, _)| name.split('.').next() == Some("key"));
        keys.any(|(name, named)| key_of(named, name.contains(".escaped")) == key)
    }

    fn may_cover(&self, key: &str) -> bool {
        let is_about_more =
            !NAMING_TYPES.contains(&self.event_type.as_str()) || self.named("lease").next().is_some();
        is_about_more || self.has_range() || self.names_key(key)
    }
}

pub(crate) fn check(transition: &Transition<'_>, reports: &[Report], findings: &mut Findings) {
    let Transition { step, answer, before, after } = transition;
    let changed = transition.changed_keys();
    // A place in a queue is no key, but takes a revision.
    let has_happened = before.revision != after.revision || !changed.is_empty();
    // No row deletes a range in its second branch.
    let has_failed = answer.content[0] == false || answer.content["succeeded"] == false;
    for report in reports {
        if !has_happened {
            findings.add(
                &format!("audit/reports-no-change/{}", report.opcode),
                format!("nothing has changed: {report:?}"),
            );
        } else if has_failed && report.has_range() {
            findings.add("audit/reports-other-branch", format!("the condition has failed: {report:?}"));
        } else if report.user != step.actor && !report.is_of_leader() {
            findings.add("audit/wrong-user", format!("the step is of {}: {report:?}", step.actor));
        }
    }
    // The event of a step about a user stands for what happens to the leases of that user.
    let is_about_users = transition.effect().is_about_access() || transition.effect() == Effect::Prefixes;
    if is_about_users || step.row.form == Form::Rebuild {
        return;
    }
    for key in changed {
        if !reports.iter().any(|report| report.may_cover(key)) {
            findings.add(
                "audit/change-is-missing",
                format!("{key} has changed, and the reports are {reports:?}"),
            );
        }
    }
}
