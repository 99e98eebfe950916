//! The labels of a command line.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use weft_api::policy::check_label;

/// `role=db`
pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or_else(|| format!("{text:?} is not a label, such as role=db"))?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Collects labels, none of which may be lost or unable to match.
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
    fn a_label_that_would_not_count_is_refused() {
        let roles = |values: [&str; 2]| labels(values.map(|v| ("role".to_owned(), v.to_owned())));
        assert_eq!(roles(["db", "db"]).unwrap().len(), 1);
        for (values, cause) in [(["db", "web"], "choose one"), (["db\r", "db\r"], "control character")] {
            assert!(roles(values).unwrap_err().to_string().contains(cause));
        }
    }
}
