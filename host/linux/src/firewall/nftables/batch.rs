//! The requests that change one table, encoded once and committed in any number of namespaces.

use std::collections::BTreeSet;
use std::ops::Range;

use nix::errno::Errno;
use nix::libc;
use weft_rules::nft::{Base, ChainType, Change, Data, Family, Key, Name, Rule, Set, Type};

use super::error::{Cause, Feature};
use super::message::{APPEND, CREATE, Messages, Writer, family_number, nft};
use super::rule::{ANONYMOUS_SET, compile, fingerprint};
use super::socket::{Refusal, Socket};
use super::values::{Declaration, encode, encode_key, write_value, write_verdict};

/// The attribute with the table's name, which has this number in the messages of all objects.
pub(super) const TABLE: u16 = 1;
pub(super) const TABLE_FLAGS: u16 = 2;
pub(super) const TABLE_F_OWNER: u32 = 2;
pub(super) const CHAIN_NAME: u16 = 3;
pub(super) const CHAIN_HOOK: u16 = 4;
pub(super) const CHAIN_TYPE: u16 = 7;
pub(super) const HOOK_NUMBER: u16 = 1;
pub(super) const HOOK_PRIORITY: u16 = 2;
pub(super) const RULE_CHAIN: u16 = 2;
pub(super) const RULE_HANDLE: u16 = 3;
pub(super) const RULE_EXPRESSIONS: u16 = 4;
const RULE_POSITION: u16 = 6;
pub(super) const RULE_USERDATA: u16 = 7;
/// The attribute with a set's name, which has this number in the messages of elements too.
pub(super) const SET_NAME: u16 = 2;
const SET_ID: u16 = 10;
pub(super) const LIST_ELEMENTS: u16 = 3;
const LIST_SET_ID: u16 = 4;
pub(super) const ELEMENT_KEY: u16 = 1;
pub(super) const ELEMENT_DATA: u16 = 2;

/// The maximum number of set elements in one request. This many fit into one attribute (64 KiB) even with the longest
/// keys and chain names.
const ELEMENTS_PER_REQUEST: usize = 128;

/// The step in which a request is committed if a batch does not fit into one transaction. Only [`Phase::Switch`]
/// affects packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Adds objects that nothing refers to yet.
    Prepare,
    /// Makes all changes that packets can notice, in one transaction.
    Switch,
    /// Deletes objects that nothing refers to any more.
    CleanUp,
}

/// The position of a new rule in its chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    First,
    /// Before the rule with this handle.
    Before(u64),
    Last,
}

/// The object that a request changes, kept to explain a refusal.
#[derive(Debug)]
enum Subject {
    Table { is_owned: bool },
    Chain(Name, Option<Base>),
    Rule(Name, Vec<Feature>),
    Set(Name),
}

impl Subject {
    fn uses(&self, feature: &Feature) -> bool {
        matches!(self, Self::Rule(_, features) if features.contains(feature))
    }
}

/// The encoded requests that change one table.
#[derive(Debug)]
pub(super) struct Batch {
    family: Family,
    table: String,
    messages: Messages,
    subjects: Vec<Subject>,
    /// The runs of requests that must share a transaction, each with its phase and its byte range in `messages`.
    groups: Vec<(Phase, Range<usize>)>,
    next_set_id: u32,
    /// True if the batch deletes an object and uses its name again. Packets would notice that unless it happens in one
    /// transaction.
    reuses_names: bool,
}

