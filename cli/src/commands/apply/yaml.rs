//! Writes documents as YAML that any parser reads alike, and the fields in which two of them differ.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_terminal::output::lines;

/// The words that some version of YAML does not read as strings.
const KEYWORDS: [&str; 12] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity"];

pub(super) fn document(value: &Value) -> String {
    lines(block(value))
}

/// Returns a line for each field below `path` that differs.
pub(super) fn differences(path: &str, before: &Value, after: &Value) -> Vec<String> {
    match (before, after) {
        _ if before == after => Vec::new(),
        (Value::Object(old), Value::Object(new)) => {
            let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
            keys.into_iter().flat_map(|key| differences(&format!("{path}.{key}"), &before[key], &after[key])).collect()
        }
        _ => vec![format!("    {}: {before} -> {after}", path.trim_start_matches('.'))],
    }
}

fn block(value: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, value) in value.as_object().into_iter().flatten() {
        match inline(value) {
            Some(text) => lines.push(format!("{}: {text}", string(key))),
            None => {
                lines.push(format!("{}:", string(key)));
                lines.extend(block(value).iter().map(|line| format!("  {line}")));
            }
        }
    }
    for item in value.as_array().into_iter().flatten() {
        let own = inline(item).map_or_else(|| block(item), |text| vec![text]);
        lines.extend(
            own.iter().enumerate().map(|(index, line)| format!("{} {line}", if index == 0 { '-' } else { ' ' })),
        );
    }
    lines
}

/// Formats a value that has no parts.
fn inline(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(string(text)),
        Value::Array(items) => items.is_empty().then(|| value.to_string()),
        Value::Object(fields) => fields.is_empty().then(|| value.to_string()),
        Value::Null | Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
    }
}

fn string(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !KEYWORDS.contains(&text.to_lowercase().as_str());
    if is_plain { text.to_owned() } else { Value::from(text).to_string() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::policy::documents::parse;

    #[test]
    fn what_is_written_reads_as_the_same() {
        let texts = ["", "No", "null", "1e3", "80:80", "a: b", "a #b", "two\nlines", "*x", "---", "ü\"\\"];
        let value = json!({ "texts": texts, "7": [{ "a": {}, "b": [[1, true], []] }, {}] });
        assert_eq!(parse("file", &document(&value)).unwrap()[0].value, value);
    }
}
