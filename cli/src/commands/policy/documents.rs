//! Reads the documents of a YAML or JSON file, and remembers the line of each field.

use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use saphyr::{LoadableYamlNode, MarkedYaml, Scalar, YamlData};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Number, Value};
use weft_api::values::decoded;
use weft_rules::policy::Step;

use super::budget::{Budget, MAX_VALUES};

/// A document of a file, or an item of a Kubernetes list.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) value: Value,
    file: String,
    lines: Lines,
}

/// The line on which a value begins, and those of its parts.
#[derive(Debug)]
struct Lines {
    first: usize,
    parts: Vec<(Step, Lines)>,
}

impl Document {
    /// Returns `FILE:LINE` of a field, or of the nearest enclosing value if the field is missing.
    pub(crate) fn location(&self, path: &[Step]) -> String {
        let mut lines = &self.lines;
        for step in path {
            match lines.parts.iter().find(|(part, _)| part == step) {
                Some((_, part)) => lines = part,
                None => break,
            }
        }
        format!("{}:{}", self.file, lines.first)
    }

    /// Adds the document to `all`, or its items if it is a list such as `kubectl get -o yaml` prints.
    fn unpack(mut self, all: &mut Vec<Self>) -> anyhow::Result<()> {
        let kind = self.value.get("kind").and_then(Value::as_str);
        let has_items = self.value.get("items").is_some_and(Value::is_array);
        if !has_items || kind.is_some_and(|kind| !kind.ends_with("List")) {
            if !self.value.is_null() {
                all.push(self);
            }
            return Ok(());
        }
        let mut keys = self.value.as_object().into_iter().flat_map(Map::keys);
        if let Some(key) = keys.find(|key| !LIST_FIELDS.contains(&key.as_str())) {
            let location = self.location(&[Step::Key(key.clone())]);
            bail!("{location}: a list has no field `{key}`: check its indentation");
        }

        let step = Step::Key("items".to_owned());
        let mut lines =
            self.lines.parts.into_iter().find(|(part, _)| *part == step).into_iter().flat_map(|(_, items)| items.parts);
        let items = self.value.get_mut("items").and_then(Value::as_array_mut);
        for value in items.map(std::mem::take).unwrap_or_default() {
            let lines = lines.next().map(|(_, lines)| lines).unwrap_or(Lines::at(self.lines.first));
            let file = self.file.clone();
            Self { value, file, lines }.unpack(all)?;
        }
        Ok(())
    }
}

impl Lines {
    const fn at(first: usize) -> Self {
        Self { first, parts: Vec::new() }
    }
}

/// Returns the name of a file for messages.
pub(crate) fn name(file: &Path) -> String {
    if file == Path::new("-") { "<stdin>".to_owned() } else { file.display().to_string() }
}

/// Reads the documents in a file; `-` is standard input.
pub(crate) fn read(file: &Path) -> anyhow::Result<Vec<Document>> {
    let name = name(file);
    let input: io::Result<Box<dyn Read>> = if file == Path::new("-") {
        Ok(Box::new(io::stdin()))
    } else {
        std::fs::File::open(file).map(|file| Box::new(file) as Box<dyn Read>)
    };
    let mut bytes = Vec::new();
    let length = input
        .and_then(|input| input.take(MAX_POLICY_FILE_SIZE + 1).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {name}"))?;
    ensure!(
        length as u64 <= MAX_POLICY_FILE_SIZE,
        "{name} is longer than {} MiB: split it into several files",
        MAX_POLICY_FILE_SIZE >> 20
    );
    parse(&name, &decoded(&bytes).with_context(|| format!("cannot read {name}"))?)
}

/// Parses the documents in `text`, which was read from `file`.
pub(crate) fn parse(file: &str, text: &str) -> anyhow::Result<Vec<Document>> {
    let mut all = Vec::new();
    let mut source = Source { file, offset: 0 };
    let mut budget = Budget::of(text).map_err(|excess| anyhow!("{file}: {excess}"))?;
    for piece in pieces(text) {
        budget.spend(piece).map_err(|(line, excess)| anyhow!("{file}:{}: {excess}", source.offset + line))?;
        let documents = MarkedYaml::load_from_str(piece).map_err(|error| {
            let line = source.offset + error.marker().line();
            anyhow!("{file}:{line}: not valid YAML: {}", error.info())
        })?;
        for yaml in documents {
            let (value, lines) = source.convert(yaml)?;
            let file = file.to_owned();
            Document { value, file, lines }.unpack(&mut all)?;
        }
        source.offset += piece.matches('\n').count();
    }

    Ok(all)
}

/// Splits concatenated JSON documents, which the YAML parser does not accept. Any other text is returned whole.
fn pieces(text: &str) -> Vec<&str> {
    let mut documents = Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut pieces = Vec::new();
    let mut start = 0;
    while let Some(document) = documents.next() {
        let end = documents.byte_offset();
        match text.get(start..end) {
            Some(piece) if document.is_ok() && pieces.len() < MAX_VALUES => pieces.push(piece),
            Some(_) | None => return vec![text],
        }
        start = end;
    }
    pieces
}

/// A piece of a file.
struct Source<'a> {
    file: &'a str,
    /// The number of lines in the file before this piece.
    offset: usize,
}

