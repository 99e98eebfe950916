//! The commands of `docs/kubernetes.md`, so that the steps run what users read.

use super::lifecycle::CHART;

const PAGE: &str = include_str!("../../docs/kubernetes.md");

/// The arguments of the line that begins with `helm` and this command, for the chart and the image of the tests.
pub(crate) fn helm_arguments(command: &str) -> String {
    let line = PAGE.lines().filter_map(|line| line.strip_prefix("helm ")).find(|line| line.starts_with(command));
    line.unwrap().replace("dist/helm/weft", CHART).replace("REGISTRY/", "")
}

/// The values that the table of distributions adds to the installation in the row with this beginning.
pub(crate) fn added_values(distribution: &str) -> &'static str {
    let row = PAGE.lines().find(|line| line.starts_with(&format!("| {distribution}"))).unwrap();
    row.split('`').find(|code| code.starts_with("--set ")).unwrap()
}
