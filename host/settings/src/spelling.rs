//! Strips from a value what shells, editors and files of variables leave around it.

use std::ffi::{OsStr, OsString};

use weft_api::values::{listed, secret, unquoted, without_remark};

use crate::definition::Syntax;

/// Strips from `raw` what its syntax does not keep, and splits it if it is a list. Empty values are dropped, so a blank
/// `raw` gives an empty list.
///
/// Returns `None` if `raw` is neither UTF-8 nor a path.
pub fn clean(raw: &OsStr, syntax: Syntax, is_list: bool) -> Option<Vec<OsString>> {
    let Some(text) = raw.to_str() else {
        return (syntax == Syntax::Path).then(|| vec![raw.to_owned()]);
    };
    let values = match syntax {
        Syntax::Secret => vec![secret(text)],
        Syntax::Text => vec![text],
        Syntax::Name | Syntax::Path => split(text, is_list),
        Syntax::Switch | Syntax::Plain | Syntax::Keyword(_) => split(without_remark(text), is_list),
    };
    Some(values.into_iter().filter(|value| !value.is_empty()).map(OsString::from).collect())
}

fn split(text: &str, is_list: bool) -> Vec<&str> {
    if is_list { listed(text).collect() } else { vec![unquoted(text)] }
}

/// Returns whether a switch with this cleaned value is on, or `None` if the word means neither on nor off. In a
/// variable, any unknown word means on, since scripts often test only whether a variable is set.
pub fn switch(value: &OsStr, is_variable: bool) -> Option<bool> {
    match value.to_string_lossy().to_lowercase().as_str() {
        "false" | "f" | "no" | "n" | "off" | "0" | "disable" | "disabled" | "none" | "never" => Some(false),
        "true" | "t" | "yes" | "y" | "on" | "1" | "enable" | "enabled" | "always" => Some(true),
        _ if is_variable => Some(true),
        _ => None,
    }
}
