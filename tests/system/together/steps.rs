//! Draws the steps of a seed. They depend on the seed alone, and any part of them can be taken: a step that
//! needs the result of a missing one is left out.

use vaylix_testkit::wire::DEFAULT_LOGIN;

use crate::rows::{self, Actor, Effect, Form, Row};
use crate::streams::Kind;

pub(crate) const ADMIN: &str = DEFAULT_LOGIN.0;
pub(crate) const USERS: [&str; 3] = ["ann", "bob", "cat"];

/// The keys of a revision that no history can hold.
pub(crate) const BULK_PREFIX: &str = "shop/bulk/";
pub(crate) const RULES_KEY: &str = "flags/$evaluators";

/// They are few, so that steps collide.
const KEYS: [&str; 12] = [
    "plain/a",
    "plain/b",
    "plain/c",
    "plain/mutex",
    "shop/a",
    "shop/b",
    "shop/password",
    "shop/db/host",
    "shop/db/password",
    "flags/pay",
    "flags/beta",
    RULES_KEY,
];
/// Stands for the byte 0xFF, in steps and in views.
pub(crate) const NO_TEXT: char = char::REPLACEMENT_CHARACTER;
const BINARY_KEYS: [&str; 5] = [
    "plain/\u{fffd}",
    "shop/a\u{fffd}",
    "shop/\u{fffd}password",
    "shop/db/\u{fffd}\u{fffd}",
    "flags/\u{fffd}",
];
pub(crate) const PREFIXES: [&str; 4] = ["plain/", "shop/", "shop/db/", "flags/"];
const GRANTS: [&str; 3] = ["plain/*", "shop/*", "flags/*"];

/// The most steps between a step and its sequel.
const SEQUEL_DELAY_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Login {
    Password,
    Token,
}

#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) row: &'static Row,
    /// The text of the row, with the choices of the seed.
    pub(crate) text: String,
    /// A smaller cluster takes the remainder.
    pub(crate) node: usize,
    /// Who takes the step.
    pub(crate) actor: &'static str,
    pub(crate) login: Login,
    /// `USER` of the row.
    pub(crate) user: &'static str,
    /// The last key that the seed has chosen for the text.
    pub(crate) key: String,
    /// `PASSWORD` of the row.
    pub(crate) password: String,
    /// Whether maintenance mode is on during the step.
    pub(crate) is_in_maintenance: bool,
}

impl Step {
    /// A command of the administrator that no seed has drawn.
    pub(crate) fn of_the_checks(text: String) -> Self {
        Self {
            row: &rows::OF_THE_CHECKS,
            text,
            node: 0,
            actor: ADMIN,
            login: Login::Password,
            user: ADMIN,
            key: String::new(),
            password: String::new(),
            is_in_maintenance: false,
        }
    }
}

/// The steps of a seed: those that make users and prefixes, and then all rows in a random order.
pub(crate) fn draw(seed: u64) -> Vec<Step> {
    let mut dealer = Dealer { random: seed, number: 0, key: String::new(), prefix: PREFIXES[0] };
    let mut steps = Vec::new();
    for user in USERS {
        let subject = dealer.subject(user);
        steps.extend(rows::NEW_USER.iter().map(|row| dealer.step(row, subject)));
    }
    let subject = dealer.subject(ADMIN);
    steps.extend(rows::NEW_CLUSTER.iter().map(|row| dealer.step(row, subject)));

    let mut deck: Vec<_> = rows::all().flat_map(|row| std::iter::repeat_n(row, row.copies)).collect();
    let mut sequels: Vec<(usize, Vec<Step>)> = Vec::new();
    while !deck.is_empty() {
        let row = deck.swap_remove(dealer.below(deck.len()));
        let is_admin = row.actor == Actor::User && dealer.below(6) == 0;
        let user = if is_admin { ADMIN } else { dealer.pick(&USERS) };
        let subject = dealer.subject(user);
        let mut step = dealer.step(row, subject);
        let is_request = matches!(row.form, Form::Command | Form::Method | Form::Call);
        step.is_in_maintenance = is_request && row.effect == Effect::Keys && dealer.below(50) == 0;
        steps.push(step);
        let sequel = row.sequel.iter().map(|row| dealer.step(row, subject)).collect();
        sequels.push((deck.len().saturating_sub(dealer.below(SEQUEL_DELAY_MAX)), sequel));
        steps.extend(sequels.extract_if(.., |(due, _)| *due >= deck.len()).flat_map(|(_, sequel)| sequel));
    }
    steps
}

