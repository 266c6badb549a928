//! The documents that an export builds on and does not change: Helm's `values.yaml` below the file of one
//! environment, or Spring's shared document below that of a profile. Other environments read them too.

use std::collections::HashSet;

use super::places::{Place, Places, has_names_below, names_above, places, put};
use crate::files::export::Values;
use crate::files::overlay::list_of;
use crate::files::tree::Node;

#[derive(Debug, Default)]
pub(super) struct Base {
    /// Of these, the later one wins.
    pub(super) roots: Vec<Node>,
    /// Whether a null above the base removes a key, as in Helm.
    pub(super) null_removes: bool,
}

/// What the documents above the base must say.
pub(super) struct Overlay {
    /// The values that the base does not give.
    pub(super) values: Values,
    /// The last document, with the old values of the base that it must override. These give place and type.
    pub(super) template: Node,
    /// The names of the nulls that remove keys of the base.
    pub(super) nulls: HashSet<String>,
}

impl Base {
    /// `above` has the documents that are written, and `last` is the last of them. `secrets` are left out of `values`
    /// although they exist.
    pub(super) fn overlay(
        &self,
        above: &[Places],
        last: &Node,
        values: &Values,
        secrets: &[String],
        separator: &str,
        warnings: &mut Vec<String>,
    ) -> Overlay {
        let leaves = self.leaves(separator);
        let is_above = |name: &str| above.iter().any(|places| places.contains_key(name));
        let is_given = |name: &str| {
            leaves
                .get(name)
                .zip(values.get(name))
                .is_some_and(|(leaf, value)| leaf.node.stored().as_ref() == Some(value))
        };
        // Spring takes a list such as `hosts[0]`, `hosts[1]` from one document only.
        let own_lists: HashSet<_> = (leaves.keys().chain(values.keys()))
            .filter(|name| !secrets.contains(name) && (is_above(name) || !is_given(name)))
            .filter_map(|name| list_of(name))
            .collect();
        let is_own = |name: &str| {
            is_above(name) || !is_given(name) || list_of(name).is_some_and(|list| own_lists.contains(list))
        };
        let own = values.iter().filter(|(name, _)| is_own(name));
        let mut overlay = Overlay {
            values: own.map(|(name, value)| (name.clone(), value.clone())).collect(),
            template: last.clone(),
            nulls: HashSet::new(),
        };
        let written_lists: HashSet<_> = values.keys().map(|name| list_of(name).unwrap_or(name)).collect();
        let last = places(last, separator);
        for (name, Place { path, node }) in &leaves {
            if secrets.contains(name) || names_above(name, separator).any(|outer| values.contains_key(outer))
            {
                continue;
            }
            if values.contains_key(name) {
                if is_own(name) && !is_above(name) {
                    put(&mut overlay.template, path, node.clone());
                }
                continue;
            }
            if has_names_below(values, name, separator)
                || written_lists.contains(list_of(name).unwrap_or(name))
            {
                continue;
            }
            if !self.null_removes {
                warnings.push(format!(
                    "{name} was deleted from the cluster, but remains in the shared base document"
                ));
                continue;
            }
            let is_null = |outer: &&str| {
                last.get(*outer).is_some_and(|place| matches!(place.node, Node::Null(_)))
                    && !has_names_below(values, outer, separator)
            };
            match names_above(name, separator).chain([name.as_str()]).find(is_null) {
                Some(null) => overlay.nulls.insert(null.to_owned()),
                None => {
                    put(&mut overlay.template, path, Node::unquoted("null"));
                    overlay.nulls.insert(name.clone())
                }
            };
        }
        overlay
    }

    /// The values that an apply of the base stores.
    pub(super) fn leaves(&self, separator: &str) -> Places {
        let mut leaves = Places::new();
        for root in &self.roots {
            let mut layer = places(root, separator);
            layer.retain(|_, place| place.node.members().is_empty());
            // An empty map adds nothing to a map.
            layer.retain(|name, place| {
                !matches!(place.node, Node::Map(_)) || !has_names_below(&leaves, name, separator)
            });
            let lists: HashSet<_> =
                layer.keys().filter_map(|name| list_of(name)).map(str::to_owned).collect();
            let removing: Vec<_> = (layer.iter())
                .filter(|(_, place)| self.null_removes && matches!(place.node, Node::Null(_)))
                .filter(|(name, _)| leaves.contains_key(*name) || has_names_below(&leaves, name, separator))
                .map(|(name, _)| name.clone())
                .collect();
            leaves.retain(|name, _| {
                !has_names_below(&layer, name, separator)
                    && !names_above(name, separator).any(|outer| layer.contains_key(outer))
                    && !list_of(name).is_some_and(|list| lists.contains(list))
            });
            leaves.extend(layer);
            leaves.retain(|name, _| !removing.contains(name));
        }
        leaves
    }
}
