//! Reads access files.
//!
//! A file that was named by mistake may hold secrets, so a message quotes only text that a plan would show.
//! An entry without a value is an error, because that is how a file looks when it is cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use vaylix_proto::Permission;
use vaylix_proto::api_token::redact;
use vaylix_rules::glob::Pattern;
use vaylix_rules::secrets::usual_patterns;
use vaylix_settings::Unit;

use super::model::{
    ADMIN_ROLE, ALL, Access, Condition, FlagSet, Grant, History, Link, Object, Rule, Settings,
};
use super::slips;
use crate::error::Error;
use crate::files::tree::{Member, Node, check_names};
use crate::files::{read_trees, shown_path};
use crate::render::{escaped, yaml};

/// In a list of secrets, this word stands for the patterns of `--usual-secrets`, in any letter case.
pub(super) const USUAL: &str = "usual";

/// The field of a prefix that confirms its text. A key of a map can have no long form.
pub(super) const LITERAL: &str = "literal";

/// The only entry at the top level that is not a map.
const WHOLE_CLUSTER: &str = "whole_cluster";

#[derive(Clone, Debug)]
pub(super) struct Place {
    file: String,
    line: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: line {}", self.file, self.line)
    }
}

/// What a set of files says.
#[derive(Debug, Default)]
pub(crate) struct Files {
    pub(super) access: Access,
    pub(super) object_places: BTreeMap<Object, Place>,
    pub(super) link_places: BTreeMap<Link, Place>,
    /// Also has the prefixes that are listed without a setting.
    pub(super) prefix_places: BTreeMap<String, Place>,
    pub(super) apps: BTreeSet<String>,
    /// Patterns of the names of roles and users.
    pub(super) owned_names: BTreeMap<String, Place>,
    /// Patterns that match the owned prefixes.
    pub(super) owned_prefixes: BTreeMap<String, Place>,
    /// Whether a file declares that the files describe all roles and users of the cluster.
    pub(super) is_whole_cluster: bool,
    /// The files whose last document has no `owns`.
    unowning: Vec<String>,
    /// The files in which `owns` is not the last section, so that they would own as much if they were cut off.
    pub(super) open_ended: BTreeSet<String>,
}

impl Files {
    /// Reads files; `-` is standard input.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, Error> {
        let mut files = Self::default();
        for path in paths {
            let name = shown_path(path);
            let added = read_trees(path).and_then(|roots| files.add(&name, &roots));
            added.map_err(|problem| Error::Usage(escaped(&redact(&format!("{name}: {problem}")))))?;
        }
        Ok(files)
    }

    /// Adds the documents of one file.
    pub(crate) fn add(&mut self, file: &str, roots: &[Node]) -> Result<(), String> {
        let Some(last) = roots.last() else { return Err("the file is empty".to_owned()) };
        roots.iter().try_for_each(|root| Reader { files: self, file }.document(root))?;

        if last.member("owns").is_none() {
            self.unowning.push(file.to_owned());
        }
        Ok(())
    }

    /// Refuses files that may have lost their end. Whatever they had listed there would be pruned.
    pub(crate) fn check_can_prune(&self) -> Result<(), Error> {
        let Some(file) = self.unowning.first() else { return Ok(()) };
        Err(Error::Usage(escaped(&format!(
            "{file}: --prune requires an `owns` section in every file; if the file is complete and owns \
             nothing else, end it with `owns: {{}}`"
        ))))
    }

    /// The file and line of a role or user, for a message.
    pub(crate) fn place_of_object(&self, object: &Object) -> String {
        self.object_places.get(object).map_or_else(|| object.to_string(), Place::to_string)
    }

    /// The file and line of a link, for a message.
    pub(crate) fn place_of_link(&self, link: &Link) -> String {
        self.link_places.get(link).map_or_else(|| link.subject().to_string(), Place::to_string)
    }

    /// The file and line of a prefix, for a message.
    pub(crate) fn place_of_prefix(&self, prefix: &str) -> String {
        self.prefix_places.get(prefix).map_or_else(|| format!("prefix {prefix}"), Place::to_string)
    }
}

