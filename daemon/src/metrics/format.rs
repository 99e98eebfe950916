//! The two text formats of metrics, and which one a client wants.

use axum::http::{HeaderMap, header};

/// A text format of metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// OpenMetrics 1.0.
    OpenMetrics,
    /// Prometheus' own, which every tool reads.
    Prometheus,
}

impl Format {
    /// Returns the format for a request: OpenMetrics if `Accept` names it with at least the quality of plain text.
    pub(crate) fn wanted(headers: &HeaderMap) -> Self {
        let open = quality(headers, "application/openmetrics-text");
        if open > 0.0 && open >= quality(headers, "text/plain") { Self::OpenMetrics } else { Self::Prometheus }
    }

    /// Returns the format's `Content-Type`.
    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Converts OpenMetrics text. The samples are the same in both; Prometheus' format has no units and no end, and
    /// describes a counter by the name of its samples.
    pub(crate) fn convert(self, text: String) -> String {
        if self == Self::OpenMetrics {
            return text;
        }
        let mut converted = String::with_capacity(text.len());
        let mut help = "";
        for line in text.split_inclusive('\n') {
            match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
                ["#", "HELP", _, text] => help = text,
                ["#", "TYPE", name, kind] => {
                    let total = if kind == "counter\n" { "_total" } else { "" };
                    converted += &format!("# HELP {name}{total} {help}# TYPE {name}{total} {kind}");
                }
                ["#", ..] => {}
                _ => converted += line,
            }
        }
        converted
    }
}

/// Returns the highest quality that the `Accept` headers give a media type, or 0 if they do not name it.
fn quality(headers: &HeaderMap, media_type: &str) -> f32 {
    let values = headers.get_all(header::ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
    let mut highest = 0.0_f32;
    for range in values.flat_map(|value| value.split(',')) {
        let mut parts = range.split(';').map(str::trim);
        if parts.next().is_some_and(|first| first.eq_ignore_ascii_case(media_type)) {
            let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
            highest = highest.max(weight.unwrap_or(1.0));
        }
    }
    highest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accept_header_selects_the_format() {
        for (accept, format) in [
            ("*/*", Format::Prometheus),
            ("text/plain", Format::Prometheus),
            ("application/openmetrics-text;q=0", Format::Prometheus),
            ("application/openmetrics-text;q=0.2, text/plain;version=0.0.4", Format::Prometheus),
            ("application/openmetrics-text", Format::OpenMetrics),
            (
                "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
                Format::OpenMetrics,
            ),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            assert_eq!(Format::wanted(&headers), format, "{accept}");
        }
        assert_eq!(Format::wanted(&HeaderMap::new()), Format::Prometheus);
    }

    #[test]
    fn a_counter_is_described_by_the_name_of_its_samples() {
        let open = "# HELP a_bytes Sent here.\n# TYPE a_bytes counter\n# UNIT a_bytes bytes\na_bytes_total 1\n# EOF\n";
        assert_eq!(
            Format::Prometheus.convert(open.to_owned()),
            "# HELP a_bytes_total Sent here.\n# TYPE a_bytes_total counter\na_bytes_total 1\n"
        );
    }
}
