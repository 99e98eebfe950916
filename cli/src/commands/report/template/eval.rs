//! Evaluates a parsed template.

use std::cmp::Ordering;
use std::iter::from_fn;

use serde_json::Value;
use weft_terminal::output::joined;

use super::TemplateError;
use super::parse::{Block, BlockKind, Node, PathStart, Pipeline, Term};

/// Fills in the values of a report.
pub(super) fn fill(nodes: &[Node], report: &Value) -> Result<String, TemplateError> {
    let mut scope = Scope { report, current: vec![report.clone()], variables: Vec::new(), out: String::new() };
    scope.nodes(nodes)?;
    Ok(scope.out)
}

struct Scope<'a> {
    report: &'a Value,
    /// The current item of each enclosing `range` and `with`, innermost last.
    current: Vec<Value>,
    variables: Vec<(String, Value)>,
    out: String,
}

impl Scope<'_> {
    fn nodes(&mut self, nodes: &[Node]) -> Result<(), TemplateError> {
        for node in nodes {
            match node {
                Node::Text(text) => self.out.push_str(text),
                Node::Print(pipeline) => {
                    let value = self.pipeline(pipeline)?;
                    self.out.push_str(&to_text(&value));
                }
                Node::Set(name, pipeline) => {
                    let value = self.pipeline(pipeline)?;
                    self.variables.push((name.clone(), value));
                }
                Node::Block(block) => {
                    let outer_variables = self.variables.len();
                    self.block(block)?;
                    self.variables.truncate(outer_variables);
                }
            }
        }
        Ok(())
    }

    fn block(&mut self, block: &Block) -> Result<(), TemplateError> {
        let value = self.pipeline(&block.subject)?;
        if !is_true(&value) {
            return self.nodes(&block.otherwise);
        }
        let items = match (block.kind, value) {
            (BlockKind::Range, Value::Array(items)) => {
                items.into_iter().enumerate().map(|(index, item)| (index.into(), item)).collect()
            }
            (BlockKind::Range, Value::Object(fields)) => {
                fields.into_iter().map(|(name, item)| (name.into(), item)).collect()
            }
            (BlockKind::Range, _) => return Err(action_error(&block.subject, "this is not a list")),
            (BlockKind::If | BlockKind::With, value) => vec![(Value::Null, value)],
        };
        for (key, item) in items {
            match block.names.as_slice() {
                [] => {}
                [name] => self.variables.push((name.clone(), item.clone())),
                [position, name, ..] => {
                    self.variables.push((position.clone(), key));
                    self.variables.push((name.clone(), item.clone()));
                }
            }
            if block.kind == BlockKind::If {
                self.nodes(&block.body)?;
            } else {
                self.current.push(item);
                self.nodes(&block.body)?;
                self.current.pop();
            }
        }
        Ok(())
    }

    fn pipeline(&self, pipeline: &Pipeline) -> Result<Value, TemplateError> {
        let mut previous = None;
        for command in &pipeline.commands {
            let (first, arguments) =
                command.split_first().ok_or_else(|| action_error(pipeline, "a command is empty"))?;
            let mut arguments =
                arguments.iter().map(|term| self.term(term, pipeline)).collect::<Result<Vec<_>, _>>()?;
            arguments.extend(previous.take());
            previous = Some(match first {
                Term::Function(name) => call(name, &arguments).map_err(|why| action_error(pipeline, why))?,
                Term::Literal(_) | Term::Path(..) if arguments.is_empty() => self.term(first, pipeline)?,
                Term::Literal(_) | Term::Path(..) => {
                    return Err(action_error(pipeline, "only a function has arguments"));
                }
            });
        }
        previous.ok_or_else(|| action_error(pipeline, "a command is empty"))
    }

    fn term(&self, term: &Term, whole: &Pipeline) -> Result<Value, TemplateError> {
        let (start, steps) = match term {
            Term::Literal(value) => return Ok(value.clone()),
            Term::Function(name) => return call(name, &[]).map_err(|why| action_error(whole, why)),
            Term::Path(start, steps) => (start, steps),
        };
        let from = match start {
            PathStart::Report => self.report.clone(),
            PathStart::Current => self.current.last().cloned().unwrap_or_default(),
            PathStart::Variable(name) => self
                .variables
                .iter()
                .rev()
                .find(|(known, _)| known == name)
                .map(|(_, value)| value.clone())
                .ok_or_else(|| action_error(whole, "there is no such variable"))?,
            PathStart::Pipeline(inner) => self.pipeline(inner)?,
        };
        let mut value = &from;
        for (at, step) in steps.iter().enumerate() {
            value = child(value, step).ok_or_else(|| TemplateError::NoSuchPath {
                path: whole.text.clone(),
                parent: steps.get(..at).unwrap_or_default().join("."),
                known: describe(value),
            })?;
        }
        Ok(value.clone())
    }
}

