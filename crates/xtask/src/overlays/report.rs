//! The results as a Markdown table, and as an SVG chart.

use super::Row;
use crate::iperf::median;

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

/// Renders two Markdown tables: the medians, and the first contender's ratios to each of the others.
pub(super) fn tables(names: &[&str], rows: &[Row]) -> String {
    let Some((first, others)) = names.split_first() else { return String::new() };
    let mut medians = table_head("", names);
    let mut ratios = table_head(&format!("{first}, divided by"), others);
    for (case, values) in rows {
        medians += &table_line(case.name, values.iter().map(|rounds| figure(middle(rounds))));
        ratios += &table_line(case.name, values[1..].iter().map(|rounds| ratio(&values[0], rounds)));
    }
    format!("{medians}\n{ratios}")
}

/// Formats the median of the ratios within each round, with the least and the greatest.
pub(crate) fn ratio(ours: &[Option<f64>], theirs: &[Option<f64>]) -> String {
    let mut ratios: Vec<f64> = ours
        .iter()
        .zip(theirs)
        .filter_map(|(ours, theirs)| Some((*ours)? / (*theirs)?))
        .filter(|ratio| ratio.is_finite())
        .collect();
    ratios.sort_by(f64::total_cmp);
    match (median(ratios.clone()), ratios.first(), ratios.last()) {
        (Some(median), Some(least), Some(most)) => format!("{median:.2} ({least:.2}–{most:.2})"),
        _ => "none".to_owned(),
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
            let colour = if *name == "weft" { "#1f6feb" } else { "#a8b1bb" };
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
