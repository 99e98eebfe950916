//! Reads a template: text, and actions between braces.
//!
//! Invariant: nesting deeper than [`MAX_DEPTH`] is refused, so that recursion is bounded.

use serde_json::Value;

use super::TemplateError;

/// The deepest nesting of blocks and parentheses in a template.
const MAX_DEPTH: usize = 50;
/// The functions that a template can call; see `eval.rs`.
const FUNCTIONS: &[&str] =
    &["and", "eq", "ge", "gt", "index", "json", "le", "len", "lt", "ne", "not", "or", "print", "printf", "println"];

/// A part of a template.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Node {
    Text(String),
    Print(Pipeline),
    /// An assignment to a variable: `$name := pipeline`.
    Set(String, Pipeline),
    Block(Block),
}

/// An `if`, `with` or `range`, up to its `end`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Block {
    pub(super) kind: BlockKind,
    /// The variables of a `range`: position and item, or the item alone.
    pub(super) names: Vec<String>,
    pub(super) subject: Pipeline,
    pub(super) body: Vec<Node>,
    pub(super) otherwise: Vec<Node>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockKind {
    If,
    With,
    Range,
}

/// Commands separated by `|`, each receiving the result of the previous one, and their source text.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Pipeline {
    pub(super) commands: Vec<Vec<Term>>,
    pub(super) text: String,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Term {
    Function(String),
    Literal(Value),
    /// A path: its starting point, and the field names or list positions that follow.
    Path(PathStart, Vec<String>),
}

/// The value at which a path starts.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum PathStart {
    Report,
    /// The item of the innermost `range` or `with`.
    Current,
    Variable(String),
    Pipeline(Pipeline),
}

/// Reads a whole template.
pub(super) fn parse(template: &str) -> Result<Vec<Node>, TemplateError> {
    let parts = split(template)?.into_iter().peekable();
    let mut parser = Parser { parts, depth: 0 };
    let nodes = parser.nodes()?;
    match parser.parts.next() {
        None => Ok(nodes),
        Some(Part::Text(text) | Part::Action(text)) => {
            Err(TemplateError::Action(text, "there is no block that it belongs to"))
        }
    }
}

enum Part {
    Text(String),
    Action(String),
}

/// Splits the text at its braces; `{{-` and `-}}` trim the adjacent whitespace.
fn split(template: &str) -> Result<Vec<Part>, TemplateError> {
    let mut parts = Vec::new();
    let mut rest = template;
    while let Some((text, after)) = rest.split_once("{{") {
        let (text, after) = match after.strip_prefix('-') {
            Some(next) if next.starts_with(char::is_whitespace) => (text.trim_end(), next),
            Some(_) | None => (text, after),
        };
        if !text.is_empty() {
            parts.push(Part::Text(text.to_owned()));
        }
        let Some(end) = end_of_action(after) else {
            return Err(TemplateError::Unclosed(after.chars().take(20).collect()));
        };
        let (action, next) = after.split_at(end);
        let next = next.get(2..).unwrap_or_default();
        let (action, next) = match action.strip_suffix('-') {
            Some(before) if before.ends_with(char::is_whitespace) => (before, next.trim_start()),
            Some(_) | None => (action, next),
        };
        let action = action.trim();
        if !(action.starts_with("/*") && action.ends_with("*/")) {
            parts.push(Part::Action(action.to_owned()));
        }
        rest = next;
    }
    if !rest.is_empty() {
        parts.push(Part::Text(rest.to_owned()));
    }
    Ok(parts)
}

/// Returns the position of an action's closing braces, ignoring those in quotes.
fn end_of_action(text: &str) -> Option<usize> {
    let mut quote = None;
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match quote {
            Some('"') if escaped => escaped = false,
            Some('"') if c == '\\' => escaped = true,
            Some(open) if c == open => quote = None,
            Some(_) => {}
            None if c == '"' || c == '`' => quote = Some(c),
            None if text.get(at..).is_some_and(|rest| rest.starts_with("}}")) => return Some(at),
            None => {}
        }
    }
    // An unclosed quote is not a string.
    if quote.is_some() { text.find("}}") } else { None }
}

