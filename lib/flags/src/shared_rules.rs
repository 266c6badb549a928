//! The rules that flags refer to by `$ref`.
//!
//! A large rule is *linked*: it is compiled once, and a flag has only its number. A small one is copied into each
//! flag, which is cheaper than a link. The results are the same.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use datalogic_rs::bumpalo::Bump;
use datalogic_rs::datavalue::OwnedDataValue;
use datalogic_rs::operator::EvalContext;
use datalogic_rs::{CustomOperator, DataValue};
use serde_json::{Map, Value};

use crate::fractional::Bucketing;
use crate::limits::{LINKED_BYTES_MAX, LINKED_RULE_BYTES_MIN, LINKING_WORK_MAX};
use crate::logic::{Rule, wrong_arguments};
use crate::rule::{Expansion, REFERENCE, operation};

/// A linked rule has this name for providers, followed by its number. They search for names with regular
/// expressions, which a name of the user could break.
const NAME_START: &str = "shared";

/// The entry `$evaluators` of a set.
#[derive(Default)]
pub(crate) struct SharedRules {
    rules: Map<String, Value>,
    bucketing: Bucketing,
    linked: Vec<Linked>,
    /// The places in `linked`, by name.
    numbers: HashMap<String, usize>,
}

pub(crate) struct Linked {
    /// Without `$ref`.
    pub(crate) json: String,
    /// The levels of its expansion, and the bytes that the expansion has read and written.
    pub(crate) depth: usize,
    pub(crate) work: usize,
    /// Whether every provider resolves a `$ref` to it. Several use its text as the replacement of a regular
    /// expression, where `$` and `\` have a meaning. Python's first escapes all that is not ASCII.
    pub(crate) is_portable: bool,
    is_same_for_all_flags: bool,
    rule: Rule,
}

impl SharedRules {
    pub(crate) fn new(rules: Map<String, Value>, bucketing: Bucketing) -> Self {
        let unlinked = Self { rules, bucketing, ..Self::default() };
        let mut linked = Vec::new();
        let mut numbers = HashMap::new();
        let mut work = 0;
        let mut bytes = 0;
        for (name, rule) in &unlinked.rules {
            let mut expansion = Expansion::default();
            let is_expanded = expansion.expand(rule, &unlinked).is_ok();
            work += expansion.work();
            let len = expansion.json.len();
            if is_expanded && len >= LINKED_RULE_BYTES_MIN && bytes + len <= LINKED_BYTES_MAX {
                // A rule that fails here is copied, so each flag that refers to it has the error.
                if let Some(rule) = Linked::new(expansion, bucketing) {
                    bytes += len;
                    numbers.insert(name.clone(), linked.len());
                    linked.push(rule);
                }
            }
            if work > LINKING_WORK_MAX {
                break;
            }
        }
        Self { linked, numbers, ..unlinked }
    }

    pub(crate) fn is_made_of(&self, rules: &Map<String, Value>, bucketing: Bucketing) -> bool {
        self.bucketing == bucketing && self.rules == *rules
    }

    pub(crate) fn bucketing(&self) -> Bucketing {
        self.bucketing
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        self.rules.get(name)
    }

    /// The linked rule of this name, and its number.
    pub(crate) fn linked(&self, name: &str) -> Option<(usize, &Linked)> {
        self.numbers.get(name).map(|number| (*number, &self.linked[*number]))
    }

    /// The linked rules, by number.
    pub(crate) fn all_linked(&self) -> &[Linked] {
        &self.linked
    }

    /// The name of a linked rule for providers.
    pub(crate) fn name_of(number: usize) -> String {
        format!("{NAME_START}{number}")
    }

    pub(crate) fn number_of(name: &str) -> Option<usize> {
        name.strip_prefix(NAME_START)?.parse().ok()
    }

    /// The JSON that refers to a linked rule.
    pub(crate) fn link(number: usize) -> String {
        format!(r#"{{"{REFERENCE}":"{}"}}"#, Self::name_of(number))
    }
}

impl Linked {
    fn new(expansion: Expansion, bucketing: Bucketing) -> Option<Self> {
        let rule = expansion.to_rule().ok()?;
        Some(Self {
            depth: expansion.depth,
            work: expansion.work(),
            is_portable: expansion
                .json
                .bytes()
                .all(|byte| matches!(byte, b' '..=b'~') && !b"$\\".contains(&byte)),
            is_same_for_all_flags: !may_read_flag_key(&rule),
            rule: Rule::compile(&rule, bucketing).ok()?,
            json: expansion.json,
        })
    }
}

fn may_read_flag_key(rule: &Value) -> bool {
    let is_of_user =
        |path: &Value| path.as_str().is_some_and(|path| !path.is_empty() && !path.starts_with('$'));
    match (rule, operation(rule)) {
        (_, Some(("fractional", _))) => true,
        (_, Some(("var", arguments))) if !arguments.first().is_some_and(is_of_user) => true,
        (_, Some((_, arguments))) => arguments.iter().any(may_read_flag_key),
        (Value::Array(items), _) => items.iter().any(may_read_flag_key),
        _ => false,
    }
}

thread_local! {
    /// The library gives operators no state of their own.
    static REQUEST: RefCell<Request> = RefCell::default();
}

#[derive(Default)]
struct Request {
    shared: Option<Arc<SharedRules>>,
    /// By number. A list that many flags refer to is searched once, and takes the budget once.
    results: HashMap<usize, OwnedDataValue>,
}

/// While it lives, the links that this thread executes lead to these rules, for one context.
pub(crate) struct Linking(());

impl Linking {
    pub(crate) fn begin(shared: &Arc<SharedRules>) -> Self {
        if !shared.linked.is_empty() {
            REQUEST.set(Request { shared: Some(Arc::clone(shared)), results: HashMap::new() });
        }
        Self(())
    }
}

impl Drop for Linking {
    fn drop(&mut self) {
        REQUEST.take();
    }
}

/// The operator that executes the linked rule with the number of its argument.
pub(crate) struct Link;

impl CustomOperator for Link {
    fn evaluate<'a>(
        &self,
        arguments: &[&'a DataValue<'a>],
        context: &mut EvalContext<'_, 'a>,
        arena: &'a Bump,
    ) -> datalogic_rs::Result<&'a DataValue<'a>> {
        let number = arguments.first().and_then(|number| usize::try_from(number.as_i64()?).ok());
        let number = number.ok_or_else(wrong_arguments)?;
        let known = REQUEST.with_borrow(|request| Some(request.results.get(&number)?.to_arena(arena)));
        if let Some(known) = known {
            return Ok(arena.alloc(known));
        }
        let shared = REQUEST.with_borrow(|request| request.shared.clone()).ok_or_else(wrong_arguments)?;
        let linked = shared.linked.get(number).ok_or_else(wrong_arguments)?;
        // The result may point into the rule, so it is copied.
        let owned = linked.rule.execute_within(*context.root_input(), arena)?.to_owned();
        let result = arena.alloc(owned.to_arena(arena));
        if linked.is_same_for_all_flags {
            REQUEST.with_borrow_mut(|request| request.results.insert(number, owned));
        }
        Ok(result)
    }
}
