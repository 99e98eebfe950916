//! Lists as columns of text.

use weft_api::values::one_line;

use crate::output::joined;

/// Rows of cells, each of which may have notes below it.
#[derive(Debug)]
pub(crate) struct Table {
    headings: &'static [&'static str],
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    cells: Vec<String>,
    notes: Vec<String>,
}

impl Table {
    /// A table with these rows.
    pub(crate) fn new(headings: &'static [&'static str], rows: impl IntoIterator<Item = Vec<String>>) -> Self {
        Self::with_notes(headings, rows.into_iter().map(|cells| (cells, Vec::new())))
    }

    /// A table with these rows, each followed by its notes, such as what is wrong with it.
    pub(crate) fn with_notes(
        headings: &'static [&'static str],
        rows: impl IntoIterator<Item = (Vec<String>, Vec<String>)>,
    ) -> Self {
        let rows = rows.into_iter().map(|(cells, notes)| Row {
            cells: cells.iter().map(|cell| one_line(cell)).collect(),
            notes: notes.iter().map(|note| one_line(note)).collect(),
        });
        Self { headings, rows: rows.collect() }
    }

    /// The text, with each column as wide as its content.
    pub(crate) fn text(&self, with_headings: bool) -> String {
        let headings = Row { cells: self.headings.iter().map(|&text| text.to_owned()).collect(), notes: Vec::new() };
        let rows = with_headings.then_some(&headings).into_iter();
        let rows: Vec<&Row> = rows.chain(&self.rows).collect();
        let width = |column: usize| {
            let cells = rows.iter().filter_map(|row| row.cells.get(column));
            cells.map(|cell| cell.chars().count()).max()
        };
        let widths: Vec<usize> = (0..).map_while(width).collect();
        let lines = |row: &&Row| {
            let cells = row.cells.iter().zip(&widths);
            let line = joined(cells.map(|(cell, width)| format!("{cell:width$}")), "  ");
            let notes = joined(row.notes.iter().map(|note| format!("  {note}\n")), "");
            format!("{}\n{notes}", line.trim_end())
        };
        rows.iter().map(lines).collect()
    }
}

/// A cell that keeps its column when a script splits the line.
pub(crate) fn or_dash(text: Option<impl ToString>) -> String {
    let text = text.map(|text| text.to_string());
    text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headings_count_for_the_width_only_where_they_are_shown() {
        let row = vec!["a".to_owned(), "up".to_owned()];
        let table = Table::with_notes(&["NAME", "STATE"], [(row, vec!["slow".to_owned()])]);
        assert_eq!(table.text(false), "a  up\n  slow\n");
        assert_eq!(table.text(true), "NAME  STATE\na     up\n  slow\n");
    }
}
