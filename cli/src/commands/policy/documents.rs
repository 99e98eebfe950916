//! Reads the documents of a YAML or JSON file, and remembers the line of each field.

use std::fmt;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use serde::de::{self, Deserialize, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Deserializer, Map, Value};
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{MessageFormatter, NonFiniteFloatPolicy, Options, Spanned, TagPolicy, UserMessageFormatter};
use weft_api::values::decoded;
use weft_rules::policy::Step;

/// A document of a file, or an item of a Kubernetes list.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) value: Value,
    file: String,
    /// The number of lines in the file before the piece in which `lines` are counted.
    offset: u64,
    lines: Lines,
}

/// The line on which a value begins, and those of its parts.
#[derive(Debug)]
struct Lines {
    first: u64,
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
        format!("{}:{}", self.file, self.offset + lines.first)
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
        for value in items.map_or_default(std::mem::take) {
            let lines = lines.next().map(|(_, lines)| lines).unwrap_or(Lines::at(self.lines.first));
            let file = self.file.clone();
            Self { value, file, offset: self.offset, lines }.unpack(all)?;
        }
        Ok(())
    }
}

impl Lines {
    const fn at(first: u64) -> Self {
        Self { first, parts: Vec::new() }
    }

    /// Counts the value and all values within it.
    fn count(&self) -> usize {
        1 + self.parts.iter().map(|(_, part)| part.count()).sum::<usize>()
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
    let mut offset = 0;
    let mut remaining_values = MAX_VALUES;
    for piece in pieces(text) {
        let documents: Vec<Spanned<Node>> =
            serde_saphyr::from_str_multiple_with_options(piece, options(remaining_values)).map_err(|error| {
                let line = offset + error.location().map_or(1, |location| location.line());
                anyhow!("{file}:{line}: {}", cause(&error))
            })?;
        for document in documents {
            let lines = Lines { first: document.referenced.line(), parts: document.value.parts };
            remaining_values = remaining_values.saturating_sub(lines.count());
            Document { value: document.value.value, file: file.to_owned(), offset, lines }.unpack(&mut all)?;
        }
        offset += piece.matches('\n').count() as u64;
    }
    Ok(all)
}

/// Returns the options for YAML 1.2, with limits on what a piece of a file may cost.
fn options(max_values: usize) -> Options {
    serde_saphyr::options! {
        // Otherwise the label `no` would be false.
        strict_booleans: true,
        allow_numeric_underscores: false,
        // Kubernetes reads `010` as 8, and YAML 1.2 as 10.
        leading_zero_numbers_as_strings: true,
        lowercase_radix_prefixes_only: true,
        // JSON has null for infinity, which as a port would allow all ports.
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        tag_policy: TagPolicy::RejectUnsupportedAndBinary,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_depth: MAX_DEPTH,
            max_nodes: max_values,
            max_documents: max_values,
            max_merge_keys: max_values,
            max_total_scalar_bytes: MAX_TEXT_SIZE,
            // One anchor may well serve all rules of a file.
            enforce_alias_anchor_ratio: false,
        },
    }
}

