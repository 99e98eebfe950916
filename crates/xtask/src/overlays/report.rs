//! The results as a Markdown table, and as an SVG chart.

use super::Row;
use super::cases::CASES;

/// A value with about three digits.
pub(super) fn figure(value: Option<f64>) -> String {
    match value {
        None => "none".to_owned(),
        Some(value @ 30.0..) => format!("{value:.0}"),
        Some(value @ 10.0..) => format!("{value:.1}"),
        Some(value) => format!("{value:.2}"),
    }
}

/// A line for each case, and a column for each contender.
pub(super) fn table(rows: &[Row]) -> String {
    let line = |first: &str, cell: &dyn Fn(&Row) -> String| {
        let cells: Vec<_> = rows.iter().map(cell).collect();
        format!("| {first} | {} |\n", cells.join(" | "))
    };
    let mut table = line("", &|(name, _)| (*name).to_owned()) + &line("---", &|_| "---:".to_owned());
    for (at, case) in CASES.iter().enumerate() {
        table += &line(case.name, &|(_, values)| figure(values[at]));
    }
    table
}

const PANEL_WIDTH: usize = 390;
const LABEL_WIDTH: usize = 125;
const LONGEST_BAR: f64 = 210.0;
const LINE: usize = 20;

/// A panel of bars for each of the cases that matter most, two abreast.
pub(super) fn chart(rows: &[Row]) -> String {
    let cases = CASES.iter().enumerate().filter(|(_, case)| case.is_charted());
    let panel_height = (rows.len() + 2) * LINE;
    let (mut shapes, mut height) = (String::new(), 0);
    for (panel, (at, case)) in cases.enumerate() {
        let (left, top) = (10 + panel % 2 * PANEL_WIDTH, LINE + panel / 2 * panel_height);
        shapes += &format!("<text x='{left}' y='{top}' font-weight='bold'>{}</text>\n", case.name);
        let most = rows.iter().filter_map(|(_, values)| values[at]).fold(f64::MIN_POSITIVE, f64::max);
        for ((name, values), line) in rows.iter().zip(1..) {
            let (x, y) = (left + LABEL_WIDTH, top + line * LINE);
            let width = (values[at].unwrap_or(0.0) / most * LONGEST_BAR) as usize;
            let colour = if *name == "weft" { "#1f6feb" } else { "#a8b1bb" };
            shapes += &format!(
                "<text x='{left}' y='{y}'>{name}</text><rect x='{x}' y='{}' width='{width}' height='14' fill='{colour}'/><text x='{}' y='{y}'>{}</text>\n",
                y - 12,
                x + width + 5,
                figure(values[at])
            );
        }
        height = top + panel_height - LINE;
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{}' height='{height}' font-family='sans-serif' font-size='13'>\n<rect width='100%' height='100%' fill='white'/>\n{shapes}</svg>\n",
        2 * PANEL_WIDTH + 10
    )
}
