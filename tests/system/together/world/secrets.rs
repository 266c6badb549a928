//! Checks that a masked or forgotten value is in no view that promises so.

use anyhow::Result;
use vaylix_admin_proto::v1::{ApplyRequest, ListHistoryRequest};

use super::World;
use crate::history::text_in;
use crate::views::{self, PAGE};

impl World {
    pub(super) fn check_masks(&mut self, node: usize) -> Result<()> {
        let client = &self.clients[node];
        let listed = views::read_control_plane(client, false)?;
        let mut shown: Vec<_> = listed
            .into_iter()
            .filter(|(_, entry)| !entry.value.is_empty())
            .map(|(key, _)| ("list", key))
            .collect();
        let history = ListHistoryRequest { page: PAGE, binary_keys: true, ..ListHistoryRequest::default() };
        for change in client.ask(history)?.changes {
            if text_in(change.before.as_ref()).or(text_in(change.after.as_ref())).is_some() {
                shown.push(("history", change.key));
            }
        }
        let plan = ApplyRequest {
            prefix: "shop/".to_owned(),
            prune: true,
            validate_only: true,
            binary_keys: true,
            ..Default::default()
        };
        for change in client.ask(plan)?.changes {
            if text_in(change.before.as_ref()).is_some() {
                shown.push(("plan", change.key));
            }
        }
        for (view, key) in shown.into_iter().filter(|(_, key)| self.state.is_secret(key)) {
            self.findings.add("secrets/not-masked", format!("the {view} shows {key}"));
        }
        Ok(())
    }

    pub(super) fn check_forgotten(&mut self, node: usize, key: &str) -> Result<()> {
        let present = self.state.keys.get(key).map(|entry| entry.value.as_str());
        let values = self.state.history_of(key).flat_map(|change| [&change.before, &change.after]);
        if let Some(value) =
            values.filter_map(|shown| text_in(shown.as_ref())).find(|value| Some(*value) != present)
        {
            self.findings.add("secrets/not-forgotten", format!("the history of {key} has {value}"));
        }
        if let Some(old) = self.replaced.get(key)
            && Some(old.value.as_str()) != present
            && let Ok((_, then)) =
                views::read_range(&self.clients[node], &self.token, [key, ""], old.modified)?
            && then.get(key).is_some_and(|entry| entry.value == old.value)
        {
            self.findings.add("secrets/not-forgotten", format!("etcd's API has {key} as {old:?}"));
        }
        Ok(())
    }
}
