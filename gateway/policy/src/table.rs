//! The decoded records of one kind.

use std::ops::{Deref, DerefMut};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use vaylix_proto::Text;

/// Records by name. A clone shares them with the original, so it takes constant time.
#[derive(Clone)]
pub struct Table<V>(OrdMap<Text, V>);

impl<V: Clone + PartialEq> Table<V> {
    /// The names whose record differs in `other`, sorted. Skips the records that the two tables share.
    pub fn changed<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Text> {
        changed_keys(&self.0, &other.0)
    }

    /// Removes the records for which `is_kept` is false. The others stay shared.
    pub fn retain(&mut self, mut is_kept: impl FnMut(&Text, &V) -> bool) {
        for (name, value) in &self.0.clone() {
            if !is_kept(name, value) {
                self.0.remove(name);
            }
        }
    }

    /// Replaces a record, or removes it if there is no value.
    pub(crate) fn set(&mut self, name: &str, value: Option<V>) {
        match value {
            Some(value) => self.0.insert(Text::from(name), value),
            None => self.0.remove(name),
        };
    }
}

pub(crate) fn changed_keys<'a, V: PartialEq>(
    before: &'a OrdMap<Text, V>,
    after: &'a OrdMap<Text, V>,
) -> impl Iterator<Item = &'a Text> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } | DiffItem::Remove(key, _) => key,
    })
}

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<V> Deref for Table<V> {
    type Target = OrdMap<Text, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<V> DerefMut for Table<V> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<V: Clone> FromIterator<(Text, V)> for Table<V> {
    fn from_iter<I: IntoIterator<Item = (Text, V)>>(records: I) -> Self {
        Self(records.into_iter().collect())
    }
}

impl<V: Clone> IntoIterator for Table<V> {
    type Item = (Text, V);
    type IntoIter = <OrdMap<Text, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, V> IntoIterator for &'a Table<V> {
    type Item = (&'a Text, &'a V);
    type IntoIter = <&'a OrdMap<Text, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}
