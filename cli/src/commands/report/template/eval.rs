//! Evaluates a parsed template.

use std::cmp::Ordering;
use std::iter::from_fn;

use serde_json::Value;

use super::TemplateError;
use super::parse::{Block, Kind, Node, Pipeline, Start, Term};
use crate::output::joined;

/// Fills in the values of a report.
pub(super) fn fill(nodes: &[Node], report: &Value) -> Result<String, TemplateError> {
    let mut scope = Scope { report, here: vec![report.clone()], variables: Vec::new(), out: String::new() };
    scope.nodes(nodes)?;
    Ok(scope.out)
}

struct Scope<'a> {
    report: &'a Value,
    /// The current item of each enclosing `range` and `with`, innermost last.
    here: Vec<Value>,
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
                    self.out.push_str(&shown(&value));
                }
                Node::Set(name, pipeline) => {
                    let value = self.pipeline(pipeline)?;
                    self.variables.push((name.clone(), value));
                }
                Node::Block(block) => {
                    let known = self.variables.len();
                    self.block(block)?;
                    self.variables.truncate(known);
                }
            }
        }
        Ok(())
    }

    fn block(&mut self, block: &Block) -> Result<(), TemplateError> {
        let value = self.pipeline(&block.over)?;
        if !is_true(&value) {
            return self.nodes(&block.otherwise);
        }
        let items = match (block.kind, value) {
            (Kind::Range, Value::Array(items)) => {
                items.into_iter().enumerate().map(|(at, item)| (at.into(), item)).collect()
            }
            (Kind::Range, Value::Object(fields)) => {
                fields.into_iter().map(|(name, item)| (name.into(), item)).collect()
            }
            (Kind::Range, _) => return Err(wrong(&block.over, "this is not a list")),
            (Kind::If | Kind::With, value) => vec![(Value::Null, value)],
        };
        for (at, item) in items {
            match block.names.as_slice() {
                [] => {}
                [name] => self.variables.push((name.clone(), item.clone())),
                [position, name, ..] => {
                    self.variables.push((position.clone(), at));
                    self.variables.push((name.clone(), item.clone()));
                }
            }
            if block.kind == Kind::If {
                self.nodes(&block.body)?;
            } else {
                self.here.push(item);
                self.nodes(&block.body)?;
                self.here.pop();
            }
        }
        Ok(())
    }

    fn pipeline(&self, pipeline: &Pipeline) -> Result<Value, TemplateError> {
        let mut before = None;
        for command in &pipeline.commands {
            let (first, arguments) = command.split_first().ok_or_else(|| wrong(pipeline, "nothing is said"))?;
            let mut arguments =
                arguments.iter().map(|term| self.term(term, pipeline)).collect::<Result<Vec<_>, _>>()?;
            arguments.extend(before.take());
            before = Some(match first {
                Term::Function(name) => call(name, &arguments).map_err(|why| wrong(pipeline, why))?,
                Term::Literal(_) | Term::Path(..) if arguments.is_empty() => self.term(first, pipeline)?,
                Term::Literal(_) | Term::Path(..) => {
                    return Err(wrong(pipeline, "only a function has arguments"));
                }
            });
        }
        before.ok_or_else(|| wrong(pipeline, "nothing is said"))
    }

    fn term(&self, term: &Term, whole: &Pipeline) -> Result<Value, TemplateError> {
        let (start, steps) = match term {
            Term::Literal(value) => return Ok(value.clone()),
            Term::Function(name) => return call(name, &[]).map_err(|why| wrong(whole, why)),
            Term::Path(start, steps) => (start, steps),
        };
        let from = match start {
            Start::Report => self.report.clone(),
            Start::Here => self.here.last().cloned().unwrap_or_default(),
            Start::Variable(name) => {
                let mut known = self.variables.iter().rev();
                known
                    .find(|(known, _)| known == name)
                    .map(|(_, value)| value.clone())
                    .ok_or_else(|| wrong(whole, "there is no such variable"))?
            }
            Start::Pipeline(inner) => self.pipeline(inner)?,
        };
        let mut value = &from;
        for (at, step) in steps.iter().enumerate() {
            value = child(value, step).ok_or_else(|| TemplateError::Nowhere {
                path: whole.text.clone(),
                parent: steps.get(..at).unwrap_or_default().join("."),
                known: describe(value),
            })?;
        }
        Ok(value.clone())
    }
}

fn wrong(pipeline: &Pipeline, why: &'static str) -> TemplateError {
    TemplateError::Action(pipeline.text.clone(), why)
}

fn child<'a>(value: &'a Value, step: &str) -> Option<&'a Value> {
    match value {
        Value::Object(fields) => {
            let wanted = folded(step);
            let mut found = fields.iter().filter(|(name, _)| folded(name) == wanted);
            found.next().map(|(_, value)| value)
        }
        Value::Array(items) => items.get(step.parse::<usize>().ok()?),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
    }
}

fn folded(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}

/// What could have been written instead.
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
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Whether a value counts as true: null, zero and empty values do not.
fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is) => *is,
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
            let mut at = value;
            for step in steps {
                at = child(at, &shown(step)).ok_or("there is no such item")?;
            }
            at.clone()
        }
        ("index", []) => return Err("index takes a list and a position"),
        ("not", [value]) => (!is_true(value)).into(),
        ("not", _) => return Err("not takes one value"),
        ("and" | "or", [.., last]) => {
            let ends = |value: &&Value| is_true(value) == (name == "or");
            arguments.iter().find(ends).unwrap_or(last).clone()
        }
        ("and" | "or", []) => return Err("there is nothing to compare"),
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            let is_it = |other: &Value| compare(first, other) == Some(Ordering::Equal);
            others.iter().any(is_it).into()
        }
        ("ne", [a, b]) => (compare(a, b) != Some(Ordering::Equal)).into(),
        ("lt", [a, b]) => compare(a, b).is_some_and(Ordering::is_lt).into(),
        ("le", [a, b]) => compare(a, b).is_some_and(Ordering::is_le).into(),
        ("gt", [a, b]) => compare(a, b).is_some_and(Ordering::is_gt).into(),
        ("ge", [a, b]) => compare(a, b).is_some_and(Ordering::is_ge).into(),
        ("eq" | "ne" | "lt" | "le" | "gt" | "ge", _) => return Err("two values are compared"),
        ("print", all) => joined(all.iter().map(shown), " ").into(),
        ("println", all) => (joined(all.iter().map(shown), " ") + "\n").into(),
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

/// Go's `printf` with flags `-` and `0`, a width, and any verb; `%q` puts quotes around.
fn formatted(format: &str, values: &[Value]) -> String {
    /// Wider than any terminal.
    const MAX_WIDTH: usize = 1000;
    let (mut out, mut values) = (String::new(), values.iter());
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
            Some('q') => values.next().map(|value| format!("{:?}", shown(value))),
            Some(_) | None => values.next().map(shown),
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