/// Adds one document to the files.
struct Reader<'a> {
    files: &'a mut Files,
    file: &'a str,
}

impl Reader<'_> {
    fn document(&mut self, root: &Node) -> Result<(), String> {
        const SECTIONS: &str = "roles, apps, users, prefixes, whole_cluster or owns";

        let sections = root.members();
        if sections.is_empty() {
            return Err(format!("line 1: this is not an access file: expected a map with {SECTIONS}"));
        }
        check_names(sections, "")?;

        for section in sections {
            let add = match &*section.name {
                "roles" => Self::role,
                "apps" => Self::app,
                "users" => Self::user,
                "prefixes" => Self::prefix,
                "owns" => Self::owned,
                WHOLE_CLUSTER => {
                    self.files.is_whole_cluster |= boolean(section)?;
                    continue;
                }
                _ => return Err(unknown(section, SECTIONS)),
            };
            map(section)?.iter().try_for_each(|entry| add(self, entry))?;
        }

        let mut from_owns = sections.iter().skip_while(|section| &*section.name != "owns");
        if from_owns.any(|section| !["owns", WHOLE_CLUSTER].contains(&&*section.name)) {
            self.files.open_ended.insert(self.file.to_owned());
        }
        Ok(())
    }

    fn role(&mut self, entry: &Member) -> Result<(), String> {
        let role = self.object(Object::Role, entry)?;
        for field in map(entry)? {
            match permission(field) {
                Some(_) if role.is_admin_role() => {
                    return Err(at(
                        field,
                        "the permissions of the role admin are built in; list only `trust`",
                    ));
                }
                Some(permission) => self.grants(role.name(), permission, field)?,
                None if &*field.name == "trust" => self.trust(&role, field)?,
                None => return Err(unknown(field, "trust, or a permission such as read or write")),
            }
        }
        Ok(())
    }

    fn app(&mut self, entry: &Member) -> Result<(), String> {
        if &*entry.name == ADMIN_ROLE {
            return Err(at(entry, "an application cannot be named admin"));
        }
        self.object(Object::Role, entry)?;
        let user = self.object(Object::User, entry)?;
        let name = user.name().to_owned();
        self.link(Link::Holder { user: name.clone(), role: name.clone() }, entry);

        for field in map(entry)? {
            match permission(field) {
                Some(Permission::Admin) => {
                    return Err(at(field, "an application cannot have `admin`; list it under `users`"));
                }
                Some(permission) => self.grants(&name, permission, field)?,
                None if &*field.name == "trust" => self.trust(&user, field)?,
                None => return Err(unknown(field, "trust, or a permission such as read or write")),
            }
        }
        self.files.apps.insert(name);
        Ok(())
    }

    fn user(&mut self, entry: &Member) -> Result<(), String> {
        let user = self.object(Object::User, entry)?;
        for field in map(entry)? {
            match &*field.name {
                "roles" => {
                    for role in texts(field)? {
                        self.link(Link::Holder { user: user.name().to_owned(), role }, field);
                    }
                }
                "trust" => self.trust(&user, field)?,
                _ => return Err(unknown(field, "roles or trust")),
            }
        }
        Ok(())
    }

    fn grants(&mut self, role: &str, permission: Permission, field: &Member) -> Result<(), String> {
        for item in list(field)? {
            let pattern = intended(item, field, "pattern", |text| slips::of_grant(permission.name(), text))?;
            self.link(Link::Grant { role: role.to_owned(), grant: Grant::new(permission, &pattern) }, field);
        }
        Ok(())
    }

    fn trust(&mut self, target: &Object, field: &Member) -> Result<(), String> {
        for item in list(field)? {
            let [issuer, when] = pair(item, ["issuer", "when"], field)?;
            let rule = Rule { issuer: text(&issuer.value, issuer)?, conditions: conditions(when)? };
            self.link(Link::Trust { target: target.clone(), rule }, issuer);
        }
        Ok(())
    }

    fn prefix(&mut self, entry: &Member) -> Result<(), String> {
        const FIELDS: [&str; 8] =
            ["quota", "history", "history_bytes", "secrets", "flags", "bucketing", "audit", LITERAL];

        let prefix = name(entry)?;
        check_no_wildcard(&prefix, entry)?;
        if let Some(earlier) = self.files.prefix_places.insert(prefix.clone(), self.place(entry)) {
            return Err(twice(entry, &format!("prefix {prefix}"), &earlier));
        }
        let fields = map(entry)?;
        if let Some(field) = fields.iter().find(|field| !FIELDS.contains(&&*field.name)) {
            return Err(unknown(field, &FIELDS.join(", ")));
        }

        let is_literal = entry.value.member(LITERAL).map(boolean).transpose()?.unwrap_or(false);
        if !is_literal && let Some(slip) = slips::of_prefix(&prefix) {
            return Err(at(entry, &format!("{slip}; if the text is intended, add `{LITERAL}: true`")));
        }

        if let Some(quota) = entry.value.member("quota") {
            self.files.access.quotas.insert(prefix.clone(), number(quota, Unit::Bytes)?);
        }
        if fields.iter().any(|field| !["quota", LITERAL].contains(&&*field.name)) {
            let settings = settings(&prefix, &entry.value)?;
            self.files.access.settings.insert(prefix, settings);
        }
        Ok(())
    }

    fn owned(&mut self, field: &Member) -> Result<(), String> {
        let place = self.place(field);
        match &*field.name {
            "names" => {
                for item in list(field)? {
                    let name = intended(item, field, "pattern", slips::of_pattern)?;
                    self.files.owned_names.insert(name, place.clone());
                }
            }
            "prefixes" => {
                for item in list(field)? {
                    let prefix = intended(item, field, "prefix", slips::of_owned_prefix)?;
                    if prefix != ALL {
                        check_no_wildcard(&prefix, field)?;
                    }
                    self.files.owned_prefixes.insert(pattern_under(&prefix), place.clone());
                }
            }
            _ => return Err(unknown(field, "names or prefixes")),
        }
        Ok(())
    }

    fn object(&mut self, kind: fn(String) -> Object, entry: &Member) -> Result<Object, String> {
        let object = kind(name(entry)?);
        if let Some(earlier) = self.files.object_places.insert(object.clone(), self.place(entry)) {
            return Err(twice(entry, &object.to_string(), &earlier));
        }
        self.files.access.objects.insert(object.clone());
        Ok(object)
    }

    fn link(&mut self, link: Link, member: &Member) {
        self.files.link_places.insert(link.clone(), self.place(member));
        self.files.access.links.insert(link);
    }

    fn place(&self, member: &Member) -> Place {
        Place { file: self.file.to_owned(), line: member.line }
    }
}