struct Parser {
    parts: std::iter::Peekable<std::vec::IntoIter<Part>>,
    depth: usize,
}

impl Parser {
    /// Parses nodes up to an `else` or `end`, which is not consumed.
    fn nodes(&mut self) -> Result<Vec<Node>, TemplateError> {
        let mut nodes = Vec::new();
        while let Some(part) = self.parts.next_if(|part| !ends_block(part)) {
            nodes.push(match part {
                Part::Text(text) => Node::Text(text),
                Part::Action(action) => self.action(&action)?,
            });
        }
        Ok(nodes)
    }

    fn action(&mut self, action: &str) -> Result<Node, TemplateError> {
        if action.is_empty() {
            // An empty path means the whole report.
            return self.action(".");
        }
        let (word, rest) = first_word(action);
        let kind = match word {
            "if" => BlockKind::If,
            "with" => BlockKind::With,
            "range" => BlockKind::Range,
            _ => {
                let (names, subject) = self.declaration(action)?;
                return match names.as_slice() {
                    [] => Ok(Node::Print(subject)),
                    [name] => Ok(Node::Set(name.clone(), subject)),
                    _ => Err(error(action, "only a range has two variables")),
                };
            }
        };
        self.block(kind, action, rest)
    }

    /// Parses a block whose opening action is `action`, with `rest` after the keyword.
    fn block(&mut self, kind: BlockKind, action: &str, rest: &str) -> Result<Node, TemplateError> {
        self.enter(action)?;
        let (names, subject) = self.declaration(rest)?;
        let body = self.nodes()?;
        let (otherwise, is_closed) = match self.parts.next() {
            Some(Part::Action(other)) if other == "else" => (self.nodes()?, is_end(self.parts.next())),
            // The rest is a nested block that shares the same `end`.
            Some(Part::Action(other)) if other.starts_with("else if") => {
                let condition = other.get("else if".len()..).unwrap_or_default();
                (vec![self.block(BlockKind::If, &other, condition)?], true)
            }
            other => (Vec::new(), is_end(other)),
        };
        if !is_closed {
            return Err(error(action, "its {{end}} is missing"));
        }
        self.depth -= 1;
        Ok(Node::Block(Block { kind, names, subject, body, otherwise }))
    }

    /// Parses `$a, $b := pipeline`, or a pipeline alone.
    fn declaration(&mut self, text: &str) -> Result<(Vec<String>, Pipeline), TemplateError> {
        let (names, pipeline) = match text.split_once(":=") {
            Some((names, pipeline)) if names.trim_start().starts_with('$') => {
                (names.split(',').map(|name| name.trim().to_owned()).collect(), pipeline)
            }
            Some(_) | None => (Vec::new(), text),
        };
        if names.len() > 2 {
            return Err(error(text, "there are two variables at most"));
        }
        let mut tokens = tokens(pipeline)?.into_iter().peekable();
        let pipeline = self.pipeline(&mut tokens, pipeline.trim())?;
        match tokens.next() {
            None => Ok((names, pipeline)),
            Some(_) => Err(error(text, "a parenthesis closes that was never opened")),
        }
    }

