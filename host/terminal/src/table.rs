//! Lists as columns of text.

use weft_api::values::one_line;

use crate::output::joined;

/// Rows of cells, each of which may have notes below it.
#[derive(Debug)]
pub struct Table {
    headings: &'static [&'static str],
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    cells: Vec<String>,
    notes: Vec<String>,
}

impl Table {
    /// Creates a table with these rows.
    pub fn new(headings: &'static [&'static str], rows: impl IntoIterator<Item = Vec<String>>) -> Self {
        Self::with_notes(headings, rows.into_iter().map(|cells| (cells, Vec::new())))
    }

    /// Creates a table with these rows, each followed by its notes, such as what is wrong with it.
    pub fn with_notes(
        headings: &'static [&'static str],
        rows: impl IntoIterator<Item = (Vec<String>, Vec<String>)>,
    ) -> Self {
        let rows = rows.into_iter().map(|(cells, notes)| Row {
            cells: cells.iter().map(|cell| one_line(cell)).collect(),
            notes: notes.iter().map(|note| one_line(note)).collect(),
        });
        Self { headings, rows: rows.collect() }
    }

    /// Formats the table, with each column as wide as its widest cell.
    pub fn text(&self, with_headings: bool) -> String {
        let headings = Row { cells: self.headings.iter().map(|&text| text.to_owned()).collect(), notes: Vec::new() };
        let mut rows = Vec::new();
        if with_headings {
            rows.push(&headings);
        }
        rows.extend(&self.rows);
        let widths: Vec<usize> = (0..).map_while(|column| column_width(&rows, column)).collect();

        let mut text = String::new();
        for row in rows {
            let cells = row.cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            text.push_str(joined(cells, "  ").trim_end());
            text.push('\n');
            for note in &row.notes {
                text.push_str(&format!("  {note}\n"));
            }
        }
        text
    }
}

/// Returns the width of a column in characters, or `None` if no row has that column.
fn column_width(rows: &[&Row], column: usize) -> Option<usize> {
    rows.iter().filter_map(|row| row.cells.get(column)).map(|cell| cell.chars().count()).max()
}

/// Formats a cell, with `-` for a missing or empty value, so that a script that splits the line finds every column.
pub fn or_dash(text: Option<impl ToString>) -> String {
    text.map(|text| text.to_string()).filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headings_affect_column_width_only_when_shown() {
        let row = vec!["a".to_owned(), "up".to_owned()];
        let table = Table::with_notes(&["NAME", "STATE"], [(row, vec!["slow".to_owned()])]);
        assert_eq!(table.text(false), "a  up\n  slow\n");
        assert_eq!(table.text(true), "NAME  STATE\na     up\n  slow\n");
    }
}
