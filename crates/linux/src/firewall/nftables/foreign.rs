//! Other programs' chains: reading their rules as far as weft must understand them, and adding and deleting single rules.

use nix::errno::Errno;
use nix::libc;
use weft_desired::nft::{ChainType, Family, Hook, Name, Rule, Verdict};

pub(crate) use super::batch::Position;
use super::batch::{Batch, CHAIN_NAME, RULE_EXPRESSIONS, RULE_HANDLE, RULE_USERDATA, TABLE};
use super::error::{Cause, Error, lacks_nftables};
use super::listing::{base, drops, get};
use super::message::{Attributes, DUMP, family_number, text};
use super::rule::{FIB_IIF, FIB_SADDR};
use super::socket::Socket;
use super::values::{read_value, read_verdict};

/// The type of a comment in a rule's user data.
const COMMENT: u8 = 0;

/// A chain in any table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) family: Family,
    pub(crate) table: String,
    pub(crate) name: Name,
    /// Whether its policy is to drop.
    pub(crate) drops: bool,
}

/// A rule as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedRule {
    pub(crate) handle: u64,
    /// A comment as `nft` attaches it.
    pub(crate) comment: Option<String>,
    pub(crate) terms: Vec<Term>,
}

/// A match or statement of a listed rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Term {
    /// The name of the input interface, or its beginning with a `*`.
    Iifname(String),
    /// The same for the output interface.
    Oifname(String),
    /// A match on the network or transport protocol.
    Protocol,
    /// A test of some bits of `ct state`.
    CtState,
    /// A test of some bits of `ct status`.
    CtStatus,
    /// `fib saddr . iif oif missing`
    NoReversePath,
    /// A comment as iptables attaches it.
    Comment,
    Counter,
    Log,
    Reject,
    Verdict(Verdict),
    /// Anything else.
    Other,
}

/// Every chain that filters at a hook; none if the kernel has no nftables.
pub(crate) fn chains(hook: Hook) -> Result<Vec<Chain>, Error> {
    let mut chains = Vec::new();
    for family in [Family::Ip, Family::Ip6, Family::Inet, Family::Bridge] {
        let list = |socket| get(&socket, libc::NFT_MSG_GETCHAIN, DUMP, family_number(family), &[]);
        let answer = match Socket::open().and_then(list) {
            Err(errno) if lacks_nftables(errno) => break,
            answer => answer.map_err(|errno| Error::unreadable(format!("of the family {family}"), errno))?,
        };
        for chain in answer.messages().map(|message| message.attributes()) {
            if base(chain).is_some_and(|base| (base.kind, base.hook) == (ChainType::Filter, hook)) {
                let (table, name) = (chain.text(TABLE), chain.text(CHAIN_NAME).into());
                chains.push(Chain { family, table, name, drops: drops(chain) });
            }
        }
    }
    Ok(chains)
}

impl Chain {
    /// Its rules in order; none if it is not there.
    pub(crate) fn rules(&self) -> Result<Vec<ListedRule>, Error> {
        self.list(&[&self.table, &self.name])
    }

    /// The rules of all chains in its table.
    pub(crate) fn rules_of_table(&self) -> Result<Vec<ListedRule>, Error> {
        self.list(&[&self.table])
    }

    /// Adds a rule.
    pub(crate) fn insert(&self, rule: &Rule, position: Position, comment: &str) -> Result<(), Error> {
        let userdata = [&[COMMENT, comment.len() as u8 + 1], comment.as_bytes(), &[0]].concat();
        self.change(|batch| batch.add_rule(&self.name, rule, position, &userdata))
    }

    /// Deletes rules by their handles.
    pub(crate) fn delete(&self, handles: impl IntoIterator<Item = u64>) -> Result<(), Error> {
        self.change(|batch| {
            handles.into_iter().for_each(|handle| batch.delete_rule(&self.name, handle));
            Ok(())
        })
    }

    fn change(&self, requests: impl FnOnce(&mut Batch) -> Result<(), Cause>) -> Result<(), Error> {
        let failed = |cause| Error::new(format!("{} {}", self.family, self.table), cause);
        let mut batch = Batch::new(self.family, &self.table);
        requests(&mut batch).map_err(failed)?;
        if !batch.is_empty() {
            let socket = Socket::open().map_err(|errno| self.unreadable(errno))?;
            batch.commit(&socket).map_err(failed)?;
        }
        Ok(())
    }

    fn list(&self, names: &[&str]) -> Result<Vec<ListedRule>, Error> {
        let list = |socket| get(&socket, libc::NFT_MSG_GETRULE, DUMP, family_number(self.family), names);
        let answer = Socket::open().and_then(list).map_err(|errno| self.unreadable(errno))?;
        Ok(answer.messages().map(|message| read_rule(message.attributes())).collect())
    }

    fn unreadable(&self, errno: Errno) -> Error {
        Error::unreadable(format!("{} {}", self.family, self.table), errno)
    }
}

fn read_rule(rule: Attributes<'_>) -> ListedRule {
    let expressions = rule.get(RULE_EXPRESSIONS).iter();
    let mut expressions = expressions.map(|(_, expression)| (expression.text(1), expression.get(2))).peekable();
    let mut terms = Vec::new();
    while let Some((name, data)) = expressions.next() {
        if name == "ct" && expressions.next_if(|(name, _)| name == "bitwise").is_some() {
            expressions.next_if(|(name, _)| name == "cmp");
        }
        let equal = expressions.next_if(|(name, cmp)| name == "cmp" && cmp.number(2) == Some(libc::NFT_CMP_EQ as u32));
        terms.push(read_term(&name, data, equal.map(|(_, cmp)| read_value(cmp.get(3)))));
    }
    let comment = match rule.get(RULE_USERDATA).0 {
        [COMMENT, _, comment @ ..] => Some(text(comment)),
        _ => None,
    };
    ListedRule { handle: rule.long(RULE_HANDLE).unwrap_or(0), comment, terms }
}

/// Reads an expression, together with the value that its result must equal.
fn read_term(name: &str, data: Attributes<'_>, equal: Option<&[u8]>) -> Term {
    const REVERSE_PATH: u32 = FIB_SADDR | FIB_IIF;
    let interface = |value: &[u8]| text(value) + if value.contains(&0) { "" } else { "*" };
    match (name, equal) {
        ("meta", Some(value)) => match data.number(2).map(|key| key as i32) {
            Some(libc::NFT_META_IIFNAME) => Term::Iifname(interface(value)),
            Some(libc::NFT_META_OIFNAME) => Term::Oifname(interface(value)),
            Some(libc::NFT_META_NFPROTO | libc::NFT_META_PROTOCOL | libc::NFT_META_L4PROTO) => Term::Protocol,
            _ => Term::Other,
        },
        ("fib", Some(value))
            if data.number(3).unwrap_or(0) & REVERSE_PATH == REVERSE_PATH && value.iter().all(|byte| *byte == 0) =>
        {
            Term::NoReversePath
        }
        ("ct", None) => match data.number(2).map(|key| key as i32) {
            Some(libc::NFT_CT_STATE) => Term::CtState,
            Some(libc::NFT_CT_STATUS) => Term::CtStatus,
            _ => Term::Other,
        },
        ("match", _) if data.text(1) == "comment" => Term::Comment,
        ("target", _) if data.text(1) == "REJECT" => Term::Reject,
        ("counter", _) => Term::Counter,
        ("log", _) => Term::Log,
        ("reject", _) => Term::Reject,
        ("immediate", _) => read_verdict(data.get(2)).map_or(Term::Other, Term::Verdict),
        _ => Term::Other,
    }
}
