//! Reads what the kernel holds in a table.

use std::collections::BTreeMap;
use std::sync::Arc;

use nix::errno::Errno;
use nix::libc;
use weft_desired::nft::{Base, Chain, ChainType, Element, Hook, Name, Rule, Set, Table, TableId};

use super::batch::{
    CHAIN_HOOK, CHAIN_NAME, CHAIN_TYPE, ELEMENT_DATA, ELEMENT_KEY, HOOK_NUMBER, HOOK_PRIORITY, LIST_ELEMENTS,
    RULE_CHAIN, RULE_USERDATA, SET_NAME, TABLE, TABLE_FLAGS, chain_type,
};
use super::message::{ACK, Attributes, DUMP, Messages, family_number, nft};
use super::rule::fingerprint;
use super::socket::{Answer, Socket};
use super::values::{Declaration, decode_data, decode_key};

const GENERATION_ID: u16 = 1;
const CHAIN_POLICY: u16 = 5;
const CHAIN_FLAGS: u16 = 10;
/// The flag of a chain that is part of a rule.
const CHAIN_BINDING: u32 = 4;
const ELEMENT_EXPRESSION: u16 = 7;
const EXPRESSION_DATA: u16 = 2;
const COUNTER_PACKETS: u16 = 2;

/// Sends a request that names a table and an object in it, as far as `names` has them.
pub(super) fn get(socket: &Socket, kind: i32, flags: u16, family: u8, names: &[&str]) -> Result<Answer, Errno> {
    let mut request = Messages::default();
    request.message(nft(kind), flags, family, |out| {
        for (attribute, name) in (TABLE..).zip(names) {
            out.text(attribute, name);
        }
    });
    match socket.ask(&request) {
        Err(Errno::ENOENT) => Ok(Answer::default()),
        answer => answer,
    }
}

/// The number that the kernel counts up with each transaction in this namespace.
pub(super) fn generation(socket: &Socket) -> Result<u32, Errno> {
    let answer = get(socket, libc::NFT_MSG_GETGEN, ACK, 0, &[])?;
    let number = answer.messages().find_map(|message| message.attributes().number(GENERATION_ID));
    number.ok_or(Errno::EPROTO)
}

/// A table's flags; `None` if it is not there.
pub(super) fn table_flags(socket: &Socket, id: TableId) -> Result<Option<u32>, Errno> {
    let answer = get(socket, libc::NFT_MSG_GETTABLE, ACK, family_number(id.family), &[id.name])?;
    Ok(answer.messages().find_map(|message| message.attributes().number(TABLE_FLAGS)))
}

/// The elements of a set; none if it is not there, or not of weft's types.
pub(super) fn elements(socket: &Socket, id: TableId, set: &str) -> Result<Vec<Element>, Errno> {
    let answer = get(socket, libc::NFT_MSG_GETSET, ACK, family_number(id.family), &[id.name, set])?;
    let Some(declaration) = answer.messages().next().map(|message| Declaration::read(message.attributes())) else {
        return Ok(Vec::new());
    };
    Ok(elements_of(socket, id, set, &declaration)?.unwrap_or_default())
}

/// The elements of a set that is declared so; `None` if one of them is not of weft's types.
fn elements_of(
    socket: &Socket,
    id: TableId,
    set: &str,
    declaration: &Declaration,
) -> Result<Option<Vec<Element>>, Errno> {
    let Some(key) = declaration.key() else {
        return Ok(None);
    };
    let answer = get(socket, libc::NFT_MSG_GETSETELEM, DUMP, family_number(id.family), &[id.name, set])?;
    let listed = answer.messages().flat_map(|message| message.attributes().get(LIST_ELEMENTS).iter());
    let elements = listed.map(|(_, element)| {
        let counter = element.get(ELEMENT_EXPRESSION).get(EXPRESSION_DATA);
        Some(Element {
            key: decode_key(&key, element.get(ELEMENT_KEY))?,
            data: declaration.data().and_then(|kind| decode_data(kind, element.get(ELEMENT_DATA))),
            packets: counter.long(COUNTER_PACKETS).unwrap_or(0),
        })
    });
    Ok(elements.collect())
}