/// What a step has in common with its sequel.
#[derive(Clone, Copy)]
struct Subject {
    node: usize,
    user: &'static str,
    permission: &'static str,
    grant: &'static str,
}

struct Dealer {
    random: u64,
    /// Makes each value differ from all others.
    number: u64,
    /// The last key and prefix: a value has to suit its key.
    key: String,
    prefix: &'static str,
}

impl Dealer {
    fn subject(&mut self, user: &'static str) -> Subject {
        Subject {
            node: self.below(3),
            user,
            permission: self.pick(&["read", "write", "write"]),
            grant: self.pick(&GRANTS),
        }
    }

    fn step(&mut self, row: &'static Row, subject: Subject) -> Step {
        let actor = if row.actor == Actor::Operator { ADMIN } else { subject.user };
        // Each login with a password costs a hash, so most requests have a token.
        let has_password = match row.form {
            Form::Open(Kind::Flags) => false,
            _ if actor == ADMIN => true,
            Form::Open(_) => self.below(2) == 0,
            _ => self.below(30) == 0,
        };
        let password = format!("horse-battery-{}", self.next_number());
        let text = self.fill(&row.text.replace("PASSWORD", &password), subject);
        Step {
            row,
            text,
            node: subject.node,
            actor,
            login: if has_password { Login::Password } else { Login::Token },
            user: subject.user,
            key: self.key.clone(),
            password,
            is_in_maintenance: false,
        }
    }

    /// Replaces the words in capitals that stand for a choice.
    fn fill(&mut self, text: &str, subject: Subject) -> String {
        let is_in_word = |letter: char| letter.is_ascii_uppercase() || letter == '_';
        let mut filled = String::new();
        let mut rest = text;
        while let Some(start) = rest.find(is_in_word) {
            filled.push_str(&rest[..start]);
            rest = &rest[start..];
            let (word, after) = rest.split_at(rest.find(|letter| !is_in_word(letter)).unwrap_or(rest.len()));
            filled.push_str(&self.choose(word, subject));
            rest = after;
        }
        filled + rest
    }

