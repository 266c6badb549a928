//! Fits the live view into the terminal, so that redrawing neither splits the rows of a table nor scrolls.

use rustix::termios::tcgetwinsize;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use crate::render::table::{line, table};

/// Begins a line that continues the previous one.
const INDENT: &str = "  ";

/// The space for the output, in columns and lines.
#[derive(Clone, Copy)]
pub(super) struct Screen {
    width: usize,
    height: usize,
}

impl Screen {
    /// For output that is not redrawn.
    pub(super) const UNLIMITED: Self = Self { width: usize::MAX, height: usize::MAX };

    /// The terminal of standard output. Unlimited if it reports no size.
    pub(super) fn of_terminal() -> Self {
        match tcgetwinsize(std::io::stdout()) {
            // Clearing the rest of a full line would erase its last character. The last line has the cursor.
            Ok(size) if size.ws_col > 1 && size.ws_row > 1 => {
                Self { width: usize::from(size.ws_col - 1), height: usize::from(size.ws_row - 1) }
            }
            _ => Self::UNLIMITED,
        }
    }

    /// A table that omits the `optional` columns, in this order, until all but its last column fit. Columns
    /// that still do not fit continue below each row. Each row must have a cell for each heading.
    pub(super) fn table(self, heads: &[&str], optional: &[&str], rows: &[Vec<String>]) -> String {
        let render = |columns: &[usize]| {
            let heads: Vec<_> = columns.iter().map(|&column| heads[column]).collect();
            let cells = |row: &Vec<String>| columns.iter().map(|&column| row[column].clone()).collect();
            table(&heads, rows.iter().map(cells))
        };
        let fits = |columns: &[usize]| render(columns).lines().all(|line| line.width() <= self.width);

        let mut columns: Vec<_> = (0..heads.len()).collect();
        for head in optional {
            if !fits(&columns[..columns.len() - 1]) {
                columns.retain(|&column| heads[column] != *head);
            }
        }
        let fitting_count = (1..=columns.len()).rfind(|&count| fits(&columns[..count])).unwrap_or(1);
        let (fitting, continued) = columns.split_at(fitting_count);

        let text = render(fitting);
        let mut table_lines = text.split('\n').map(str::to_owned);
        let mut lines = Vec::from_iter(table_lines.next());
        for (table_line, row) in table_lines.zip(rows) {
            lines.push(table_line);
            lines.extend(continuation(heads, row, continued));
        }
        lines.join("\n")
    }

    /// The lines of `text`, wrapped to the width. If there are too many, the last one says so.
    pub(super) fn lines(self, text: &str) -> Vec<String> {
        let mut lines: Vec<_> = text.lines().flat_map(|line| self.wrap(line)).collect();
        if lines.len() > self.height {
            let omitted = lines.split_off(self.height - 1).len();
            let notice = format!("({omitted} more lines do not fit)");
            lines.push(notice.chars().take(self.width).collect());
        }
        lines
    }

    /// Breaks a line between words, or within a word that is too long.
    fn wrap(self, text: &str) -> Vec<String> {
        let mut lines = Vec::new();
        let mut line = String::new();
        for word in text.split_inclusive(' ') {
            let word_width = word.trim_end().width();
            if line.width() + word_width > self.width && INDENT.len() + word_width <= self.width {
                lines.push(std::mem::replace(&mut line, INDENT.to_owned()));
            }
            for character in word.chars() {
                if character != ' ' && line.width() + character.width().unwrap_or(0) > self.width {
                    lines.push(std::mem::replace(&mut line, INDENT.to_owned()));
                }
                line.push(character);
            }
        }
        lines.push(line);
        lines.iter().map(|line| line.trim_end().to_owned()).collect()
    }
}

/// The cells of a row in these columns, with their headings. None if no cell has a value.
fn continuation(heads: &[&str], row: &[String], columns: &[usize]) -> Option<String> {
    let filled = columns.iter().filter(|&&column| !matches!(&*row[column], "" | "-"));
    let cells: Vec<_> = filled.map(|&column| format!("{}: {}", heads[column], row[column])).collect();
    if cells.is_empty() {
        return None;
    }
    Some(format!("{INDENT}{}", line(&vec![0; cells.len()], &cells)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table_in(width: usize) -> String {
        let rows = [["n1", "7", "0", "-"], ["n2", "7", "12", "slow\ndisk"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        Screen { width, height: 24 }.table(&["NODE", "TERM", "LAG", "NOTE"], &["TERM"], &rows)
    }

    #[test]
    fn a_narrow_table_loses_only_optional_columns() {
        let note = "slow\u{fffd}disk";
        assert_eq!(
            table_in(26),
            format!("NODE  TERM  LAG  NOTE\nn1    7     0    -\nn2    7     12   {note}")
        );
        assert_eq!(table_in(25), format!("NODE  TERM  LAG\nn1    7     0\nn2    7     12\n  NOTE: {note}"));
        assert_eq!(table_in(14), format!("NODE  LAG\nn1    0\nn2    12\n  NOTE: {note}"));
        assert_eq!(table_in(1), format!("NODE\nn1\n  LAG: 0\nn2\n  LAG: 12  NOTE: {note}"));
    }

    #[test]
    fn long_lines_are_wrapped_and_those_below_the_screen_are_counted() {
        let lines = |width, height, text| Screen { width, height }.lines(text);
        assert_eq!(lines(7, 9, "one two three\n\nA  B"), ["one two", "  three", "", "A  B"]);
        assert_eq!(lines(7, 9, "k 日本語日本語"), ["k 日本", "  語日", "  本語"]);
        assert_eq!(lines(30, 2, "a\nb"), ["a", "b"]);
        assert_eq!(lines(30, 2, "a\nb\nc"), ["a", "(2 more lines do not fit)"]);
    }
}
