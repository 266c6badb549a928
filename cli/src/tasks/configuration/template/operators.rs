//! Renders a template with our [conditions], and a second time with a [check](super::misuse) before each operator.
//!
//! The library has no hook for either, so the steps go into a copy of the compiled template. An instruction that
//! needs some becomes a jump to the end, where the steps and a jump back stand. All other instructions keep their
//! addresses. The text of the second rendering is dropped.

use std::collections::BTreeMap;

use minijinja::machinery::{self, Instruction, Instructions};
use minijinja::value::Rest;
use minijinja::{AutoEscape, Environment, Error, Template, Value};

use super::conditions;
use super::filters::add_misuse_checks_to;
use super::misuse::{self, Check};

/// The checks take at most this many times the fuel of the template itself.
const FUEL_FACTOR: u64 = 16;

/// Tells the library to look a filter or test up by its name.
pub(super) const NOT_CACHED: u8 = u8::MAX;

/// Returns the steps that replace the instruction at an address, if it needs any.
type Rewrite = for<'a> fn(&Instructions<'a>, u32) -> Option<Vec<Instruction<'a>>>;

/// A check, as a test of the environment. No template can write its name.
#[derive(Clone, Copy)]
struct Guard {
    name: &'static str,
    operands: usize,
    check: Check,
}

const fn guard(name: &'static str, operands: usize, check: Check) -> Guard {
    Guard { name, operands, check }
}

const NUMBER: Guard = guard("#number", 1, misuse::numbers);
const NUMBERS: Guard = guard("#numbers", 2, misuse::numbers);
const ADDED: Guard = guard("#added", 2, misuse::added);
const MULTIPLIED: Guard = guard("#multiplied", 2, misuse::numbers_or_lists);
const EQUAL: Guard = guard("#equal", 2, misuse::equal);
const ORDERED: Guard = guard("#ordered", 2, misuse::ordered);
const CONTAINED: Guard = guard("#contained", 2, misuse::contained);
const ITERATED: Guard = guard("#iterated", 1, misuse::numbers_or_lists);
const COLLECTION: Guard = guard("#collection", 1, misuse::collection);
const INDEXED: Guard = guard("#indexed", 2, misuse::indexed);
const SLICED: Guard = guard("#sliced", 4, misuse::sliced);

const GUARDS: [Guard; 11] =
    [NUMBER, NUMBERS, ADDED, MULTIPLIED, EQUAL, ORDERED, CONTAINED, ITERATED, COLLECTION, INDEXED, SLICED];

/// The text of the template.
pub(super) fn render<'a>(
    environment: &'a Environment<'a>,
    template: &'a Template<'a, 'a>,
    context: Value,
) -> Result<String, Error> {
    evaluate(environment, template, context, conditions::steps)
}

/// Fails where the template misuses a text, and wherever it fails anyway.
pub(super) fn check<'a>(
    environment: &'a Environment<'a>,
    template: &'a Template<'a, 'a>,
    context: Value,
) -> Result<(), Error> {
    let mut environment = environment.clone();
    environment.set_fuel(environment.fuel().map(|fuel| FUEL_FACTOR * fuel));
    add_misuse_checks_to(&mut environment);
    for Guard { name, operands, check } in GUARDS {
        environment.add_test(name, move |arguments: Rest<Value>| {
            match &arguments[..] {
                [packed] if operands > 1 => check(&Vec::from_iter(packed.try_iter()?))?,
                operands => check(operands)?,
            }
            Ok::<_, Error>(true)
        });
    }
    evaluate(&environment, template, context, checked_steps).map(drop)
}

fn evaluate<'a>(
    environment: &'a Environment<'a>,
    template: &'a Template<'a, 'a>,
    context: Value,
    rewrite: Rewrite,
) -> Result<String, Error> {
    let compiled = machinery::get_compiled_template(template);
    let root = rewritten(&compiled.instructions, rewrite);
    let blocks: BTreeMap<_, _> =
        compiled.blocks.iter().map(|(name, block)| (*name, rewritten(block, rewrite))).collect();

    let mut text = String::new();
    machinery::eval(
        environment,
        &root,
        context,
        &blocks,
        &mut machinery::make_string_output(&mut text),
        AutoEscape::None,
    )?;
    Ok(text)
}

fn rewritten<'a>(original: &Instructions<'a>, rewrite: Rewrite) -> Instructions<'a> {
    let mut copy = Instructions::new(original.name(), original.source());
    let line = |address| original.get_line(address).and_then(|line| u16::try_from(line).ok()).unwrap_or(0);
    let all = || (0..).map_while(|address| Some((address, original.get(address)?)));
    for (address, instruction) in all() {
        copy.add_with_line(instruction.clone(), line(address));
    }
    // An address behind the last instruction ends the template.
    copy.add(Instruction::Jump(u32::MAX));
    for (address, _) in all() {
        let Some(steps) = rewrite(original, address) else { continue };
        let steps = steps.into_iter().chain([Instruction::Jump(address + 1)]);
        let added: Vec<_> = steps.map(|step| copy.add_with_line(step, line(address))).collect();
        *copy.get_mut(address).expect("the copy has all instructions") = Instruction::Jump(added[0]);
    }
    copy
}

fn checked_steps<'a>(all: &Instructions<'a>, address: u32) -> Option<Vec<Instruction<'a>>> {
    let instruction = all.get(address)?;
    let Some(guard) = guard_of(all, address, instruction) else { return conditions::steps(all, address) };

    let mut steps: Vec<Instruction<'a>> = guard.steps();
    steps.push(instruction.clone());
    Some(steps)
}

fn guard_of(all: &Instructions<'_>, address: u32, instruction: &Instruction<'_>) -> Option<Guard> {
    use Instruction as I;

    Some(match instruction {
        I::Add => ADDED,
        // `'0' * width` is meant to repeat a text.
        I::Mul if begins_with_quote(all, address) => NUMBER,
        I::Mul => MULTIPLIED,
        I::Sub | I::Div | I::IntDiv | I::Rem | I::Pow => NUMBERS,
        I::Neg => NUMBER,
        I::Eq | I::Ne => EQUAL,
        // The library does not export the kind of a comparison in a chain, which is nearly always `a < b < c`.
        I::Lt | I::Lte | I::Gt | I::Gte | I::CompareAndPreserve(_) => ORDERED,
        I::In => CONTAINED,
        I::PushLoop(_) | I::FastRecurse | I::CallFunction("loop", Some(1)) => ITERATED,
        I::GetAttr(_) | I::UnpackList(_) => COLLECTION,
        I::GetItem => INDEXED,
        I::Slice => SLICED,
        _ => return None,
    })
}

/// Whether the expression of an instruction begins with a text that the template itself has.
fn begins_with_quote(all: &Instructions<'_>, address: u32) -> bool {
    let source = all.get_span(address).and_then(|span| all.source().get(span.start_offset as usize..));
    source.is_some_and(|source| source.starts_with(['"', '\'']))
}

impl Guard {
    /// The instructions that check the operands, and leave the stack as it was.
    fn steps(self) -> Vec<Instruction<'static>> {
        let test = [
            Instruction::DupTop,
            Instruction::PerformTest(self.name, Some(1), NOT_CACHED),
            Instruction::DiscardTop,
        ];
        if self.operands == 1 {
            return test.into();
        }
        let pack = Instruction::BuildTuple(Some(self.operands));
        let unpack = Instruction::UnpackList(self.operands);
        // Unpacking reverses the order, so it happens twice.
        [pack.clone()].into_iter().chain(test).chain([unpack.clone(), pack, unpack]).collect()
    }
}