    fn pipeline(&mut self, tokens: &mut Tokens, text: &str) -> Result<Pipeline, TemplateError> {
        let mut commands = vec![Vec::new()];
        while let Some(token) = tokens.next_if(|token| *token != Token::Mark(')')) {
            let term = match token {
                Token::Mark('|') => {
                    commands.push(Vec::new());
                    continue;
                }
                Token::Mark('(') => {
                    self.enter(text)?;
                    let inner = self.pipeline(tokens, text)?;
                    if tokens.next() != Some(Token::Mark(')')) {
                        return Err(error(text, "a parenthesis is never closed"));
                    }
                    self.depth -= 1;
                    let steps =
                        match tokens.next_if(|token| matches!(token, Token::Word(word) if word.starts_with('.'))) {
                            Some(Token::Word(word)) => steps(&word),
                            Some(Token::Quoted(_) | Token::Mark(_)) | None => Vec::new(),
                        };
                    Term::Path(PathStart::Pipeline(inner), steps)
                }
                Token::Mark(_) => return Err(error(text, "it is not understood")),
                Token::Quoted(text) => Term::Literal(Value::String(text)),
                Token::Word(word) => self::word(&word),
            };
            if let Some(command) = commands.last_mut() {
                command.push(term);
            }
        }
        if commands.iter().any(Vec::is_empty) {
            return Err(error(text, "a command is empty"));
        }
        Ok(Pipeline { commands, text: text.to_owned() })
    }

    fn enter(&mut self, action: &str) -> Result<(), TemplateError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            let word: String = first_word(action).0.chars().take(20).collect();
            return Err(error(&word, "it is nested too deep"));
        }
        Ok(())
    }
}

fn is_end(part: Option<Part>) -> bool {
    matches!(part, Some(Part::Action(action)) if action == "end")
}

fn ends_block(part: &Part) -> bool {
    matches!(part, Part::Action(action) if ["else", "end"].contains(&first_word(action).0))
}

fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    text.split_once(char::is_whitespace).unwrap_or((text, ""))
}

fn error(text: &str, why: &'static str) -> TemplateError {
    TemplateError::Action(text.trim().to_owned(), why)
}

fn word(word: &str) -> Term {
    if let Ok(flag) = word.parse::<bool>() {
        Term::Literal(flag.into())
    } else if let Ok(number) = word.parse::<i64>() {
        Term::Literal(number.into())
    } else if word == "nil" {
        Term::Literal(Value::Null)
    } else if FUNCTIONS.contains(&word) {
        Term::Function(word.to_owned())
    } else if let Some(variable) = word.strip_prefix('$') {
        let (name, path) = variable.split_once('.').unwrap_or((variable, ""));
        let start = match name {
            "" => PathStart::Report,
            name => PathStart::Variable(format!("${name}")),
        };
        Term::Path(start, steps(path))
    } else if word.starts_with('.') {
        Term::Path(PathStart::Current, steps(word))
    } else {
        Term::Path(PathStart::Report, steps(word))
    }
}

fn steps(path: &str) -> Vec<String> {
    path.split('.').filter(|step| !step.is_empty()).map(str::to_owned).collect()
}

#[derive(Debug, PartialEq)]
enum Token {
    Word(String),
    Quoted(String),
    Mark(char),
}

type Tokens = std::iter::Peekable<std::vec::IntoIter<Token>>;

fn tokens(text: &str) -> Result<Vec<Token>, TemplateError> {
    let mut found = Vec::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            c if c.is_whitespace() => {}
            '(' | ')' | '|' => found.push(Token::Mark(c)),
            '"' | '`' => {
                let mut quoted = String::new();
                loop {
                    match chars.next() {
                        Some(end) if end == c => break,
                        Some('\\') if c == '"' => quoted.extend(chars.next().map(escaped)),
                        Some(other) => quoted.push(other),
                        None => return Err(error(text, "a quotation is never closed")),
                    }
                }
                found.push(Token::Quoted(quoted));
            }
            first => {
                let mut word = String::from(first);
                while let Some(next) = chars.next_if(|c| !c.is_whitespace() && !"()|\"`".contains(*c)) {
                    word.push(next);
                }
                found.push(Token::Word(word));
            }
        }
    }
    Ok(found)
}

const fn escaped(c: char) -> char {
    match c {
        'n' => '\n',
        't' => '\t',
        c => c,
    }
}
