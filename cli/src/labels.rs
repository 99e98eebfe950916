//! Parses and checks the container labels that `--label` gives.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use weft_api::policy::check_label;

/// Parses a label such as `role=db` into its key and value.
pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or_else(|| format!("{text:?} is not a label, such as role=db"))?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Collects labels into a map. Fails if a label is invalid, or if one key has two different values.
pub(crate) fn labels(given: impl IntoIterator<Item = (String, String)>) -> anyhow::Result<BTreeMap<String, String>> {
    let mut labels = BTreeMap::new();
    for (key, value) in given {
        check_label(&key, &value).map_err(|error| anyhow!("{key:?}: {error}"))?;
        if let Some(first) = labels.get(&key).filter(|first| **first != value) {
            bail!("the label {key} is given as {first:?} and as {value:?}: choose one value");
        }
        labels.insert(key, value);
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_or_invalid_labels_are_refused() {
        let roles = |values: [&str; 2]| labels(values.map(|v| ("role".to_owned(), v.to_owned())));
        assert_eq!(roles(["db", "db"]).unwrap().len(), 1);
        for (values, cause) in [(["db", "web"], "choose one"), (["db\r", "db\r"], "control character")] {
            assert!(roles(values).unwrap_err().to_string().contains(cause));
        }
    }
}