fn action_error(pipeline: &Pipeline, why: &'static str) -> TemplateError {
    TemplateError::Action(pipeline.text.clone(), why)
}

fn child<'a>(value: &'a Value, step: &str) -> Option<&'a Value> {
    match value {
        Value::Object(fields) => {
            let wanted = normalized(step);
            fields.iter().find(|(name, _)| normalized(name) == wanted).map(|(_, value)| value)
        }
        Value::Array(items) => items.get(step.parse::<usize>().ok()?),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
    }
}

fn normalized(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}

/// Describes the fields or items of a value, for the error about a path that does not exist.
fn describe(value: &Value) -> String {
    match value {
        Value::Object(fields) => joined(fields.keys(), ", "),
        Value::Array(items) if items.is_empty() => "no items".to_owned(),
        Value::Array(items) => format!("items 0 to {}", items.len() - 1),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            format!("no parts, it is {value}")
        }
    }
}

/// Formats a value: strings verbatim, null as nothing, lists as JSON.
fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Returns whether a value is true in a condition: null, zero and empty values are not.
fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

fn call(name: &str, arguments: &[Value]) -> Result<Value, &'static str> {
    Ok(match (name, arguments) {
        ("len", [Value::Array(items)]) => items.len().into(),
        ("len", [Value::Object(fields)]) => fields.len().into(),
        ("len", [Value::String(text)]) => text.len().into(),
        ("len", [Value::Null]) => 0.into(),
        ("len", _) => return Err("len takes one list or text"),
        ("json", [value]) => value.to_string().into(),
        ("json", _) => return Err("json takes one value"),
        ("index", [value, steps @ ..]) => {
            let mut item = value;
            for step in steps {
                item = child(item, &to_text(step)).ok_or("there is no such item")?;
            }
            item.clone()
        }
        ("index", []) => return Err("index takes a list and a position"),
        ("not", [value]) => (!is_true(value)).into(),
        ("not", _) => return Err("not takes one value"),
        ("and", [.., last]) => arguments.iter().find(|value| !is_true(value)).unwrap_or(last).clone(),
        ("or", [.., last]) => arguments.iter().find(|value| is_true(value)).unwrap_or(last).clone(),
        ("and" | "or", []) => return Err("there is nothing to compare"),
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            others.iter().any(|other| compare(first, other) == Some(Ordering::Equal)).into()
        }
        ("ne", [a, b]) => (compare(a, b) != Some(Ordering::Equal)).into(),
        ("lt", [a, b]) => compare(a, b).is_some_and(Ordering::is_lt).into(),
        ("le", [a, b]) => compare(a, b).is_some_and(Ordering::is_le).into(),
        ("gt", [a, b]) => compare(a, b).is_some_and(Ordering::is_gt).into(),
        ("ge", [a, b]) => compare(a, b).is_some_and(Ordering::is_ge).into(),
        ("eq" | "ne" | "lt" | "le" | "gt" | "ge", _) => return Err("a comparison takes two values"),
        ("print", all) => joined(all.iter().map(to_text), " ").into(),
        ("println", all) => (joined(all.iter().map(to_text), " ") + "\n").into(),
        ("printf", [Value::String(format), values @ ..]) => formatted(format, values).into(),
        ("printf", _) => return Err("printf takes a format and values"),
        _ => return Err("there is no such function"),
    })
}

fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.as_f64()?.partial_cmp(&b.as_f64()?),
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (a, b) => (a == b).then_some(Ordering::Equal),
    }
}

/// Formats like Go's `printf`, with the flags `-` and `0`, a width, and any verb; `%q` adds quotation marks.
fn formatted(format: &str, values: &[Value]) -> String {
    /// The limit for a field's width; wider than any terminal.
    const MAX_WIDTH: usize = 1000;
    let mut out = String::new();
    let mut values = values.iter();
    let mut chars = format.chars().peekable();
    while let Some(c) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        let flags: String = from_fn(|| chars.next_if(|c| "-+# 0".contains(*c))).collect();
        let width: String = from_fn(|| chars.next_if(|c| matches!(c, '0'..='9' | '.'))).collect();
        let width = width.split('.').next().and_then(|w| w.parse().ok()).unwrap_or(0).min(MAX_WIDTH);
        let text = match chars.next() {
            Some('%') => {
                out.push('%');
                continue;
            }
            Some('q') => values.next().map(|value| format!("{:?}", to_text(value))),
            Some(_) | None => values.next().map(to_text),
        };
        let text = text.unwrap_or_default();
        let padded = if flags.contains('-') {
            format!("{text:<width$}")
        } else if flags.contains('0') {
            format!("{text:0>width$}")
        } else {
            format!("{text:>width$}")
        };
        out.push_str(&padded);
    }
    out
}
