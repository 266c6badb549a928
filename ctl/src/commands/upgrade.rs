//! Upgrades: the releases of the nodes, and the feature level of the cluster.

use vaylix_admin_proto::v1::*;

use super::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::render::or_none;
use crate::render::table::table;

const LEADER_BEHIND: &str = "the leader runs an earlier release than other nodes";

pub(super) async fn status(mut session: Session) -> Result<(), Error> {
    let answer = session.client.call(Kind::READ, GetUpgradeRequest {}).await?;
    session.ui.show(&answer, &text(&answer.upgrade.clone().unwrap_or_default()))
}

pub(super) async fn finalize(mut session: Session, only_plan: bool) -> Result<(), Error> {
    let planning = session.client.call(Kind::READ, FinalizeUpgradeRequest { validate_only: true }).await?;
    let upgrade = planning.upgrade.clone().unwrap_or_default();
    if !only_plan && is_leader_behind(&upgrade) {
        return Err(Error::Local(format!("nothing is finalized: {LEADER_BEHIND}")));
    }
    if only_plan || upgrade.feature_level == upgrade.next_feature_level {
        return session.show_plan(&planning, &text(&upgrade));
    }
    let question = "No node can go back to an earlier release afterwards. Finalize the upgrade";
    session.confirm(&text(&upgrade), question).await?;
    let answer =
        session.client.call(Kind::LONG_CHANGE, FinalizeUpgradeRequest { validate_only: false }).await?;
    session.ui.show(&answer, &text(&answer.upgrade.clone().unwrap_or_default()))
}

/// A leader of an earlier release does not know the levels of later ones, and reports that none is left.
fn is_leader_behind(upgrade: &UpgradeStatus) -> bool {
    upgrade.feature_level == upgrade.next_feature_level
        && upgrade.members.iter().any(|member| member.supported_feature_level > upgrade.next_feature_level)
}

fn text(upgrade: &UpgradeStatus) -> String {
    let UpgradeStatus { feature_level, next_feature_level, members, obstacle } = upgrade;
    let mut members: Vec<_> = members.iter().collect();
    members.sort_by_key(|member| &member.name);
    let rows = members.iter().map(|member| {
        vec![or_none(&member.name), or_none(&member.version), member.supported_feature_level.to_string()]
    });
    let next = if is_leader_behind(upgrade) {
        format!(". It cannot get a higher one yet: {LEADER_BEHIND}")
    } else if feature_level == next_feature_level {
        ": there is nothing to finalize".to_owned()
    } else if obstacle.is_empty() {
        format!(". All nodes support {next_feature_level}: run vaylixctl upgrade finalize")
    } else {
        format!(". It cannot get {next_feature_level} yet: {obstacle}")
    };
    let members = table(&["NAME", "RELEASE", "SUPPORTS"], rows);
    format!("{members}\n\nThe cluster has feature level {feature_level}{next}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_is_not_complete_while_the_leader_is_behind() {
        let status = |levels: [u32; 3]| {
            let member =
                |supported_feature_level| MemberRelease { supported_feature_level, ..Default::default() };
            let members = levels.map(member).to_vec();
            text(&UpgradeStatus { feature_level: 3, next_feature_level: 3, members, obstacle: String::new() })
        };
        assert!(status([4, 4, 3]).contains(LEADER_BEHIND));
        assert!(status([3, 3, 3]).contains("nothing to finalize"));
    }
}
