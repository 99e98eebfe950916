//! Formats the Unix times of problems and events, alike in the router's texts and in its clients.

use std::time::{Duration, UNIX_EPOCH};

/// Formats a Unix time as `2026-12-30 14:05 UTC`.
pub fn utc(seconds: u64) -> String {
    let full = rfc3339(seconds).replace('T', " ");
    format!("{} UTC", full.rsplit_once(':').map_or("", |(minutes, _)| minutes))
}

/// Formats a Unix time as `2026-12-30T14:05:09Z`. A time beyond the year 9999 becomes that year's last second.
pub fn rfc3339(seconds: u64) -> String {
    const END_OF_9999: u64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.min(END_OF_9999))).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utc_formats_dates_across_leap_years() {
        for (seconds, text) in [
            (0, "1970-01-01 00:00 UTC"),
            (951_868_799, "2000-02-29 23:59 UTC"),
            (1_798_761_600, "2027-01-01 00:00 UTC"),
            (4_107_542_400, "2100-03-01 00:00 UTC"),
        ] {
            assert_eq!(utc(seconds), text);
        }
    }
}
