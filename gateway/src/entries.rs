//! Named values as text: the form of every status answer.

use std::fmt::Display;

use bytes::Bytes;
use vaylix_proto::{NamedValue, Reply, Text};

/// Stands for a missing value.
const NONE: &str = "none";

/// Named values in the order they are added.
#[derive(Default)]
pub struct Entries(Vec<NamedValue>);

impl Entries {
    /// Appends an entry.
    pub fn add(&mut self, name: impl Into<Text>, value: impl Display) -> &mut Self {
        self.0.push(NamedValue { name: name.into(), value: Bytes::from(value.to_string()) });
        self
    }

    /// Appends an entry whose value may be absent.
    pub fn add_or_none(&mut self, name: impl Into<Text>, value: Option<impl Display>) -> &mut Self {
        match value {
            Some(value) => self.add(name, value),
            None => self.add(name, NONE),
        }
    }

    /// Sorts the entries by name.
    pub fn sort(&mut self) -> &mut Self {
        self.0.sort_by(|a, b| a.name.cmp(&b.name));
        self
    }

    /// Takes the entries as a reply.
    pub fn reply(&mut self) -> Reply {
        Reply::Entries(std::mem::take(&mut self.0))
    }
}

/// Joins the items with commas and no spaces.
pub fn comma_list<T: Display>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
