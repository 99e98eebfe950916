//! The commands of `docs/reference/kubernetes.md`, so that the steps run what users read.

use super::lifecycle::CHART;

const PAGE: &str = include_str!("../../docs/reference/kubernetes.md");

/// Returns the arguments of the manual's line that starts with `helm` and `command`, adapted to the tests' chart and
/// image.
pub(crate) fn helm_arguments(command: &str) -> String {
    let line = PAGE.lines().filter_map(|line| line.strip_prefix("helm ")).find(|line| line.starts_with(command));
    line.unwrap().replace("dist/helm/weft", CHART).replace("REGISTRY/", "")
}

/// Returns the `--set` option that the manual's table of distributions gives in the row that starts with
/// `distribution`.
pub(crate) fn added_values(distribution: &str) -> &'static str {
    let row = PAGE.lines().find(|line| line.starts_with(&format!("| {distribution}"))).unwrap();
    row.split('`').find(|code| code.starts_with("--set ")).unwrap()
}
