//! The requests that change one table, encoded once and committed in any number of namespaces.

use std::collections::BTreeSet;
use std::ops::Range;

use nix::errno::Errno;
use nix::libc;
use weft_desired::nft::{Base, ChainType, Change, Data, Family, Key, Name, Rule, Set, Type};

use super::error::{Cause, Feature};
use super::message::{APPEND, CREATE, Messages, Writer, family_number, nft};
use super::rule::{ANONYMOUS_SET, compile, fingerprint};
use super::socket::{Refusal, Socket};
use super::values::{Declaration, encode, encode_key, write_value, write_verdict};

/// The table's name has this number in the messages of all objects.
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
/// A set's name has this number in the messages of elements too.
pub(super) const SET_NAME: u16 = 2;
const SET_ID: u16 = 10;
pub(super) const LIST_ELEMENTS: u16 = 3;
const LIST_SET_ID: u16 = 4;
pub(super) const ELEMENT_KEY: u16 = 1;
pub(super) const ELEMENT_DATA: u16 = 2;

/// So many elements with the longest keys and chain names still fit into one attribute.
const ELEMENTS_PER_REQUEST: usize = 128;

/// When a change takes place if not all fit into one transaction. Packets notice only the switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Adds what nothing leads to yet.
    Prepare,
    Switch,
    /// Deletes what nothing leads to any more.
    CleanUp,
}

/// Where a new rule goes in its chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    First,
    /// Before the rule with this handle.
    Before(u64),
    Last,
}

/// What a request is about, to explain its refusal.
#[derive(Debug)]
enum Subject {
    Table { is_owned: bool },
    Chain(Name, Option<Base>),
    Rule(Name, Vec<Feature>),
    Set(Name),
}

/// Requests for one table.
#[derive(Debug)]
pub(super) struct Batch {
    family: Family,
    table: String,
    messages: Messages,
    subjects: Vec<Subject>,
    /// Runs of requests that must share a transaction, each by its phase and bytes.
    groups: Vec<(Phase, Range<usize>)>,
    next_set_id: u32,
    /// Whether it deletes something whose name it uses again, which only one transaction can do unnoticed.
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

    /// Deletes the table, whether or not it is there.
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

