//! The results as a Markdown table, and as an SVG chart.

use super::Row;
use super::cases::CASES;

/// Formats a value with about three significant digits.
pub(super) fn figure(value: Option<f64>) -> String {
    match value {
        None => "none".to_owned(),
        Some(value @ 30.0..) => format!("{value:.0}"),
        Some(value @ 10.0..) => format!("{value:.1}"),
        Some(value) => format!("{value:.2}"),
    }
}

/// Renders a Markdown table with a line for each case and a column for each contender.
pub(super) fn table(rows: &[Row]) -> String {
    let mut table = table_line("", rows.iter().map(|(name, _)| (*name).to_owned()));
    table += &table_line("---", rows.iter().map(|_| "---:".to_owned()));
    for (index, case) in CASES.iter().enumerate() {
        table += &table_line(case.name, rows.iter().map(|(_, values)| figure(values[index])));
    }
    table
}

fn table_line(label: &str, cells: impl Iterator<Item = String>) -> String {
    format!("| {label} | {} |\n", cells.collect::<Vec<_>>().join(" | "))
}

const PANEL_WIDTH: usize = 390;
const LABEL_WIDTH: usize = 125;
const LONGEST_BAR: f64 = 210.0;
const LINE_HEIGHT: usize = 20;

/// Renders an SVG chart with a panel of bars for each charted case, in two columns.
pub(super) fn chart(rows: &[Row]) -> String {
    let cases = CASES.iter().enumerate().filter(|(_, case)| case.is_charted());
    let panel_height = (rows.len() + 2) * LINE_HEIGHT;
    let mut shapes = String::new();
    let mut height = 0;
    for (panel, (index, case)) in cases.enumerate() {
        let left = 10 + panel % 2 * PANEL_WIDTH;
        let top = LINE_HEIGHT + panel / 2 * panel_height;
        shapes += &format!("<text x='{left}' y='{top}' font-weight='bold'>{}</text>\n", case.name);
        let largest = rows.iter().filter_map(|(_, values)| values[index]).fold(f64::MIN_POSITIVE, f64::max);
        for ((name, values), line) in rows.iter().zip(1..) {
            let x = left + LABEL_WIDTH;
            let y = top + line * LINE_HEIGHT;
            let width = (values[index].unwrap_or(0.0) / largest * LONGEST_BAR) as usize;
            let colour = if *name == "weft" { "#1f6feb" } else { "#a8b1bb" };
            shapes += &format!(
                "<text x='{left}' y='{y}'>{name}</text><rect x='{x}' y='{}' width='{width}' height='14' fill='{colour}'/><text x='{}' y='{y}'>{}</text>\n",
                y - 12,
                x + width + 5,
                figure(values[index])
            );
        }
        height = top + panel_height - LINE_HEIGHT;
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{}' height='{height}' font-family='sans-serif' font-size='13'>\n<rect width='100%' height='100%' fill='white'/>\n{shapes}</svg>\n",
        2 * PANEL_WIDTH + 10
    )
}