impl Batch {
    pub(super) fn new(family: Family, table: &str) -> Self {
        Self {
            family,
            table: table.to_owned(),
            messages: Messages::default(),
            subjects: Vec::new(),
            groups: Vec::new(),
            next_set_id: 1,
            reuses_names: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.subjects.is_empty()
    }

    /// Deletes the table, whether or not it exists.
    pub(super) fn delete_table(&mut self) {
        self.reuses_names = true;
        self.request(libc::NFT_MSG_NEWTABLE, CREATE, Subject::Table { is_owned: false }, |_| {});
        self.request(libc::NFT_MSG_DELTABLE, 0, Subject::Table { is_owned: false }, |_| {});
    }

    pub(super) fn add_table(&mut self, is_owned: bool) {
        self.request(libc::NFT_MSG_NEWTABLE, CREATE, Subject::Table { is_owned }, |out| {
            out.number(TABLE_FLAGS, if is_owned { TABLE_F_OWNER } else { 0 });
        });
        self.end_group(Phase::Prepare);
    }

    /// Appends the requests for these changes, each in its phase.
    pub(super) fn apply(&mut self, changes: &[Change<'_>]) -> Result<(), Cause> {
        let mut new_chains = BTreeSet::new();
        let mut new_sets = BTreeSet::new();
        let mut old_chains = BTreeSet::new();
        let mut old_sets = BTreeSet::new();
        // The added or deleted chains that packets enter by a hook.
        let mut hooked = BTreeSet::new();
        for change in changes {
            match change {
                Change::AddChain(name, base) => {
                    new_chains.insert(*name);
                    if base.is_some() {
                        hooked.insert(*name);
                    }
                }
                Change::DeleteChain(name, base) => {
                    old_chains.insert(*name);
                    if base.is_some() {
                        hooked.insert(*name);
                    }
                }
                Change::AddSet(name, _) => {
                    new_sets.insert(*name);
                }
                Change::DeleteSet(name, _) => {
                    old_sets.insert(*name);
                }
                Change::FlushChain(_) | Change::AddRules(..) | Change::AddElements(..) | Change::DeleteElements(..) => {
                }
            }
        }
        self.reuses_names |= !new_chains.is_disjoint(&old_chains) || !new_sets.is_disjoint(&old_sets);

        for change in changes {
            match change {
                Change::FlushChain(name) => {
                    self.request(libc::NFT_MSG_DELRULE, 0, Subject::Chain(Name::clone(name), None), |out| {
                        out.text(RULE_CHAIN, name);
                    });
                    let is_unreachable = old_chains.contains(name) && !hooked.contains(name);
                    self.end_group(if is_unreachable { Phase::CleanUp } else { Phase::Switch });
                }
                Change::DeleteElements(name, set, keys) => {
                    let elements: Vec<_> = keys.iter().map(|key| (*key, &None)).collect();
                    self.change_elements(libc::NFT_MSG_DELSETELEM, (name, None), set, &elements, Some(Phase::Switch))?;
                }
                Change::DeleteSet(name, set) => {
                    self.delete_set(name, set);
                    self.end_group(Phase::CleanUp);
                }
                Change::DeleteChain(name, _) => {
                    self.request(libc::NFT_MSG_DELCHAIN, 0, Subject::Chain(Name::clone(name), None), |out| {
                        out.text(CHAIN_NAME, name);
                    });
                    self.end_group(Phase::CleanUp);
                }
                Change::AddChain(name, base) => {
                    self.add_chain(name, *base);
                    self.end_group(if base.is_none() { Phase::Prepare } else { Phase::Switch });
                }
                Change::AddSet(name, set) => {
                    self.add_set(name, set, &Declaration::of(set));
                    self.end_group(Phase::Prepare);
                }
                Change::AddRules(name, rules) => {
                    let is_unreachable = new_chains.contains(name) && !hooked.contains(name);
                    for rule in *rules {
                        self.add_rule(name, rule, Position::Last, &fingerprint(rule))?;
                        self.end_group(if is_unreachable { Phase::Prepare } else { Phase::Switch });
                    }
                }
                Change::AddElements(name, set, elements) => {
                    let phase = if new_sets.contains(name) { Phase::Prepare } else { Phase::Switch };
                    self.change_elements(libc::NFT_MSG_NEWSETELEM, (name, None), set, elements, Some(phase))?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn add_rule(
        &mut self,
        chain: &Name,
        rule: &Rule,
        position: Position,
        userdata: &[u8],
    ) -> Result<(), Cause> {
        let compiled = compile(rule, self.family, self.next_set_id)?;
        for set in &compiled.sets {
            let name = Name::from(ANONYMOUS_SET);
            let id = self.add_set(&name, set, &Declaration::anonymous(set));
            let elements: Vec<_> = set.elements.iter().collect();
            self.change_elements(libc::NFT_MSG_NEWSETELEM, (&name, Some(id)), set, &elements, None)?;
        }
        if u16::try_from(compiled.expressions.len() + 4).is_err() {
            return Err(Cause::Invalid(format!("a rule of the chain {chain} has too many matches")));
        }
        let subject = Subject::Rule(chain.clone(), compiled.features);
        let flags = if position == Position::Last { APPEND } else { 0 };
        self.request(libc::NFT_MSG_NEWRULE, CREATE | flags, subject, |out| {
            out.text(RULE_CHAIN, chain).encoded(RULE_EXPRESSIONS, &compiled.expressions).bytes(RULE_USERDATA, userdata);
            if let Position::Before(handle) = position {
                out.bytes(RULE_POSITION, &handle.to_be_bytes());
            }
        });
        Ok(())
    }

    pub(super) fn delete_rule(&mut self, chain: &Name, handle: u64) {
        self.request(libc::NFT_MSG_DELRULE, 0, Subject::Chain(chain.clone(), None), |out| {
            out.text(RULE_CHAIN, chain).bytes(RULE_HANDLE, &handle.to_be_bytes());
        });
        self.end_group(Phase::CleanUp);
    }

    fn add_chain(&mut self, name: &Name, base: Option<Base>) {
        self.request(libc::NFT_MSG_NEWCHAIN, CREATE, Subject::Chain(name.clone(), base), |out| {
            out.text(CHAIN_NAME, name);
            if let Some(base) = base {
                out.text(CHAIN_TYPE, chain_type(base.kind)).nested(CHAIN_HOOK, |out| {
                    out.number(HOOK_NUMBER, base.hook as u32).number(HOOK_PRIORITY, base.priority as u32);
                });
            }
        });
    }

    /// Adds a set, and returns its id within the transaction.
    fn add_set(&mut self, name: &Name, set: &Set, declaration: &Declaration) -> u32 {
        let id = self.next_set_id;
        self.next_set_id += 1;
        self.request(libc::NFT_MSG_NEWSET, CREATE, Subject::Set(name.clone()), |out| {
            declaration.write(out.text(SET_NAME, name).number(SET_ID, id), set.data);
        });
        id
    }

    fn delete_set(&mut self, name: &Name, set: &Set) {
        // Older kernels release the chains of a deleted map only after the transaction, so empty the map first.
        if set.data == Some(Type::Verdict) {
            self.request(libc::NFT_MSG_DELSETELEM, 0, Subject::Set(name.clone()), |out| {
                out.text(SET_NAME, name);
            });
        }
        self.request(libc::NFT_MSG_DELSET, 0, Subject::Set(name.clone()), |out| {
            out.text(SET_NAME, name);
        });
    }

    /// Adds or deletes elements. With a phase, each request is a group of its own.
    fn change_elements(
        &mut self,
        kind: i32,
        (name, id): (&Name, Option<u32>),
        set: &Set,
        elements: &[(&Key, &Option<Data>)],
        phase: Option<Phase>,
    ) -> Result<(), Cause> {
        let flags = if kind == libc::NFT_MSG_NEWSETELEM { CREATE } else { 0 };
        for chunk in elements.chunks(ELEMENTS_PER_REQUEST) {
            let mut list = Vec::new();
            for (key, data) in chunk {
                Writer(&mut list).encoded(1, &encode_element(set, key, data.as_ref())?);
            }
            self.request(kind, flags, Subject::Set(name.clone()), |out| {
                out.text(SET_NAME, name).encoded(LIST_ELEMENTS, &list);
                if let Some(id) = id {
                    out.number(LIST_SET_ID, id);
                }
            });
            if let Some(phase) = phase {
                self.end_group(phase);
            }
        }
        Ok(())
    }

    fn request(&mut self, kind: i32, flags: u16, subject: Subject, body: impl FnOnce(&mut Writer<'_>)) {
        let family = family_number(self.family);
        self.messages.message(nft(kind), flags, family, |out| body(out.text(TABLE, &self.table)));
        self.subjects.push(subject);
    }

    fn end_group(&mut self, phase: Phase) {
        let start = self.groups.last().map_or(0, |(_, bytes)| bytes.end);
        self.groups.push((phase, start..self.messages.bytes.len()));
    }

    /// Commits the requests, and returns the number of transactions: one, unless they exceed the socket's send buffer.
    pub(super) fn commit(&self, socket: &Socket) -> Result<u32, Cause> {
        self.commit_within(socket, socket.reserve(self.messages.bytes.len()))
    }

    /// Checks that the kernel would accept the requests as one transaction, without changing anything.
    pub(super) fn validate(&self, socket: &Socket) -> Result<(), Cause> {
        let all = &self.messages.bytes;
        if socket.reserve(all.len()) < all.len() {
            return Err(Cause::TooLarge(all.len()));
        }
        socket.validate(all).map_err(|refusal| self.explain(refusal))
    }

    /// Commits the requests in transactions of at most `capacity` bytes, and returns the number of transactions.
    pub(super) fn commit_within(&self, socket: &Socket, capacity: usize) -> Result<u32, Cause> {
        let all = &self.messages.bytes;
        if all.len() <= capacity {
            self.commit_requests(socket, all)?;
            return Ok(1);
        }

        let switch = self.groups_of(Phase::Switch).concat();
        let mut pieces = self.groups_of(Phase::Prepare);
        pieces.push(&switch);
        pieces.extend(self.groups_of(Phase::CleanUp));
        if self.reuses_names || pieces.iter().any(|piece| piece.len() > capacity) {
            return Err(Cause::TooLarge(all.len()));
        }

        let mut transaction = Vec::new();
        let mut count = 1;
        for piece in pieces {
            if transaction.len() + piece.len() > capacity {
                self.commit_requests(socket, &transaction)?;
                transaction.clear();
                count += 1;
            }
            transaction.extend_from_slice(piece);
        }
        self.commit_requests(socket, &transaction)?;
        Ok(count)
    }

    fn commit_requests(&self, socket: &Socket, requests: &[u8]) -> Result<(), Cause> {
        socket.commit(requests).map_err(|refusal| self.explain(refusal))
    }

    /// Returns the encoded requests of each group in this phase.
    fn groups_of(&self, phase: Phase) -> Vec<&[u8]> {
        self.groups
            .iter()
            .filter(|(group_phase, _)| *group_phase == phase)
            .map(|(_, range)| &self.messages.bytes[range.clone()])
            .collect()
    }

    /// Translates the kernel's refusal of a request into its likely cause, such as a missing kernel module.
    pub(super) fn explain(&self, Refusal { errno, request }: Refusal) -> Cause {
        if errno == Errno::EPERM {
            return Cause::Forbidden;
        }

        // Requests are numbered from 1; 0 stands for the whole transaction.
        let index = (request as usize).saturating_sub(1).min(self.subjects.len());
        let (earlier, rest) = self.subjects.split_at(index);
        let subject = if request > 0 { rest.first() } else { None };
        let is_lacking = matches!(errno, Errno::ENOENT | Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT);
        let family = Feature::of_family(self.family);
        let object = match subject {
            Some(Subject::Table { is_owned: true }) if is_lacking || errno == Errno::EINVAL => {
                return Cause::TooOld("tables with an owner (Linux 5.12)".to_owned());
            }
            Some(Subject::Table { .. }) if is_lacking => return Cause::Missing(vec![family]),
            Some(Subject::Chain(_, Some(base))) if is_lacking => {
                return Cause::Missing(vec![if base.kind == ChainType::Nat { Feature::NAT_CHAIN } else { family }]);
            }
            Some(Subject::Rule(chain, features)) => {
                // The kernel evidently has the features that an earlier rule used.
                let mut missing = features.clone();
                missing.retain(|feature| !earlier.iter().any(|subject| subject.uses(feature)));
                missing.dedup();
                if errno == Errno::ENOENT && !missing.is_empty() {
                    return Cause::Missing(missing);
                }
                format!("a rule of the chain {chain}")
            }
            Some(Subject::Chain(name, _)) => format!("the chain {name}"),
            Some(Subject::Set(name)) => format!("the set {name}"),
            Some(Subject::Table { .. }) | None => "the table".to_owned(),
        };
        if errno == Errno::EOPNOTSUPP { Cause::TooOld(object) } else { Cause::Refused(object, errno) }
    }
}

pub(super) const fn chain_type(kind: ChainType) -> &'static str {
    match kind {
        ChainType::Filter => "filter",
        ChainType::Nat => "nat",
        ChainType::Route => "route",
    }
}

/// Encodes the attributes of a set element.
fn encode_element(set: &Set, key: &Key, data: Option<&Data>) -> Result<Vec<u8>, Cause> {
    let mut bytes = Vec::new();
    let out = &mut Writer(&mut bytes);
    write_value(out, ELEMENT_KEY, &encode_key(&set.key, key)?);
    match data.zip(set.data) {
        Some((Data::Value(value), kind)) => write_value(out, ELEMENT_DATA, &encode(kind, value)?),
        Some((Data::Verdict(verdict), _)) => write_verdict(out, ELEMENT_DATA, verdict),
        None => {}
    }
    Ok(bytes)
}
