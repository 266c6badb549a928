//! Tables: headings in capitals, two spaces between columns, no lines.

use unicode_width::UnicodeWidthStr as _;

use super::is_unseen;

/// Spaces between two columns.
const GAP: usize = 2;
/// A wider cell does not widen its column, so that one huge key is not repeated as padding in every row.
const COLUMN_WIDTH_MAX: usize = 1024;

/// Headings and rows; each column is as wide as its widest cell. Cells without a heading are omitted. No line feed at
/// the end.
pub(crate) fn table(heads: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: Vec<_> = rows.into_iter().collect();
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| visible(cell).width());
        let cells = cells.filter(|width| *width <= COLUMN_WIDTH_MAX);
        cells.chain([heads[column].width()]).max().unwrap_or_default()
    };
    let widths: Vec<_> = (0..heads.len()).map(width).collect();
    let mut lines = vec![line(&widths, heads)];
    lines.extend(rows.iter().map(|row| line(&widths, row)));
    lines.join("\n")
}

/// One row in columns of at least these widths; the last cell is not padded.
pub(crate) fn line(widths: &[usize], cells: &[impl AsRef<str>]) -> String {
    let mut line = String::new();
    let mut padding = 0;
    for (cell, width) in cells.iter().zip(widths) {
        let cell = visible(cell.as_ref());
        line.extend(std::iter::repeat_n(' ', padding));
        line.push_str(&cell);
        padding = width.saturating_sub(cell.width()) + GAP;
    }
    line.truncate(line.trim_end().len());
    line
}

/// Named values, one per line.
pub(crate) fn fields(fields: &[(&str, String)]) -> String {
    let widest = fields.iter().map(|(name, _)| name.width()).max().unwrap_or_default() + 1;
    let lines = fields.iter().map(|(name, value)| line(&[widest, 0], &[&format!("{name}:"), value]));
    lines.collect::<Vec<_>>().join("\n")
}

/// The text without characters that could affect the terminal, or reorder the line.
fn visible(text: &str) -> String {
    text.chars().map(|c| if is_unseen(c) { '\u{fffd}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_without_blanks_at_the_end() {
        let rows = [vec!["n1".to_owned(), "日本".to_owned(), "x".to_owned()], vec!["longer".to_owned()]];
        assert_eq!(table(&["NAME", "B", "C"], rows), "NAME    B     C\nn1      日本  x\nlonger");
    }

    #[test]
    fn an_empty_table_is_its_heads() {
        assert_eq!(table(&["A", "B"], []), "A  B");
    }

    #[test]
    fn names_of_values_line_up() {
        assert_eq!(
            fields(&[("Node", "n1".to_owned()), ("Cluster", "c".to_owned())]),
            "Node:     n1\nCluster:  c"
        );
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(table(&["A"], [vec!["\u{1b}[2J\n\u{202e}".to_owned()]]), "A\n\u{fffd}[2J\u{fffd}\u{fffd}");
    }
}