    pub(super) fn apply(&mut self, changes: &[Change<'_>]) -> Result<(), Cause> {
        // The chains and the sets that come and go, each with whether packets enter it by a hook.
        let (mut new_chains, mut new_sets) = (BTreeSet::new(), BTreeSet::new());
        let (mut old_chains, mut old_sets) = (BTreeSet::new(), BTreeSet::new());
        let mut hooked = BTreeSet::new();
        for change in changes {
            match change {
                Change::AddChain(name, base) | Change::DeleteChain(name, base) => {
                    let is_added = matches!(change, Change::AddChain(..));
                    if is_added { &mut new_chains } else { &mut old_chains }.insert(*name);
                    hooked.extend(base.map(|_| *name));
                }
                Change::AddSet(name, _) => new_sets.extend([*name]),
                Change::DeleteSet(name, _) => old_sets.extend([*name]),
                Change::FlushChain(_) | Change::AddRules(..) | Change::AddElements(..) | Change::DeleteElements(..) => {
                }
            }
        }
        self.reuses_names |= !new_chains.is_disjoint(&old_chains) || !new_sets.is_disjoint(&old_sets);
        let phase = |is_unnoticed: bool, phase| if is_unnoticed { phase } else { Phase::Switch };

        for change in changes {
            match change {
                Change::FlushChain(name) => {
                    self.request(libc::NFT_MSG_DELRULE, 0, Subject::Chain(Name::clone(name), None), |out| {
                        out.text(RULE_CHAIN, name);
                    });
                    self.end_group(phase(old_chains.contains(name) && !hooked.contains(name), Phase::CleanUp));
                }
                Change::DeleteElements(name, set, keys) => {
                    let elements: Vec<_> = keys.iter().map(|key| (*key, &None)).collect();
                    self.elements(libc::NFT_MSG_DELSETELEM, (name, None), set, &elements, Some(Phase::Switch))?;
                }
                Change::DeleteSet(name, set) => {
                    // Older kernels release the chains of a deleted map only after the transaction.
                    let flush = (set.data == Some(Type::Verdict)).then_some(libc::NFT_MSG_DELSETELEM);
                    for kind in flush.into_iter().chain([libc::NFT_MSG_DELSET]) {
                        self.request(kind, 0, Subject::Set(Name::clone(name)), |out| {
                            out.text(SET_NAME, name);
                        });
                    }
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
                    self.end_group(phase(base.is_none(), Phase::Prepare));
                }
                Change::AddSet(name, set) => {
                    self.add_set(name, set, &Declaration::of(set));
                    self.end_group(Phase::Prepare);
                }
                Change::AddRules(name, rules) => {
                    for rule in *rules {
                        self.add_rule(name, rule, Position::Last, &fingerprint(rule))?;
                        self.end_group(phase(new_chains.contains(name) && !hooked.contains(name), Phase::Prepare));
                    }
                }
                Change::AddElements(name, set, elements) => {
                    let phase = phase(new_sets.contains(name), Phase::Prepare);
                    self.elements(libc::NFT_MSG_NEWSETELEM, (name, None), set, elements, Some(phase))?;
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
            self.elements(libc::NFT_MSG_NEWSETELEM, (&name, Some(id)), set, &elements, None)?;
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

    /// Adds or deletes elements. With a phase, each request is a group of its own.
    fn elements(
        &mut self,
        kind: i32,
        (name, id): (&Name, Option<u32>),
        set: &Set,
        elements: &[(&Key, &Option<Data>)],
        phase: Option<Phase>,
    ) -> Result<(), Cause> {
        let flags = if kind == libc::NFT_MSG_NEWSETELEM { CREATE } else { 0 };
        for some in elements.chunks(ELEMENTS_PER_REQUEST) {
            let mut list = Vec::new();
            for (key, data) in some {
                Writer(&mut list).encoded(1, &element(set, key, data.as_ref())?);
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

    /// Carries the requests out, and returns the number of transactions: one, unless the socket has no room for that.
    pub(super) fn commit(&self, socket: &Socket) -> Result<u32, Cause> {
        self.commit_within(socket, socket.reserve(self.messages.bytes.len()))
    }

    /// Asks whether the kernel would carry the requests out as one transaction.
    pub(super) fn validate(&self, socket: &Socket) -> Result<(), Cause> {
        let all = &self.messages.bytes;
        if socket.reserve(all.len()) < all.len() {
            return Err(Cause::TooLarge(all.len()));
        }
        socket.validate(all).map_err(|refusal| self.explain(refusal))
    }

    pub(super) fn commit_within(&self, socket: &Socket, room: usize) -> Result<u32, Cause> {
        let commit = |requests: &[u8]| socket.commit(requests).map_err(|refusal| self.explain(refusal));
        let all = &self.messages.bytes;
        if all.len() <= room {
            return commit(all).map(|()| 1);
        }
        let of = |wanted| {
            let groups = self.groups.iter().filter(move |(phase, _)| *phase == wanted);
            groups.map(|(_, bytes)| &all[bytes.clone()])
        };
        let switch = of(Phase::Switch).collect::<Vec<_>>().concat();
        let pieces: Vec<&[u8]> = of(Phase::Prepare).chain([&switch[..]]).chain(of(Phase::CleanUp)).collect();
        if self.reuses_names || pieces.iter().any(|piece| piece.len() > room) {
            return Err(Cause::TooLarge(all.len()));
        }
        let (mut transaction, mut count) = (Vec::new(), 1);
        for piece in pieces {
            if transaction.len() + piece.len() > room {
                commit(&transaction)?;
                transaction.clear();
                count += 1;
            }
            transaction.extend_from_slice(piece);
        }
        commit(&transaction).map(|()| count)
    }

    pub(super) fn explain(&self, Refusal { errno, request }: Refusal) -> Cause {
        let (earlier, rest) = self.subjects.split_at((request as usize).saturating_sub(1).min(self.subjects.len()));
        let subject = rest.first().filter(|_| request > 0);
        let is_lacking = matches!(errno, Errno::ENOENT | Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT);
        let family = Feature::of_family(self.family);
        let what = match subject {
            _ if errno == Errno::EPERM => return Cause::Forbidden,
            Some(Subject::Table { is_owned: true }) if is_lacking || errno == Errno::EINVAL => {
                return Cause::TooOld("tables with an owner (Linux 5.12)".to_owned());
            }
            Some(Subject::Table { .. }) if is_lacking => return Cause::Missing(vec![family]),
            Some(Subject::Chain(_, Some(base))) if is_lacking => {
                return Cause::Missing(vec![if base.kind == ChainType::Nat { Feature::NAT_CHAIN } else { family }]);
            }
            Some(Subject::Rule(chain, features)) => {
                // What an earlier rule used is there.
                let is_present = |feature: &Feature| {
                    earlier.iter().any(|subject| matches!(subject, Subject::Rule(_, used) if used.contains(feature)))
                };
                let mut missing: Vec<_> = features.iter().copied().filter(|feature| !is_present(feature)).collect();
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
        if errno == Errno::EOPNOTSUPP { Cause::TooOld(what) } else { Cause::Refused(what, errno) }
    }
}

pub(super) const fn chain_type(kind: ChainType) -> &'static str {
    match kind {
        ChainType::Filter => "filter",
        ChainType::Nat => "nat",
        ChainType::Route => "route",
    }
}

/// The attributes of an element.
fn element(set: &Set, key: &Key, data: Option<&Data>) -> Result<Vec<u8>, Cause> {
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
