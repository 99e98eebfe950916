//! The results as a Markdown table, and as an SVG chart.

use super::Row;
use xtask::iperf::median;

/// Formats a value with about three significant digits.
pub(crate) fn figure(value: Option<f64>) -> String {
    match value {
        None => "none".to_owned(),
        Some(value @ 30.0..) => format!("{value:.0}"),
        Some(value @ 10.0..) => format!("{value:.1}"),
        Some(value) => format!("{value:.2}"),
    }
}

/// Returns the median of the rounds that have a value.
pub(crate) fn middle(rounds: &[Option<f64>]) -> Option<f64> {
    median(rounds.iter().flatten().copied().collect())
}

/// Renders three Markdown tables: the values, the first contender's ratios to the others, and theirs to the last one.
pub(super) fn tables(names: &[&str], rows: &[Row]) -> String {
    let ([first, after_first @ ..], [before_last @ .., last]) = (names, names) else { return String::new() };
    let mut values = table_head("", names);
    let mut of_first = table_head(&format!("{first}, divided by"), after_first);
    let mut to_last = table_head(&format!("divided by {last}"), before_last);
    for (case, all) in rows {
        let ([first, after_first @ ..], [before_last @ .., last]) = (&all[..], &all[..]) else { continue };
        values += &table_line(case.name, all.iter().map(|rounds| spread(rounds.iter().flatten().copied())));
        of_first += &table_line(case.name, after_first.iter().map(|rounds| ratio(first, rounds)));
        to_last += &table_line(case.name, before_last.iter().map(|rounds| ratio(rounds, last)));
    }
    format!("{values}\n{of_first}\n{to_last}")
}

/// Formats the median of the ratios within each round, with the least and the greatest.
pub(crate) fn ratio(ours: &[Option<f64>], theirs: &[Option<f64>]) -> String {
    let ratios = ours.iter().zip(theirs).filter_map(|(ours, theirs)| Some((*ours)? / (*theirs)?));
    spread(ratios.filter(|ratio| ratio.is_finite()))
}

/// Formats the median of some values, with the least and the greatest.
fn spread(values: impl Iterator<Item = f64>) -> String {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let [least, most] = [values.first(), values.last()].map(|value| figure(value.copied()));
    match median(values) {
        Some(middle) if least != most => format!("{} ({least}–{most})", figure(Some(middle))),
        middle => figure(middle),
    }
}

fn table_head(label: &str, names: &[&str]) -> String {
    table_line(label, names.iter().map(|name| (*name).to_owned()))
        + &table_line("---", names.iter().map(|_| "---:".to_owned()))
}

fn table_line(label: &str, cells: impl Iterator<Item = String>) -> String {
    format!("| {label} | {} |\n", cells.collect::<Vec<_>>().join(" | "))
}

const PANEL_WIDTH: usize = 390;
const LABEL_WIDTH: usize = 125;
const LONGEST_BAR: f64 = 210.0;
const LINE_HEIGHT: usize = 20;

/// Renders an SVG chart with a panel of bars for each charted case, in two columns.
pub(super) fn chart(names: &[&str], rows: &[Row]) -> String {
    let cases = rows.iter().filter(|(case, _)| case.is_charted());
    let panel_height = (names.len() + 2) * LINE_HEIGHT;
    let mut shapes = String::new();
    let mut height = 0;
    for (panel, (case, values)) in cases.enumerate() {
        let left = 10 + panel % 2 * PANEL_WIDTH;
        let top = LINE_HEIGHT + panel / 2 * panel_height;
        shapes += &format!("<text x='{left}' y='{top}' font-weight='bold'>{}</text>\n", case.name);
        let largest = values.iter().filter_map(|rounds| middle(rounds)).fold(f64::MIN_POSITIVE, f64::max);
        for ((name, rounds), line) in names.iter().zip(values).zip(1..) {
            let x = left + LABEL_WIDTH;
            let y = top + line * LINE_HEIGHT;
            let width = (middle(rounds).unwrap_or(0.0) / largest * LONGEST_BAR) as usize;
            let colour = if *name == "weft" || name.starts_with("trusted") { "#1f6feb" } else { "#a8b1bb" };
            shapes += &format!(
                "<text x='{left}' y='{y}'>{name}</text><rect x='{x}' y='{}' width='{width}' height='14' fill='{colour}'/><text x='{}' y='{y}'>{}</text>\n",
                y - 12,
                x + width + 5,
                figure(middle(rounds))
            );
        }
        height = top + panel_height - LINE_HEIGHT;
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{}' height='{height}' font-family='sans-serif' font-size='13'>\n<rect width='100%' height='100%' fill='white'/>\n{shapes}</svg>\n",
        2 * PANEL_WIDTH + 10
    )
}