/// How a listed chain is attached; `None` if it is no base chain, or of a kind that weft has none of.
pub(super) fn base(chain: Attributes<'_>) -> Option<Base> {
    let (hook, kind) = (chain.get(CHAIN_HOOK), chain.text(CHAIN_TYPE));
    let number = hook.number(HOOK_NUMBER)?;
    let hooks = [Hook::Prerouting, Hook::Input, Hook::Forward, Hook::Output, Hook::Postrouting];
    Some(Base {
        kind: [ChainType::Filter, ChainType::Nat, ChainType::Route]
            .into_iter()
            .find(|known| chain_type(*known) == kind)?,
        hook: hooks.into_iter().find(|known| *known as u32 == number)?,
        priority: hook.number(HOOK_PRIORITY)? as i32,
    })
}

/// Whether a listed chain's policy is to drop.
pub(super) fn drops(chain: Attributes<'_>) -> bool {
    chain.number(CHAIN_POLICY) == Some(libc::NF_DROP as u32)
}

/// Stands for a hook or policy that no table of weft's has.
const FOREIGN_BASE: Base = Base { kind: ChainType::Filter, hook: Hook::Prerouting, priority: i32::MIN };

/// A table's content, but for the elements that packets add.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Each chain's hook, and the user data of its rules.
    chains: BTreeMap<Name, (Option<Base>, Vec<Vec<u8>>)>,
    /// Each set's declaration and, if they can be read, its elements.
    sets: BTreeMap<Name, (Declaration, Option<Vec<Element>>)>,
}

impl Listing {
    pub(super) fn read(socket: &Socket, id: TableId) -> Result<Self, Errno> {
        let list = |kind| get(socket, kind, DUMP, family_number(id.family), &[id.name]);
        let mut listing = Self::default();
        // The kernel lists the chains of all tables of the family.
        for chain in list(libc::NFT_MSG_GETCHAIN)?.messages().map(|message| message.attributes()) {
            if chain.text(TABLE) != id.name || chain.number(CHAIN_FLAGS).unwrap_or(0) & CHAIN_BINDING != 0 {
                continue;
            }
            let is_hooked = !chain.get(CHAIN_HOOK).0.is_empty();
            let base = is_hooked.then(|| base(chain).filter(|_| !drops(chain)).unwrap_or(FOREIGN_BASE));
            listing.chains.insert(chain.text(CHAIN_NAME).into(), (base, Vec::new()));
        }
        for rule in list(libc::NFT_MSG_GETRULE)?.messages().map(|message| message.attributes()) {
            if let Some((_, rules)) = listing.chains.get_mut(rule.text(RULE_CHAIN).as_str()) {
                rules.push(rule.get(RULE_USERDATA).0.to_vec());
            }
        }
        for set in list(libc::NFT_MSG_GETSET)?.messages().map(|message| message.attributes()) {
            let (name, declaration) = (set.text(SET_NAME), Declaration::read(set));
            if declaration.is_anonymous() {
                continue;
            }
            let elements =
                if declaration.is_dynamic() { Some(Vec::new()) } else { elements_of(socket, id, &name, &declaration)? };
            listing.sets.insert(name.into(), (declaration, elements));
        }
        Ok(listing)
    }

    /// The content as a table that equals `wanted` exactly where the kernel holds what `wanted` does. Dynamic sets have
    /// the elements that `written` gave them.
    pub(super) fn compared_with(&self, wanted: &Table, written: Option<&Table>) -> Table {
        let mut table = Table::new(wanted.id);
        for (name, (base, rules)) in &self.chains {
            let same = wanted
                .chains
                .get(name)
                .filter(|chain| chain.base == *base && chain.rules.iter().map(fingerprint).eq(rules.iter().cloned()));
            // No table of weft's has a rule without steps.
            let other = || Arc::new(Chain { base: *base, rules: vec![Rule::new()] });
            table.add_chain(name.clone(), same.cloned().unwrap_or_else(other));
        }
        for (name, (declaration, elements)) in &self.sets {
            let same = wanted.sets.get(name).filter(|set| declaration.serves_as(set));
            let mut set = Set { data: declaration.data(), ..Set::new([]) };
            if let Some((same, elements)) = same.zip(elements.as_ref()) {
                (set.key, set.dynamic) = (same.key.clone(), same.dynamic);
                set.elements = match written.and_then(|table| table.sets.get(name)) {
                    Some(written) if declaration.is_dynamic() => written.elements.clone(),
                    _ => elements.iter().map(|element| (element.key.clone(), element.data.clone())).collect(),
                };
            }
            table.add_set(name.clone(), set);
        }
        table
    }
}