impl Source<'_> {
    /// Converts a YAML value to JSON, and records the lines of its parts.
    fn convert(&self, yaml: MarkedYaml<'_>) -> anyhow::Result<(Value, Lines)> {
        let mut lines = Lines::at(self.offset + yaml.span.start.line());
        let refusal = |line: usize, cause: &str| anyhow!("{}:{line}: {cause}", self.file);
        let value = match yaml.data {
            YamlData::Value(value) => scalar(value),
            YamlData::Sequence(items) => {
                let mut values = Vec::new();
                for (index, item) in items.into_iter().enumerate() {
                    let (value, of_item) = self.convert(item)?;
                    values.push(value);
                    lines.parts.push((Step::Index(index), of_item));
                }
                Value::Array(values)
            }
            YamlData::Mapping(pairs) => {
                let mut values = Map::new();
                for (key, value) in pairs {
                    let (key, Lines { first, .. }) = self.convert(key)?;
                    let Value::String(key) = key else {
                        return Err(refusal(first, "a key is not a string: quote it"));
                    };
                    let (value, Lines { parts, .. }) = self.convert(value)?;
                    values.insert(key.clone(), value);
                    lines.parts.push((Step::Key(key), Lines { first, parts }));
                }
                Value::Object(merge(values).map_err(|cause| refusal(lines.first, cause))?)
            }
            YamlData::Representation(..) | YamlData::Tagged(..) | YamlData::Alias(_) | YamlData::BadValue => {
                return Err(refusal(lines.first, "weft does not support this tag or alias"));
            }
        };
        Ok((value, lines))
    }
}

fn scalar(scalar: Scalar<'_>) -> Value {
    match scalar {
        Scalar::Null => Value::Null,
        Scalar::Boolean(flag) => flag.into(),
        Scalar::Integer(number) => number.into(),
        // JSON has null for infinity, which as a port would allow all ports.
        Scalar::FloatingPoint(number) => {
            Number::from_f64(number.into_inner()).map_or_else(|| format!(".{number}").into(), Value::Number)
        }
        Scalar::String(text) => text.into_owned().into(),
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
            return Err("the merge key `<<` needs a mapping");
        };
        for (key, value) in other {
            pairs.entry(key).or_insert(value);
        }
    }
    Ok(pairs)
}

/// The file size limit in bytes; larger than any real policy file.
const MAX_POLICY_FILE_SIZE: u64 = 16 << 20;
/// The fields of a Kubernetes list.
const LIST_FIELDS: [&str; 4] = ["apiVersion", "kind", "metadata", "items"];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn values(text: &str) -> anyhow::Result<Vec<Value>> {
        let documents = parse("p.yaml", text)?.into_iter();
        Ok(documents.map(|document| document.value).collect())
    }

    #[test]
    fn manifests_are_read_from_documents_and_lists() {
        let text = "---\nkind: NetworkPolicy\nspec:\n  ports: [{port: 80}]\n---\nkind: List\nitems:\n- {a: \"1\"}\n- a: true\n---\n";
        let expected = [
            json!({ "kind": "NetworkPolicy", "spec": { "ports": [{ "port": 80 }] } }),
            json!({ "a": "1" }),
            json!({ "a": true }),
        ];
        assert_eq!(values(text).unwrap(), expected);
        assert_eq!(values(r#"{"a": [1]}"#).unwrap(), [json!({ "a": [1] })]);
    }

    #[test]
    fn documents_of_json_may_follow_each_other() {
        let text = "{\"a\": 1}\n{\n  \"b\": [2]\n}\n";
        let expected = [json!({ "a": 1 }), json!({ "b": [2] })];
        assert_eq!(values(text).unwrap(), expected);
        assert!(values("{\"a\": 1}\n{\"b\": ").is_err());
    }

    #[test]
    fn explicit_keys_override_those_of_a_merge_key() {
        let text = "all: &all {a: 1, b: 2}\none:\n  b: 3\n  <<: *all\nmore:\n  <<: [{c: 4}, *all]\n";
        let expected =
            json!({ "all": { "a": 1, "b": 2 }, "one": { "a": 1, "b": 3 }, "more": { "a": 1, "b": 2, "c": 4 } });
        assert_eq!(values(text).unwrap(), [expected]);
        assert!(values("<<: 1").is_err());
    }

    #[test]
    fn a_malformed_file_is_reported_with_its_name_and_line() {
        for (text, message) in [
            ("a: 1\nb: ]", "p.yaml:2: not valid YAML"),
            ("a: 1\n1: 2", "p.yaml:2: a key is not a string"),
            ("a: 1\r\nb: 2\r\na: 3", "p.yaml:3: not valid YAML: duplicated key"),
            ("{}\n{\n\"a\": 1,\n\"a\": 2}", "p.yaml:4: not valid YAML: duplicated key"),
            ("kind: List\nitems: []\nspec: {}", "p.yaml:3: a list has no field `spec`"),
        ] {
            let error = values(text).unwrap_err().to_string();
            assert!(error.starts_with(message), "{error}");
        }
    }
}
