//! Every node audits each change of the membership. An operator is not the only cause: a node with the cluster
//! secret can add itself.

use vaylix_consensus::{ListedMember, Node};

use super::Log;

/// Runs until the node ends. `known` are the members at its start.
pub(crate) async fn watch(node: Node, log: Log, mut known: Vec<ListedMember>) {
    while let Some(members) = node.changed_members(Some(&known)).await {
        let removed = known.iter().filter(|old| members.iter().all(|member| member.node != old.node));
        let changed = members.iter().filter(|member| !known.contains(member));
        let changed = changed.map(|member| (member, if member.voter { "voter" } else { "learner" }));
        for (member, state) in removed.map(|member| (member, "removed")).chain(changed) {
            let id = member.node.to_string();
            let details =
                [("address", &*member.address), ("id", &id), ("node_id", &member.name), ("state", state)];
            log.record("membership", &details);
        }
        known = members;
    }
}
