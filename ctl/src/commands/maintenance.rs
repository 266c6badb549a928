//! Maintenance of a node.

use vaylix_admin_proto::v1::*;

use super::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::options::{MaintenanceAction, Switch};
use crate::render::or_none;
use crate::render::table::table;

pub(super) async fn mode(mut session: Session, action: MaintenanceAction) -> Result<(), Error> {
    let mode_text = |enabled: bool| format!("maintenance mode is {}", if enabled { "on" } else { "off" });
    if action == MaintenanceAction::Status {
        let answer = session.client.call(Kind::READ, GetMaintenanceModeRequest {}).await?;
        return session.ui.show(&answer, &mode_text(answer.enabled));
    }
    if action == MaintenanceAction::On {
        let effect = "all nodes will reject writes until you run `vaylixctl maintenance off`; to service \
                      one machine, see `vaylixctl drain`";
        session.confirm(effect, "Turn maintenance mode on").await?;
    }
    let enabled = Some(action == MaintenanceAction::On);
    let answer = session.client.call(Kind::CHANGE, SetMaintenanceModeRequest { enabled }).await?;
    session.ui.show(&answer, &mode_text(answer.enabled))
}

pub(super) async fn snapshot(mut session: Session) -> Result<(), Error> {
    let answer = session.client.call(Kind::LONG_CHANGE, TakeSnapshotRequest {}).await?;
    session.ui.show(&answer, &format!("{} has taken a snapshot", node(answer.header.as_ref())))
}

pub(super) async fn drain(mut session: Session, state: Switch) -> Result<(), Error> {
    let message = DrainRequest { draining: Some(state == Switch::On) };
    if state == Switch::On {
        let status = super::cluster::get_status(&mut session.client).await?;
        let name = node(status.header.as_ref());
        let effect = format!(
            "{name} will fail readiness checks, hand over leadership, and not become leader \
                     while it is draining"
        );
        session.confirm(&effect, &format!("Drain {name}")).await?;
    }
    let answer = session.client.call(Kind::CHANGE, message).await?;
    let state = if answer.draining { "is draining" } else { "is not draining" };
    session.ui.show(&answer, &format!("{} {state}", node(answer.header.as_ref())))
}

pub(super) async fn rotate_key(mut session: Session) -> Result<(), Error> {
    let answer = session.client.call(Kind::LONG_CHANGE, RotateStorageKeyRequest {}).await?;
    let text = format!("{} writes under the key {}", node(answer.header.as_ref()), answer.key_id);
    session.ui.show(&answer, &text)
}

pub(super) async fn settings(mut session: Session, only_chosen: bool) -> Result<(), Error> {
    let mut answer = session.client.call(Kind::READ, ListSettingsRequest {}).await?;
    if only_chosen {
        answer.settings.retain(|setting| setting.source() != SettingSource::Default);
    }
    let row = |setting: &Setting| {
        let source = source(setting.source()).to_owned();
        vec![setting.name.clone(), or_none(&setting.value), source, or_none(&setting.origin)]
    };
    let text = table(&["OPTION", "VALUE", "SOURCE", "ORIGIN"], answer.settings.iter().map(row));
    session.ui.show(&answer, &text)
}

fn source(source: SettingSource) -> &'static str {
    match source {
        SettingSource::Unspecified => "unknown",
        SettingSource::Default => "default",
        SettingSource::Flag => "flag",
        SettingSource::Environment => "environment",
        SettingSource::File => "file",
    }
}

/// The name of the node that answered.
pub(super) fn node(header: Option<&ResponseHeader>) -> String {
    header.map_or_else(|| "the node".to_owned(), |header| header.node_name.clone())
}
