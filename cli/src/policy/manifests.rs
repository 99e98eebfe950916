//! Reads manifests from YAML, which includes JSON.

use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use saphyr::{LoadableYamlNode, Scalar, Yaml};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Value};
use weft_api::values::decoded;

/// The manifests in a file, as consecutive documents or as a list; `-` is standard input.
pub(super) fn read(file: &Path) -> anyhow::Result<Vec<Value>> {
    let mut bytes = Vec::new();
    let input: io::Result<Box<dyn Read>> = match file.to_str() {
        Some("-") => Ok(Box::new(io::stdin())),
        _ => std::fs::File::open(file).map(|file| Box::new(file) as Box<dyn Read>),
    };
    let read = input.and_then(|input| input.take(MAX_FILE).read_to_end(&mut bytes));
    read.with_context(|| format!("cannot read {}", file.display()))?;
    parse(file, &decoded(&bytes))
}

/// Parses the manifests in `text`, which was read from `file`.
pub(crate) fn parse(file: &Path, text: &str) -> anyhow::Result<Vec<Value>> {
    let file = file.display();
    let documents = pieces(text).into_iter().map(Yaml::load_from_str);
    let documents = documents.collect::<Result<Vec<_>, _>>();
    let documents = documents.with_context(|| format!("{file} is not valid YAML"))?;
    let values = documents.into_iter().flatten().map(value);
    let values = values.collect::<Result<Vec<_>, _>>();
    let values =
        values.map_err(|what| anyhow!("{file} has {what}, which weft does not support"))?;
    let manifests = values.into_iter().flat_map(|mut value| {
        match value.get_mut("items").map(Value::take) {
            // `kubectl get networkpolicies -o yaml` makes a list.
            Some(Value::Array(items)) => items,
            _ => vec![value],
        }
    });
    let manifests: Vec<Value> = manifests.filter(|value| !value.is_null()).collect();
    ensure!(!manifests.is_empty(), "there is no policy in {file}");
    Ok(manifests)
}

/// JSON documents may follow each other directly, whereas YAML needs a separator line.
fn pieces(text: &str) -> Vec<&str> {
    let mut documents = Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let (mut pieces, mut begin) = (Vec::new(), 0);
    while let Some(document) = documents.next() {
        let end = documents.byte_offset();
        match text.get(begin..end) {
            Some(piece) if document.is_ok() => pieces.push(piece),
            Some(_) | None => return vec![text],
        }
        begin = end;
    }
    pieces
}

fn value(yaml: Yaml<'_>) -> Result<Value, &'static str> {
    match yaml {
        Yaml::Value(scalar) => Ok(match scalar {
            Scalar::Null => Value::Null,
            Scalar::Boolean(is) => is.into(),
            Scalar::Integer(number) => number.into(),
            Scalar::FloatingPoint(number) => number.into_inner().into(),
            Scalar::String(text) => text.into_owned().into(),
        }),
        Yaml::Sequence(items) => items.into_iter().map(value).collect(),
        Yaml::Mapping(pairs) => {
            let pairs = pairs.into_iter().map(|(key, of)| {
                let key = value(key)?;
                let key = key.as_str().ok_or("a key that is not a string")?;
                Ok((key.to_owned(), value(of)?))
            });
            let pairs: Result<Map<_, _>, &str> = pairs.collect();
            merge(pairs?).map(Value::Object)
        }
        Yaml::Representation(..) | Yaml::Tagged(..) | Yaml::Alias(_) | Yaml::BadValue => {
            Err("a tag or an alias")
        }
    }
}

/// Merges in the mappings under the key `<<`, without overriding existing keys.
fn merge(mut pairs: Map<String, Value>) -> Result<Map<String, Value>, &'static str> {
    let others = match pairs.remove("<<") {
        None => return Ok(pairs),
        Some(Value::Array(others)) => others,
        Some(other) => vec![other],
    };
    for other in others {
        let Value::Object(other) = other else {
            return Err("a merge key without a mapping");
        };
        for (key, value) in other {
            pairs.entry(key).or_insert(value);
        }
    }
    Ok(pairs)
}

/// The file size limit in bytes; larger than any real policy file.
const MAX_FILE: u64 = 16 << 20;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn manifests_are_read_from_documents_and_lists() {
        let text = "---\nkind: NetworkPolicy\nspec:\n  ports: [{port: 80}]\n---\nkind: List\nitems:\n- {a: \"1\"}\n- a: true\n---\n";
        let expected = [
            json!({ "kind": "NetworkPolicy", "spec": { "ports": [{ "port": 80 }] } }),
            json!({ "a": "1" }),
            json!({ "a": true }),
        ];
        assert_eq!(parse(Path::new("p"), text).unwrap(), expected);
        assert_eq!(
            parse(Path::new("p"), r#"{"a": [1]}"#).unwrap(),
            [json!({ "a": [1] })]
        );
    }

    #[test]
    fn documents_of_json_may_follow_each_other() {
        let text = "{\"a\": 1}\n{\n  \"b\": [2]\n}\n";
        let expected = [json!({ "a": 1 }), json!({ "b": [2] })];
        assert_eq!(parse(Path::new("p"), text).unwrap(), expected);
        assert!(parse(Path::new("p"), "{\"a\": 1}\n{\"b\": ").is_err());
    }

    #[test]
    fn what_a_merge_key_brings_yields_to_what_is_there() {
        let text =
            "all: &all {a: 1, b: 2}\none:\n  b: 3\n  <<: *all\nmore:\n  <<: [{c: 4}, *all]\n";
        let expected = json!({ "all": { "a": 1, "b": 2 }, "one": { "a": 1, "b": 3 }, "more": { "a": 1, "b": 2, "c": 4 } });
        assert_eq!(parse(Path::new("p"), text).unwrap(), [expected]);
        assert!(parse(Path::new("p"), "<<: 1").is_err());
    }

    #[test]
    fn what_is_no_manifest_is_said_with_its_file() {
        for (text, said) in [
            ("", "there is no policy in p.yaml"),
            ("a: [", "p.yaml is not valid YAML"),
            ("1: 2", "p.yaml has a key that is not a string"),
        ] {
            let error = parse(Path::new("p.yaml"), text).unwrap_err().to_string();
            assert!(error.starts_with(said), "{error}");
        }
    }
}