fn cause(error: &serde_saphyr::Error) -> String {
    match error.budget_breach() {
        Some(BudgetBreach::Depth { .. }) => {
            format!("this is nested more than {MAX_DEPTH} levels deep, which is too deep for a policy")
        }
        Some(_) => "there are too many values, counting each alias as its contents: split the file".to_owned(),
        None => format!("not valid YAML: {}", UserMessageFormatter.format_message(error.original_error())),
    }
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

/// A YAML value as JSON, with the lines of its parts.
struct Node {
    value: Value,
    parts: Vec<(Step, Lines)>,
}

impl Node {
    fn scalar(value: impl Into<Value>) -> Self {
        Self { value: value.into(), parts: Vec::new() }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: de::Deserializer<'de>>(yaml: D) -> Result<Self, D::Error> {
        yaml.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON has too")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::scalar(()))
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Node, E> {
        Ok(Node::scalar(flag))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Node, E> {
        Ok(Node::scalar(number))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Node, E> {
        Ok(Node::scalar(number))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Node, E> {
        Ok(Node::scalar(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(Node::scalar(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        let mut values = Vec::new();
        let mut parts = Vec::new();
        while let Some(item) = items.next_element::<Spanned<Node>>()? {
            parts.push((Step::Index(values.len()), Lines { first: item.referenced.line(), parts: item.value.parts }));
            values.push(item.value.value);
        }
        Ok(Node { value: values.into(), parts })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Node, A::Error> {
        let mut values = Map::new();
        let mut parts = Vec::new();
        while let Some((key, node)) = pairs.next_entry::<Spanned<Key>, Node>()? {
            parts.push((Step::Key(key.value.0.clone()), Lines { first: key.referenced.line(), parts: node.parts }));
            values.insert(key.value.0, node.value);
        }
        Ok(Node { value: values.into(), parts })
    }
}

/// The key of a mapping.
struct Key(String);

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: de::Deserializer<'de>>(yaml: D) -> Result<Self, D::Error> {
        let Value::String(key) = Value::deserialize(yaml)? else {
            return Err(de::Error::custom("a key is not a string: quote it"));
        };
        Ok(Self(key))
    }
}

/// The deepest nesting in a policy file. A list of policies with the fields that Kubernetes adds has fewer than 20
/// levels.
const MAX_DEPTH: usize = 64;
/// The most keys and values in a policy file. A usual policy has 60, and a network has at most 4,096 policies.
const MAX_VALUES: usize = 500_000;
/// The most bytes in all strings of a policy file, counting each alias as its contents.
const MAX_TEXT_SIZE: usize = 32 << 20;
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
    fn scalars_are_read_by_the_rules_of_yaml_1_2() {
        let text = "[no, on, y, true, ~, 0x10, 010, -1, 1.5, 1_000, 80:80, .inf, !!str 80]";
        let expected = json!(["no", "on", "y", true, null, 16, "010", -1, 1.5, "1_000", "80:80", ".inf", "80"]);
        assert_eq!(values(text).unwrap(), [expected]);
        assert!(values("a: !other 1").is_err());
    }

    #[test]
    fn a_field_is_located_in_any_document() {
        let path = [Step::Key("a".to_owned()), Step::Index(1)];
        for (text, location) in [("b: 1\n---\na:\n- 1\n- 2", "p.yaml:5"), ("{\n}\n{\"a\": [1,\n2]}", "p.yaml:4")] {
            assert_eq!(parse("p.yaml", text).unwrap()[1].location(&path), location);
        }
    }

    /// Builds YAML with a chain of anchors, each of which refers `times` times to the previous one.
    fn aliases(anchors: usize, times: usize) -> String {
        let mut text = "a0: &a0 x\n".to_owned();
        for n in 1..anchors {
            let items = format!("*a{},", n - 1).repeat(times);
            text += &format!("a{n}: &a{n} [{items}]\n");
        }
        text
    }

    fn assert_refused(text: &str, cause: &str) {
        let error = values(text).map(drop).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }

    #[test]
    fn depth_is_bounded_with_and_without_aliases() {
        values(&"- ".repeat(MAX_DEPTH)).unwrap();
        assert_refused(&"- ".repeat(100_000), "too deep");
        assert_refused(&aliases(100, 1), "too deep");
    }

    #[test]
    fn values_are_bounded_with_and_without_aliases() {
        values(&aliases(4, 9)).unwrap();
        values(&aliases(2, 1000)).unwrap();
        values(&"---\na: 1\n".repeat(4096)).unwrap();
        assert_refused(&aliases(12, 9), "too many values");
        assert_refused(&format!("a: &a {}\nb: [{}]", "x".repeat(64_000), "*a,".repeat(999)), "too many values");
        assert_refused(&format!("[{}1]\n", "1,".repeat(MAX_VALUES / 2)).repeat(2), "too many values");
    }

    #[test]
    fn a_malformed_file_is_reported_with_its_name_and_line() {
        for (text, message) in [
            ("a: 1\nb: ]", "p.yaml:2: not valid YAML"),
            ("a: 1\n1: 2", "p.yaml:2: not valid YAML: a key is not a string"),
            ("a: 1\r\nb: 2\r\na: 3", "p.yaml:3: not valid YAML: duplicate mapping key"),
            ("{}\n{\n\"a\": 1,\n\"a\": 2}", "p.yaml:4: not valid YAML: duplicate mapping key"),
            ("kind: List\nitems: []\nspec: {}", "p.yaml:3: a list has no field `spec`"),
        ] {
            let error = values(text).unwrap_err().to_string();
            assert!(error.starts_with(message), "{error}");
        }
    }
}
