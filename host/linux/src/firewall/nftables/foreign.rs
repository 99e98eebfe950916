//! Other programs' chains: reading their rules as far as weft must understand them, and adding and deleting single rules.

use nix::errno::Errno;
use nix::libc;
use weft_rules::nft::{ChainType, Family, Hook, Name, Rule, Verdict};

pub(crate) use super::batch::Position;
use super::batch::{Batch, CHAIN_NAME, RULE_EXPRESSIONS, RULE_HANDLE, RULE_USERDATA, TABLE};
use super::error::{Cause, Error, lacks_nftables};
use super::listing::{EXPRESSION_DATA, base, drops, get};
use super::message::{Attributes, DUMP, family_number, text};
use super::rule::{FIB_IIF, FIB_SADDR};
use super::socket::{Reply, Socket};
use super::values::{read_value, read_verdict};

/// The type number of a comment in a rule's user data.
const COMMENT: u8 = 0;

pub(super) const EXPRESSION_NAME: u16 = 1;
const CMP_OP: u16 = 2;
pub(super) const CMP_DATA: u16 = 3;
const META_KEY: u16 = 2;
const CT_KEY: u16 = 2;
const FIB_FLAGS: u16 = 3;
const MATCH_NAME: u16 = 1;
const TARGET_NAME: u16 = 1;
const IMMEDIATE_DATA: u16 = 2;

/// A chain in any program's nftables table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) family: Family,
    pub(crate) table: String,
    pub(crate) name: Name,
    /// True if the chain's policy is to drop.
    pub(crate) drops: bool,
}

/// A rule as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedRule {
    pub(crate) handle: u64,
    /// The rule's comment, if `nft` or weft attached one as user data.
    pub(crate) comment: Option<String>,
    pub(crate) terms: Vec<Term>,
}

/// A match or statement of a listed rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Term {
    /// A match on the input interface's name, or on a prefix of it, which is written with a trailing `*`.
    Iifname(String),
    /// A match on the output interface's name, or on a prefix of it, which is written with a trailing `*`.
    Oifname(String),
    /// A match on the network or transport protocol.
    Protocol,
    /// A test of some bits of `ct state`.
    CtState,
    /// A test of some bits of `ct status`.
    CtStatus,
    /// A match on packets that fail the reverse path check: `fib saddr . iif oif missing`.
    NoReversePath,
    /// A comment in iptables' form, which is a match.
    Comment,
    Counter,
    Log,
    Reject,
    Verdict(Verdict),
    /// A match or statement that weft does not need to understand.
    Other,
}

/// Returns all filter chains at a hook; empty if the kernel has no nftables.
pub(crate) fn chains(hook: Hook) -> Result<Vec<Chain>, Error> {
    let mut chains = Vec::new();
    for family in [Family::Ip, Family::Ip6, Family::Inet, Family::Bridge] {
        let reply = match dump(libc::NFT_MSG_GETCHAIN, family, &[]) {
            Err(errno) if lacks_nftables(errno) => break,
            reply => reply.map_err(|errno| Error::unreadable(format!("of the family {family}"), errno))?,
        };
        for chain in reply.messages().map(|message| message.attributes()) {
            if base(chain).is_some_and(|base| base.kind == ChainType::Filter && base.hook == hook) {
                let table = chain.text(TABLE);
                let name = chain.text(CHAIN_NAME).into();
                chains.push(Chain { family, table, name, drops: drops(chain) });
            }
        }
    }
    Ok(chains)
}

impl Chain {
    /// Returns the chain's rules in order; empty if the chain does not exist.
    pub(crate) fn rules(&self) -> Result<Vec<ListedRule>, Error> {
        self.list(&[&self.table, &self.name])
    }

    /// Returns the rules of all chains in this chain's table.
    pub(crate) fn rules_of_table(&self) -> Result<Vec<ListedRule>, Error> {
        self.list(&[&self.table])
    }

    /// Adds a rule with a comment at this position in the chain.
    pub(crate) fn insert(&self, rule: &Rule, position: Position, comment: &str) -> Result<(), Error> {
        let userdata = [&[COMMENT, comment.len() as u8 + 1], comment.as_bytes(), &[0]].concat();
        self.change(|batch| batch.add_rule(&self.name, rule, position, &userdata))
    }

    /// Deletes rules by their handles.
    pub(crate) fn delete(&self, handles: impl IntoIterator<Item = u64>) -> Result<(), Error> {
        self.change(|batch| {
            for handle in handles {
                batch.delete_rule(&self.name, handle);
            }
            Ok(())
        })
    }

