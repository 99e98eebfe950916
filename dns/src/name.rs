//! The local domain, and the names in it.
//!
//! Names are stored in lower case, so they compare case-insensitively, as DNS requires. A value of either type is fully
//! qualified, ends in a dot and fits in a DNS message, so it never needs to be validated again.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use hickory_proto::rr;
use thiserror::Error;

/// The domain of all container names, such as `weft.local.`; lower case, with the trailing dot.
#[derive(Clone, PartialEq, Eq)]
pub struct Domain {
    text: Arc<str>,
    wire: Arc<rr::Name>,
}

impl Domain {
    /// Returns the domain as text, with the trailing dot.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the domain in DNS wire format.
    pub(crate) fn wire(&self) -> &rr::Name {
        &self.wire
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for a text that is not a valid domain.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{text:?} cannot be the domain of names ({why}); give one such as weft.local")]
pub struct ParseDomainError {
    text: String,
    why: SyntaxError,
}

impl FromStr for Domain {
    type Err = ParseDomainError;

    /// Parses one or more dot-separated labels, ignoring case and a trailing dot.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let lower = normalize(text);
        let wire = encode(&lower).map_err(|why| ParseDomainError { text: truncate_for_error(text), why })?;
        Ok(Self { wire: wire.into(), text: format!("{lower}.").into() })
    }
}

/// A name inside the [`Domain`], such as `web.weft.local.`; lower case, with the trailing dot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    text: Arc<str>,
    /// The length in bytes of the domain suffix of `text`.
    domain: usize,
}

impl Name {
    /// Reads a bare label (`web`) or a name in the domain (`web.weft.local`, `a.b.weft.local.`); case
    /// and a dot at the end make no difference.
    pub fn new(text: &str, domain: &Domain) -> Result<Self, NameError> {
        let lower = normalize(text);
        let parent = normalize(domain.as_str());
        if lower == parent {
            return Err(NameError::IsDomain(domain.clone()));
        }
        let full = if !lower.contains('.') {
            format!("{lower}.{domain}")
        } else if lower.strip_suffix(&parent).is_some_and(|head| head.ends_with('.')) {
            format!("{lower}.")
        } else {
            return Err(NameError::Outside { text: truncate_for_error(text), domain: domain.clone() });
        };
        check(&full)
            .and_then(|()| check_depth(&full, domain))
            .map_err(|why| NameError::Invalid { text: truncate_for_error(text), why })?;
        Ok(Self { text: full.into(), domain: domain.as_str().len() })
    }

    /// Returns the name as text, with the trailing dot.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the name in DNS wire format.
    pub(crate) fn wire(&self) -> Option<rr::Name> {
        rr::Name::from_ascii(&*self.text).ok()
    }

    /// Returns the name without the domain and the dot before it.
    pub(crate) fn head(&self) -> &str {
        self.text.get(..self.text.len().saturating_sub(self.domain + 1)).unwrap_or_default()
    }

    /// Returns whether this is the name of a record that only [`crate::docker`] reads, and no list shows.
    pub fn is_unlisted(&self) -> bool {
        self.head().ends_with(DOCKER_ZONE)
    }

    /// Returns this name with a label inserted before the domain: `db.shop.weft.local.` for `db.weft.local.` and
    /// `shop`.
    pub(crate) fn within(&self, label: &str) -> Option<Self> {
        let at = self.text.len().checked_sub(self.domain)?;
        let (head, domain) = self.text.split_at_checked(at)?;
        let text = format!("{head}{label}.{domain}");
        check(&text).ok()?;
        Some(Self { text: text.into(), domain: self.domain })
    }

    /// Returns the ancestors of this name inside the domain: for `a.b.c.weft.local.` these are `b.c.weft.local.` and
    /// `c.weft.local.`.
    pub(crate) fn parents(&self) -> impl Iterator<Item = Self> {
        let rests = self.text.match_indices('.').filter_map(|(dot, _)| self.text.get(dot + 1..));
        let inside = rests.take_while(|rest| rest.len() > self.domain);
        inside.map(|rest| Self { text: rest.into(), domain: self.domain })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The reason why a text is not a valid DNS name for a container.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// A dotted name that does not end in the domain.
    #[error("{text:?} is not in the domain {domain}: give a bare name or one that ends in .{domain}")]
    Outside {
        /// The rejected text, shortened if it is very long.
        text: String,
        /// The domain in use.
        domain: Domain,
    },
    /// The domain itself, which cannot name a container.
    #[error("{0} is the domain itself: put a name in front of it, such as web.{0}")]
    IsDomain(Domain),
    /// A label, or the whole name, breaks the rules of DNS.
    #[error("{text:?} is not a name: {why}")]
    Invalid {
        /// The rejected text, shortened if it is very long.
        text: String,
        /// The rule that the name breaks.
        why: SyntaxError,
    },
}

/// The rule of DNS syntax that an invalid name or domain breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SyntaxError {
    /// A label is empty: the name has no text, starts with a dot, or has two dots in a row.
    #[error("there is nothing before a dot")]
    EmptyLabel,
    /// A label exceeds the DNS length limit.
    #[error("one part of it is longer than {MAX_LABEL} characters")]
    LabelTooLong,
    /// The name exceeds the DNS length limit.
    #[error("it is longer than {MAX_TEXT} characters with its domain")]
    NameTooLong,
    /// A character that resolvers reject in host names.
    #[error("{0:?} is not allowed; letters, digits, - and _ are")]
    Character(char),
    /// The name has too many labels: each extra one costs memory on every peer.
    #[error("it has more than {MAX_DEPTH} parts before the domain")]
    Depth,
    /// A label starts with a hyphen. C libraries reject such names, which could be mistaken for command-line options.
    #[error("a part of it starts with -")]
    Hyphen,
}

