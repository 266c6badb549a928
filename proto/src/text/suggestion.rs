//! What to type in the place of a word that is no command.

use super::usage::USAGES;

/// Words of other databases and of shells, and what does the same here.
const SYNONYMS: &[(&str, &str)] = &[
    ("?", "help"),
    ("begin", "multi"),
    ("bye", "exit"),
    ("commit", "exec"),
    ("dir", "range * keys"),
    ("flushall", "clear"),
    ("getset", "set <key> <value> get"),
    ("keys", "range <pattern> keys"),
    ("login", "auth <username> <password>"),
    ("ls", "range * keys"),
    ("passwd", "alter user <username> password <password>"),
    ("pttl", "ttl <key>"),
    ("put", "set <key> <value>"),
    ("q", "exit"),
    ("remove", "del <key> [key ...]"),
    ("rm", "del <key> [key ...]"),
    ("rollback", "discard"),
    ("setex", "set <key> <value> ex <seconds>"),
    ("stats", "metrics"),
    ("status", "health"),
    ("unlink", "del <key> [key ...]"),
];

/// Shorter words are near too many commands.
const MISSPELT_LEN_MIN: usize = 3;

/// The command that `word`, in lower case, probably stands for.
#[must_use]
pub fn of(word: &str) -> Option<&'static str> {
    let synonym = SYNONYMS.iter().find(|(other, _)| *other == word).map(|&(_, ours)| ours);
    synonym.or_else(|| {
        let mut commands = USAGES.iter().filter_map(|usage| usage.phrase.split(' ').next());
        commands.find(|command| word.len() >= MISSPELT_LEN_MIN && is_misspelt(word, command))
    })
}

/// Whether one letter is missing, too many or wrong, or two have changed places.
fn is_misspelt(word: &str, command: &str) -> bool {
    let (word, command) = (word.as_bytes(), command.as_bytes());
    let same = word.iter().zip(command).take_while(|(a, b)| a == b).count();
    let (Some(typed), Some(meant)) = (word.get(same..), command.get(same..)) else { return false };
    match (typed, meant) {
        ([_, typed @ ..], meant) if typed == meant => true,
        (typed, [_, meant @ ..]) if typed == meant => true,
        ([_, typed @ ..], [_, meant @ ..]) if typed == meant => true,
        ([a, b, typed @ ..], [c, d, meant @ ..]) => (a, b, typed) == (d, c, meant),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{SYNONYMS, of};
    use crate::text::{TextError, parse_line};

    #[test]
    fn a_wrong_word_leads_to_the_right_command() {
        for (typed, ours) in [
            ("keys *", "; did you mean: range <pattern> keys"),
            ("KEYS app:*", "; did you mean: range <pattern> keys"),
            ("flushall", "; did you mean: clear"),
            ("gte a", "; did you mean: get"),
            ("delte a", "; did you mean: delete"),
            ("incrr a", "; did you mean: incr"),
            ("wohami", "; did you mean: whoami"),
            ("bogus", ""),
            ("#", ""),
            ("xy", ""),
        ] {
            let word = typed.split(' ').next().unwrap().to_ascii_lowercase();
            let message = parse_line(typed).unwrap_err().to_string();
            assert_eq!(message, format!("unknown command: {word}{ours}"));
        }
    }

    #[test]
    fn synonyms_are_no_commands_and_stand_for_some() {
        for (word, ours) in SYNONYMS {
            assert!(matches!(parse_line(word), Err(TextError::UnknownCommand(_))), "{word}");
            let first = ours.split(' ').next().unwrap();
            assert!(!matches!(parse_line(first), Err(TextError::UnknownCommand(_))), "{ours}");
            assert_eq!(of(word), Some(*ours));
        }
    }
}
