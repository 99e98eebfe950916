//! Parses human-readable rates.

use super::AttachError;

/// The label of a container that limits its traffic in each direction: `50M`.
pub(super) const BANDWIDTH_LABEL: &str = "weft.bandwidth";
/// The lowest rate limit that is accepted, in bits per second. Below it no packet gets through.
const MIN_BANDWIDTH: u64 = 8_000;

/// Parses a bandwidth such as `50M` into bits per second.
pub fn parse_bandwidth(text: &str) -> Result<u64, AttachError> {
    parse(text).ok_or_else(|| AttachError::Bandwidth(text.to_owned()))
}

/// Parses `500k`, `50M`, `1G` or `tc`'s form `50Mbit` into bits per second. Rejects rates below [`MIN_BANDWIDTH`].
fn parse(text: &str) -> Option<u64> {
    let text = text.trim().to_lowercase();
    let text = ["bit/s", "bps", "bit"].iter().find_map(|unit| text.strip_suffix(unit)).unwrap_or(&text);
    let units = [('k', 1_000), ('m', 1_000_000), ('g', 1_000_000_000)];
    let with_unit = units.iter().find_map(|(unit, multiplier)| Some((text.strip_suffix(*unit)?, *multiplier)));
    let (number, multiplier) = with_unit.unwrap_or((text, 1));
    let bits = number.trim().parse::<u64>().ok()?.checked_mul(multiplier)?;
    (bits >= MIN_BANDWIDTH).then_some(bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_read_in_every_usual_form() {
        for (text, expected) in [
            ("50M", Some(50_000_000)),
            ("50 mbit", Some(50_000_000)),
            ("1Gbps", Some(1_000_000_000)),
            ("500k", Some(500_000)),
            ("64000", Some(64_000)),
            ("10", None),
            ("fast", None),
            ("", None),
            ("99999999999999G", None),
        ] {
            assert_eq!(parse(text), expected, "{text}");
        }
    }
}