    fn change(&self, requests: impl FnOnce(&mut Batch) -> Result<(), Cause>) -> Result<(), Error> {
        let mut batch = Batch::new(self.family, &self.table);
        requests(&mut batch).map_err(|cause| Error::new(self.table_label(), cause))?;
        if !batch.is_empty() {
            let socket = Socket::open().map_err(|errno| self.unreadable(errno))?;
            batch.commit(&socket).map_err(|cause| Error::new(self.table_label(), cause))?;
        }
        Ok(())
    }

    fn list(&self, names: &[&str]) -> Result<Vec<ListedRule>, Error> {
        let reply = dump(libc::NFT_MSG_GETRULE, self.family, names).map_err(|errno| self.unreadable(errno))?;
        Ok(reply.messages().map(|message| read_rule(message.attributes())).collect())
    }

    fn unreadable(&self, errno: Errno) -> Error {
        Error::unreadable(self.table_label(), errno)
    }

    /// Returns the table's family and name, as error messages show them.
    fn table_label(&self) -> String {
        format!("{} {}", self.family, self.table)
    }
}

/// Lists objects of one kind on a new socket. `names` narrows the listing to a table, and to a chain in it.
fn dump(kind: i32, family: Family, names: &[&str]) -> Result<Reply, Errno> {
    get(&Socket::open()?, kind, DUMP, family_number(family), names)
}

fn read_rule(rule: Attributes<'_>) -> ListedRule {
    let mut expressions = rule
        .get(RULE_EXPRESSIONS)
        .iter()
        .map(|(_, expression)| (expression.text(EXPRESSION_NAME), expression.get(EXPRESSION_DATA)))
        .peekable();
    let mut terms = Vec::new();
    while let Some((name, data)) = expressions.next() {
        if name == "ct" && expressions.next_if(|(name, _)| name == "bitwise").is_some() {
            expressions.next_if(|(name, _)| name == "cmp");
        }
        let equal =
            expressions.next_if(|(name, cmp)| name == "cmp" && cmp.number(CMP_OP) == Some(libc::NFT_CMP_EQ as u32));
        terms.push(read_term(&name, data, equal.map(|(_, cmp)| read_value(cmp.get(CMP_DATA)))));
    }
    let comment = match rule.get(RULE_USERDATA).0 {
        [COMMENT, _, comment @ ..] => Some(text(comment)),
        _ => None,
    };
    ListedRule { handle: rule.long(RULE_HANDLE).unwrap_or(0), comment, terms }
}

/// Returns the interface name that a rule compares with. A value without a final zero is a prefix, and gets a `*`.
fn interface_pattern(value: &[u8]) -> String {
    if value.contains(&0) { text(value) } else { text(value) + "*" }
}

/// Reads an expression, together with the value that its result must equal.
fn read_term(name: &str, data: Attributes<'_>, equal: Option<&[u8]>) -> Term {
    const REVERSE_PATH: u32 = FIB_SADDR | FIB_IIF;
    match (name, equal) {
        ("meta", Some(value)) => match data.number(META_KEY).map(|key| key as i32) {
            Some(libc::NFT_META_IIFNAME) => Term::Iifname(interface_pattern(value)),
            Some(libc::NFT_META_OIFNAME) => Term::Oifname(interface_pattern(value)),
            Some(libc::NFT_META_NFPROTO | libc::NFT_META_PROTOCOL | libc::NFT_META_L4PROTO) => Term::Protocol,
            _ => Term::Other,
        },
        ("fib", Some(value))
            if data.number(FIB_FLAGS).unwrap_or(0) & REVERSE_PATH == REVERSE_PATH
                && value.iter().all(|byte| *byte == 0) =>
        {
            Term::NoReversePath
        }
        ("ct", None) => match data.number(CT_KEY).map(|key| key as i32) {
            Some(libc::NFT_CT_STATE) => Term::CtState,
            Some(libc::NFT_CT_STATUS) => Term::CtStatus,
            _ => Term::Other,
        },
        ("match", _) if data.text(MATCH_NAME) == "comment" => Term::Comment,
        ("target", _) if data.text(TARGET_NAME) == "REJECT" => Term::Reject,
        ("counter", _) => Term::Counter,
        ("log", _) => Term::Log,
        ("reject", _) => Term::Reject,
        ("immediate", _) => read_verdict(data.get(IMMEDIATE_DATA)).map_or(Term::Other, Term::Verdict),
        _ => Term::Other,
    }
}
