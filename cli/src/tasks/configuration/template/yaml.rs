//! The filter `toyaml`. Every text is in double quotes, so YAML 1.1 and 1.2 read the same: `NO` stays a text.

use minijinja::value::ValueKind;
use minijinja::{Error, Value};

/// YAML allows 1,024 characters for a name that has no `?` in front.
const NAME_BYTES_MAX: usize = 1000;

/// A block without a final line feed, as Helm's `toYaml` gives it. The caller has limited the depth.
pub(super) fn to_yaml(value: &Value) -> Result<String, Error> {
    Ok(match node(value)? {
        Node::Line(line) => line,
        Node::Block(lines) => lines.join("\n"),
    })
}

enum Node {
    Line(String),
    Block(Vec<String>),
}

fn node(value: &Value) -> Result<Node, Error> {
    let mut lines = Vec::new();
    let empty = match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => {
            for item in value.try_iter()? {
                let item = to_yaml(&item)?;
                let starts = std::iter::once("- ").chain(std::iter::repeat("  "));
                lines.extend(starts.zip(item.lines()).map(|(start, line)| format!("{start}{line}")));
            }
            "[]"
        }
        ValueKind::Map => {
            for name in value.try_iter()? {
                add_field(&mut lines, scalar(&name), node(&value.get_item(&name)?)?);
            }
            "{}"
        }
        _ => return Ok(Node::Line(scalar(value))),
    };
    Ok(if lines.is_empty() { Node::Line(empty.to_owned()) } else { Node::Block(lines) })
}

fn add_field(lines: &mut Vec<String>, mut name: String, field: Node) {
    if name.len() > NAME_BYTES_MAX {
        lines.push(format!("? {name}"));
        name.clear();
    }
    match field {
        Node::Line(line) => lines.push(format!("{name}: {line}")),
        Node::Block(block) => {
            lines.push(format!("{name}:"));
            lines.extend(block.iter().map(|line| format!("  {line}")));
        }
    }
}

fn scalar(value: &Value) -> String {
    match value.kind() {
        ValueKind::None => "null".to_owned(),
        ValueKind::Bool => value.is_true().to_string(),
        ValueKind::Number if value.is_integer() => value.to_string(),
        ValueKind::Number => float(f64::try_from(value.clone()).unwrap_or(f64::NAN)),
        _ => quoted(&value.to_string()),
    }
}

/// YAML 1.1 needs a point, and a sign in an exponent. So this writes no exponent.
fn float(number: f64) -> String {
    if number.is_nan() {
        ".nan".to_owned()
    } else if number.is_infinite() {
        number.to_string().replace("inf", ".inf")
    } else if number.fract() == 0.0 {
        format!("{number}.0")
    } else {
        number.to_string()
    }
}

fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            // YAML takes these for line breaks, or forbids them.
            '\0'..='\x1f'
            | '\x7f'..='\u{9f}'
            | '\u{2028}'
            | '\u{2029}'
            | '\u{feff}'
            | '\u{fffe}'
            | '\u{ffff}' => {
                quoted.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}