/// The pattern for an entry of `owns.prefixes`.
pub(super) fn pattern_under(prefix: &str) -> String {
    format!("{}*", prefix.trim_end_matches('*'))
}

fn check_no_wildcard(prefix: &str, member: &Member) -> Result<(), String> {
    if Pattern::new(prefix).is_literal() {
        return Ok(());
    }
    Err(at(member, "a prefix is literal text, and cannot contain * or ?"))
}

fn settings(prefix: &str, fields: &Node) -> Result<Settings, String> {
    let mut settings = Settings { history: history(fields)?, ..Settings::default() };

    if let Some(field) = fields.member("secrets") {
        settings.secrets = secrets(prefix, field)?;
    } else if fields.member("flags").is_none() {
        settings.secrets = usual_patterns(prefix).collect();
    }

    if let Some(field) = fields.member("flags") {
        if settings.history.is_none() {
            return Err(at(field, "a flag set requires history"));
        }
        let name = intended(&field.value, field, "name", slips::of_flag_set)?;
        settings.flags = Some(FlagSet { name, bucketing: FlagSet::BUCKETING_DEFAULT.to_owned() });
    }
    if let Some(field) = fields.member("bucketing") {
        let Some(set) = &mut settings.flags else { return Err(at(field, "`bucketing` requires `flags`")) };
        set.bucketing = text(&field.value, field)?;
        if !["v2", "v3"].contains(&&*set.bucketing) {
            return Err(at(field, "`bucketing` must be v2 or v3"));
        }
    }

    if let Some(field) = fields.member("audit") {
        settings.audit = boolean(field)?;
    }
    Ok(settings)
}