    fn choose(&mut self, word: &str, subject: Subject) -> String {
        let user = subject.user;
        match word {
            "KEY" => self.choose_key(&KEYS),
            "BINARY" => self.choose_key(&BINARY_KEYS),
            "ESCAPED" => self.choose_key(&BINARY_KEYS).replace(NO_TEXT, "%5Cxff"),
            "SAME" => self.key.clone(),
            "BELOW" => {
                let below: Vec<_> = KEYS.into_iter().filter(|key| key.starts_with(self.prefix)).collect();
                self.choose_key(&below)
            }
            "MUTEX" => self.choose_key(&["plain/mutex", "plain/mutex", "shop/mutex"]),
            "REGISTRATION" => self.choose_key(&["shop/workers/1", "shop/workers/2", "shop/db/workers/1"]),
            "PREFIX" => self.choose_prefix(&PREFIXES),
            "MANAGED" => self.choose_prefix(&PREFIXES[1..]),
            "RANGE" => {
                let prefix = self.choose_prefix(&PREFIXES);
                format!(r#""key":<{prefix}>,"range_end":<{}>"#, prefix_end(&prefix))
            }
            "VALUE" => self.value(),
            "TEXT" => serde_json::Value::from(self.value()).to_string(),
            "NUMBER" => self.next_number().to_string(),
            "SMALL" => self.below(8).to_string(),
            "BULK" => Vec::from_iter((0..6).map(|key| format!("{BULK_PREFIX}{key} ${{bulk}}"))).join(" "),
            "FLAG" => self.pick(&["pay", "beta"]).to_owned(),
            "FLAG_WITH_RULE" => self.flag_with_rule(),
            "RULES" => self.rules("staff"),
            "USER" => user.to_owned(),
            "PERMISSION" => subject.permission.to_owned(),
            "GRANT" => subject.grant.to_owned(),
            "ALL_GRANTS" => {
                let grant =
                    |permission, pattern| serde_json::json!({ "permission": permission, "pattern": pattern });
                let grants =
                    GRANTS.iter().flat_map(|pattern| [grant("read", pattern), grant("write", pattern)]);
                serde_json::Value::from_iter(grants).to_string()
            }
            "TOKEN_ID" => format!("${{{}}}", token_id_variable(user)),
            "LEASE" => format!("${{{user}_lease}}"),
            "ETCD_LEASE" => format!("${{{user}_etcd_lease}}"),
            "IS_MISSING" => self.fill(r#"{"key":<KEY>,"target":"VERSION","version":0}"#, subject),
            "PUT_KEY" => self.fill(r#"{"request_put":{"key":<KEY>,"value":<VALUE>}}"#, subject),
            "DELETE_KEY" => self.fill(r#"{"request_delete_range":{"key":<KEY>}}"#, subject),
            "LEADER" => {
                let key = "@oldest(plain/lock/)";
                format!(r#"{{"key":<{key}>,"rev":"@created({key})","lease":"@lease({key})"}}"#)
            }
            _ => word.to_owned(),
        }
    }

    fn choose_key(&mut self, keys: &[&'static str]) -> String {
        self.key = self.pick(keys).to_owned();
        self.key.clone()
    }

    fn choose_prefix(&mut self, prefixes: &[&'static str]) -> String {
        self.prefix = self.pick(prefixes);
        self.prefix.to_owned()
    }

    /// A value for the last key.
    fn value(&mut self) -> String {
        let choice = self.below(12);
        let is_flag = self.key.starts_with("flags/");
        match choice {
            0 => self.next_number().to_string(),
            1..6 if self.key == RULES_KEY => self.rules("others"),
            _ if self.key == RULES_KEY => self.rules("staff"),
            1..7 if is_flag => self.flag_with_rule(),
            _ if is_flag => plain_flag(self.next_number()),
            // Three of these are more than the history keeps of one key.
            1 | 2 => format!("v{}-${{pad}}", self.next_number()),
            3..6 => self.next_number().to_string(),
            _ => format!("v{}", self.next_number()),
        }
    }

    fn rules(&mut self, name: &str) -> String {
        format!(r#"{{"{name}":{{"in":[{{"var":"team"}},["staff","{}"]]}}}}"#, self.next_number())
    }

    fn flag_with_rule(&mut self) -> String {
        let flag = plain_flag(self.next_number());
        format!(r#"{{"targeting":{{"if":[{{"$ref":"staff"}},"on"]}},{}"#, &flag[1..])
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// SplitMix64, so that a seed has the same steps with every compiler.
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut bits = self.random;
        bits = (bits ^ bits >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        usize::try_from((bits ^ bits >> 31) % limit as u64).expect("it is below a usize")
    }
}

/// A valid flag that no other number gives.
pub(crate) fn plain_flag(number: u64) -> String {
    format!(r#"{{"state":"ENABLED","variants":{{"on":{number},"off":0}},"defaultVariant":"off"}}"#)
}

/// The end of the range of the keys with a prefix that ends in `/`.
pub(crate) fn prefix_end(prefix: &str) -> String {
    format!("{}0", prefix.trim_end_matches('/'))
}

pub(crate) fn token_variable(user: &str) -> String {
    format!("{user}_token")
}

/// The shell reads this name as the part of the token that is its id.
pub(crate) fn token_id_variable(user: &str) -> String {
    format!("{user}_token:4:16")
}

/// Replaces each `${name}`. Returns none if `value_of` does not know a name.
pub(crate) fn expand(text: &str, value_of: impl Fn(&str) -> Option<String>) -> Option<String> {
    let mut parts = text.split("${");
    let mut expanded = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}')?;
        expanded.push_str(&value_of(name)?);
        expanded.push_str(rest);
    }
    Some(expanded)
}

/// Replaces each `@question(argument)`, the innermost first. Returns none if `answer` has no answer.
pub(crate) fn look_up(text: &str, answer: impl Fn(&str, &str) -> Option<String>) -> Option<String> {
    let mut text = text.to_owned();
    while let Some((before, call)) = text.rsplit_once('@') {
        let (question, rest) = call.split_once('(')?;
        let (argument, after) = rest.split_once(')')?;
        text = format!("{before}{}{after}", answer(question, argument)?);
    }
    Some(text)
}
