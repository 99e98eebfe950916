//! Writes documents as YAML that any parser reads alike, and the fields in which two of them differ.

use std::collections::BTreeSet;

use serde_json::Value;

/// Formats a document. Strings that any version of YAML reads as another type are quoted.
pub(super) fn document(value: &Value) -> anyhow::Result<String> {
    let options = serde_saphyr::ser_options! { compact_list_indent: false, prefer_block_scalars: false };
    Ok(serde_saphyr::to_string_with_options(value, options)?)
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::policy::documents::parse;

    #[test]
    fn what_is_written_reads_as_the_same() {
        let texts = ["", "No", "null", "1e3", "80:80", "a: b", "a #b", "two\nlines", "*x", "---", "ü\"\\"];
        let value = json!({ "texts": texts, "7": [{ "a": {}, "b": [[1, true], []] }, {}] });
        assert_eq!(parse("file", &document(&value).unwrap()).unwrap()[0].value, value);
    }

    #[test]
    fn what_yaml_1_1_reads_as_another_type_is_quoted() {
        for text in ["no", "On", "y", "22:22", "010", "1_000", "2026-01-01"] {
            assert_ne!(document(&json!([text])).unwrap(), format!("- {text}\n"));
        }
    }
}