fn secrets(prefix: &str, field: &Member) -> Result<BTreeSet<String>, String> {
    let mut patterns = BTreeSet::new();
    for item in list(field)? {
        if item.text().is_some_and(|text| text.eq_ignore_ascii_case(USUAL)) {
            patterns.extend(usual_patterns(prefix));
        } else {
            patterns.insert(intended(item, field, "pattern", |text| slips::of_secret(prefix, text))?);
        }
    }
    Ok(patterns)
}

fn history(fields: &Node) -> Result<Option<History>, String> {
    let mut history = History::DEFAULT;
    let size = fields.member("history_bytes");

    if let Some(field) = fields.member("history") {
        match (switch(field), size) {
            (Some(false), Some(size)) => return Err(at(size, "`history_bytes` requires history")),
            (Some(false), None) => return Ok(None),
            (Some(true), _) => {}
            // A number alone could mean seconds or days.
            (None, _) if !text(&field.value, field)?.ends_with(char::is_alphabetic) => {
                return Err(at(field, "`history` must be on, off, or a duration with a unit, such as 90d"));
            }
            (None, _) => history.age_ms = number(field, Unit::Milliseconds)?,
        }
    }

    if let Some(size) = size {
        history.bytes = number(size, Unit::Bytes)?;
    }
    Ok(Some(history))
}

/// Refuses a likely slip in a condition that does not have the long form.
fn conditions(when: &Member) -> Result<BTreeSet<Condition>, String> {
    let items = list(when)?;
    let all = items.iter().map(|item| condition(item, when)).collect::<Result<_, _>>()?;

    for item in items.iter().filter(|item| item.text().is_some()) {
        let short = condition(item, when)?;
        if let Some(slip) = slips::of_condition(&short, &all) {
            let claim = yaml::escaped(&short.claim);
            let value = yaml::escaped(&short.value);
            return Err(likely_slip(when, slip, &format!("claim: {claim}, value: {value}")));
        }
    }
    Ok(all)
}

/// `CLAIM=VALUE`, or the long form `{claim: CLAIM, value: VALUE}`.
fn condition(item: &Node, when: &Member) -> Result<Condition, String> {
    if let Node::Map(_) = item {
        let [claim, value] = pair(item, ["claim", "value"], when)?;
        return Ok(Condition { claim: text(&claim.value, claim)?, value: text(&value.value, value)? });
    }
    match text(item, when)?.split_once('=') {
        Some((claim, value)) if !claim.is_empty() && !value.is_empty() => {
            Ok(Condition { claim: claim.to_owned(), value: value.to_owned() })
        }
        _ => Err(at(when, "a condition must be CLAIM=VALUE, such as groups=shop-devs")),
    }
}

/// The fields of an item of the list `field`, which must have exactly these two.
fn pair<'n>(item: &'n Node, names: [&str; 2], field: &Member) -> Result<[&'n Member; 2], String> {
    let expected = names.join(" and ");
    check_names(item.members(), "")?;
    if let Some(other) = item.members().iter().find(|member| !names.contains(&&*member.name)) {
        return Err(unknown(other, &expected));
    }
    match names.map(|name| item.member(name)) {
        [Some(first), Some(second)] => Ok([first, second]),
        _ => Err(at(item.members().first().unwrap_or(field), &format!("expected a map with {expected}"))),
    }
}