/// Encodes any name that is given without its final dot, inside the domain or not.
pub(crate) fn encode(text: &str) -> Result<rr::Name, SyntaxError> {
    let full = format!("{text}.");
    check(&full)?;
    rr::Name::from_ascii(full).map_err(|_| SyntaxError::NameTooLong)
}

fn check(full: &str) -> Result<(), SyntaxError> {
    for label in full.split_terminator('.') {
        if label.is_empty() {
            return Err(SyntaxError::EmptyLabel);
        }
        if let Some(c) = label.chars().find(|c| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_')) {
            return Err(SyntaxError::Character(c));
        }
        if label.starts_with('-') {
            return Err(SyntaxError::Hyphen);
        }
        if label.len() > MAX_LABEL {
            return Err(SyntaxError::LabelTooLong);
        }
    }
    if full.len() > MAX_TEXT { Err(SyntaxError::NameTooLong) } else { Ok(()) }
}

fn check_depth(full: &str, domain: &Domain) -> Result<(), SyntaxError> {
    let name_labels = full.matches('.').count();
    let domain_labels = domain.as_str().matches('.').count();
    if name_labels > domain_labels + MAX_DEPTH { Err(SyntaxError::Depth) } else { Ok(()) }
}

/// Converts a name to lower case and removes its trailing dot.
fn normalize(text: &str) -> String {
    text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase()
}

/// Truncates rejected text for quoting in an error message.
fn truncate_for_error(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

/// The subdomain of the records of [`crate::docker`], with the dot before it.
pub(crate) const DOCKER_ZONE: &str = "._docker";
/// Maximum length of a label (RFC 1035 §2.3.4).
const MAX_LABEL: usize = 63;
/// Maximum length of a name with its trailing dot. On the wire each label has a length byte instead of a dot, and a
/// zero byte ends the name, which makes the 255 bytes of RFC 1035 §2.3.4.
const MAX_TEXT: usize = 254;
/// Maximum number of labels before the domain; a service in a cluster's namespace has three.
const MAX_DEPTH: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::serialize::binary::BinEncodable;

    fn weft() -> Domain {
        "weft.local".parse().unwrap()
    }

    #[test]
    fn a_domain_is_lower_case_and_ends_in_a_dot_however_it_is_typed() {
        for text in ["weft.local", "weft.local.", "WEFT.Local"] {
            assert_eq!(text.parse::<Domain>().unwrap().to_string(), "weft.local.");
        }
        assert_eq!("weft".parse::<Domain>().unwrap().as_str(), "weft.");
    }

    #[test]
    fn an_invalid_domain_is_refused_with_the_reason() {
        assert!(domain_error("").contains("nothing before a dot"));
        assert!(domain_error(".").contains("nothing before a dot"));
        assert!(domain_error("a..b").contains("nothing before a dot"));
        assert!(domain_error("weft local").contains("' ' is not allowed"));
        assert!(domain_error(&"x".repeat(64)).contains("longer than 63"));
        assert!(domain_error(&"abc.".repeat(64)).contains("longer than 254"));
    }

    fn domain_error(text: &str) -> String {
        text.parse::<Domain>().unwrap_err().to_string()
    }

    #[test]
    fn bare_and_full_names_are_the_same_name() {
        for text in ["web", "WEB", "web.", "web.weft.local", "Web.Weft.Local."] {
            assert_eq!(Name::new(text, &weft()).unwrap().as_str(), "web.weft.local.", "{text}");
        }
        let deep = Name::new("a.sub.weft.local", &weft()).unwrap();
        assert_eq!(deep.to_string(), "a.sub.weft.local.");
        assert_eq!(Name::new("my_db-", &weft()).unwrap().as_str(), "my_db-.weft.local.");
    }

    #[test]
    fn an_invalid_name_is_refused_with_the_reason_or_a_remedy() {
        assert_eq!(
            name_error("web.example.com"),
            "\"web.example.com\" is not in the domain weft.local.: give a bare name or one that ends in .weft.local."
        );
        assert!(name_error("notweft.local").contains("not in the domain"));
        assert!(name_error("weft.local.").contains("web.weft.local."));
        assert!(name_error("-x").contains("starts with -"));
        assert!(name_error("a/b").contains("'/' is not allowed"));
        assert!(name_error("").contains("nothing before a dot"));
        assert!(name_error(".weft.local").contains("nothing before a dot"));
        assert!(name_error("a..weft.local").contains("nothing before a dot"));
        assert!(name_error(&format!("{}weft.local", "a.".repeat(9))).contains("more than 8 parts"));
        assert!(Name::new(&format!("{}weft.local", "a.".repeat(8)), &weft()).is_ok());
        assert!(name_error("büro").contains("'ü' is not allowed"));
    }

    fn name_error(text: &str) -> String {
        Name::new(text, &weft()).unwrap_err().to_string()
    }

    #[test]
    fn the_longest_name_fits_a_dns_message_and_one_more_character_does_not() {
        let domain: Domain = format!("{0}.{0}.{0}", "d".repeat(63)).parse().unwrap();
        let longest = Name::new(&"n".repeat(61), &domain).unwrap();
        assert_eq!(longest.wire().unwrap().to_bytes().unwrap().len(), 255);
        assert!(Name::new(&"n".repeat(62), &domain).is_err());
    }

    #[test]
    fn the_parents_of_a_name_end_below_the_domain() {
        assert_eq!(parents("a.b.c.weft.local"), ["b.c.weft.local.", "c.weft.local."]);
        assert!(parents("web").is_empty());
    }

    fn parents(text: &str) -> Vec<String> {
        let name = Name::new(text, &weft()).unwrap();
        name.parents().map(|n| n.to_string()).collect::<Vec<_>>()
    }
}