/// Only the exact spelling counts, so that a map has each permission once.
fn permission(field: &Member) -> Option<Permission> {
    Permission::ALL.iter().copied().find(|permission| permission.name() == &*field.name)
}

fn map(member: &Member) -> Result<&[Member], String> {
    match &member.value {
        Node::Map(members) => check_names(members, "").map(|()| &**members),
        Node::Null(_) => Err(lacks_value(member, "{}")),
        _ => Err(at(member, &format!("`{}` must be a map", member.name))),
    }
}

fn list(member: &Member) -> Result<&[Node], String> {
    match &member.value {
        Node::List(items) => Ok(items),
        Node::Null(_) => Err(lacks_value(member, "[]")),
        _ => Err(at(member, &format!("`{}` must be a list; put its items in [ ]", member.name))),
    }
}

fn texts(member: &Member) -> Result<Vec<String>, String> {
    list(member)?.iter().map(|item| text(item, member)).collect()
}

/// Like [`text`], but refuses a likely slip unless the node has the long form `{LONG_NAME: TEXT}`.
fn intended(
    node: &Node,
    member: &Member,
    long_name: &str,
    find_slip: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    if let [long] = node.members()
        && &*long.name == long_name
    {
        return text(&long.value, long);
    }

    let short = text(node, member)?;
    match find_slip(&short) {
        Some(slip) => Err(likely_slip(member, &slip, &format!("{long_name}: {}", yaml::escaped(&short)))),
        None => Ok(short),
    }
}

/// The text of `member`, or of one of its items.
fn text(node: &Node, member: &Member) -> Result<String, String> {
    match node.text() {
        Some(text) if !text.is_empty() => without_token(text, member),
        _ => Err(at(member, &format!("`{}` has a value that is empty or is not text", member.name))),
    }
}

fn name(entry: &Member) -> Result<String, String> {
    if entry.name.is_empty() {
        return Err(at(entry, "a name must not be empty"));
    }
    without_token(&entry.name, entry)
}

/// Plans repeat the text of a file, and end up in pull requests.
fn without_token(text: &str, member: &Member) -> Result<String, String> {
    if redact(text) != text {
        return Err(at(member, "an access file must not contain an API token or a JWT"));
    }
    Ok(text.to_owned())
}

fn number(field: &Member, unit: Unit) -> Result<u64, String> {
    match vaylix_settings::number(&text(&field.value, field)?, unit) {
        Ok(0) => Err(at(field, &format!("`{}` must not be zero", field.name))),
        Ok(number) => Ok(number),
        Err(problem) => Err(at(field, &format!("`{}`: {problem}", field.name))),
    }
}

fn boolean(field: &Member) -> Result<bool, String> {
    switch(field).ok_or_else(|| at(field, &format!("`{}` must be true or false", field.name)))
}

fn switch(field: &Member) -> Option<bool> {
    parse_switch(field.value.text()?)
}

pub(super) fn parse_switch(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "on" | "yes" => Some(true),
        "false" | "off" | "no" => Some(false),
        _ => None,
    }
}

fn at(member: &Member, problem: &str) -> String {
    format!("line {}: {problem}", member.line)
}

/// The long form also identifies the item, of which only the line of its list is known.
fn likely_slip(member: &Member, slip: &str, long_form: &str) -> String {
    at(member, &format!("{slip}; if the text is intended, write {{{long_form}}}"))
}

fn unknown(member: &Member, expected: &str) -> String {
    at(member, &format!("unknown field `{}`; expected {expected}", member.name))
}

fn lacks_value(member: &Member, empty: &str) -> String {
    at(member, &format!("`{}` has no value; if the file is complete, write {empty}", member.name))
}

fn twice(member: &Member, what: &str, earlier: &Place) -> String {
    at(member, &format!("{what} is already defined in {}, line {}", earlier.file, earlier.line))
}
