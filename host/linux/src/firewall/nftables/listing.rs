//! Reads what the kernel holds in a table.

use std::collections::BTreeMap;
use std::sync::Arc;

use nix::errno::Errno;
use nix::libc;
use weft_rules::nft::{Base, Chain, ChainType, Element, Hook, Name, Rule, Set, Table, TableId};

use super::batch::{
    CHAIN_HOOK, CHAIN_NAME, CHAIN_TYPE, ELEMENT_DATA, ELEMENT_KEY, HOOK_NUMBER, HOOK_PRIORITY, LIST_ELEMENTS,
    RULE_CHAIN, RULE_USERDATA, SET_NAME, TABLE, TABLE_FLAGS, chain_type,
};
use super::message::{ACK, Attributes, DUMP, Messages, family_number, nft};
use super::rule::fingerprint;
use super::socket::{Reply, Socket};
use super::values::{Declaration, decode_data, decode_key};

const GENERATION_ID: u16 = 1;
const CHAIN_POLICY: u16 = 5;
const CHAIN_FLAGS: u16 = 10;
/// The flag of a chain that is part of a rule.
const CHAIN_BINDING: u32 = 4;
const ELEMENT_EXPRESSION: u16 = 7;
pub(super) const EXPRESSION_DATA: u16 = 2;
const COUNTER_PACKETS: u16 = 2;

/// Sends a query and returns the reply, which is empty if the object does not exist. `names` may give a table, and then
/// an object in it.
pub(super) fn get(socket: &Socket, kind: i32, flags: u16, family: u8, names: &[&str]) -> Result<Reply, Errno> {
    let mut request = Messages::default();
    request.message(nft(kind), flags, family, |out| {
        for (attribute, name) in (TABLE..).zip(names) {
            out.text(attribute, name);
        }
    });
    match socket.query(&request) {
        Err(Errno::ENOENT) => Ok(Reply::default()),
        reply => reply,
    }
}

/// Lists the objects of one kind in a table.
fn dump(socket: &Socket, id: TableId, kind: i32) -> Result<Reply, Errno> {
    get(socket, kind, DUMP, family_number(id.family), &[id.name])
}

/// Returns the nftables generation of this namespace, which the kernel increments with each transaction.
pub(super) fn generation(socket: &Socket) -> Result<u32, Errno> {
    let reply = get(socket, libc::NFT_MSG_GETGEN, ACK, 0, &[])?;
    let number = reply.messages().find_map(|message| message.attributes().number(GENERATION_ID));
    number.ok_or(Errno::EPROTO)
}

/// Returns a table's flags; `None` if the table does not exist.
pub(super) fn table_flags(socket: &Socket, id: TableId) -> Result<Option<u32>, Errno> {
    let reply = get(socket, libc::NFT_MSG_GETTABLE, ACK, family_number(id.family), &[id.name])?;
    Ok(reply.messages().find_map(|message| message.attributes().number(TABLE_FLAGS)))
}

/// Returns the elements of a set; empty if the set does not exist or has a type that weft does not use.
pub(super) fn elements(socket: &Socket, id: TableId, set: &str) -> Result<Vec<Element>, Errno> {
    let reply = get(socket, libc::NFT_MSG_GETSET, ACK, family_number(id.family), &[id.name, set])?;
    let Some(declaration) = reply.messages().next().map(|message| Declaration::read(message.attributes())) else {
        return Ok(Vec::new());
    };
    Ok(elements_of(socket, id, set, &declaration)?.unwrap_or_default())
}

/// Returns the elements of a set with this declaration; `None` if a key has a type that weft does not use.
fn elements_of(
    socket: &Socket,
    id: TableId,
    set: &str,
    declaration: &Declaration,
) -> Result<Option<Vec<Element>>, Errno> {
    let Some(key_types) = declaration.key() else {
        return Ok(None);
    };
    let reply = get(socket, libc::NFT_MSG_GETSETELEM, DUMP, family_number(id.family), &[id.name, set])?;
    let mut elements = Vec::new();
    for (_, element) in reply.messages().flat_map(|message| message.attributes().get(LIST_ELEMENTS).iter()) {
        let Some(key) = decode_key(&key_types, element.get(ELEMENT_KEY)) else {
            return Ok(None);
        };
        let counter = element.get(ELEMENT_EXPRESSION).get(EXPRESSION_DATA);
        elements.push(Element {
            key,
            data: declaration.data().and_then(|kind| decode_data(kind, element.get(ELEMENT_DATA))),
            packets: counter.long(COUNTER_PACKETS).unwrap_or(0),
        });
    }
    Ok(Some(elements))
}

/// Returns the type, hook and priority of a listed chain; `None` if it is not a base chain, or is of a kind that weft
/// does not use.
pub(super) fn base(chain: Attributes<'_>) -> Option<Base> {
    let hook = chain.get(CHAIN_HOOK);
    let kind = chain.text(CHAIN_TYPE);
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

/// Returns whether a listed chain's policy is to drop.
pub(super) fn drops(chain: Attributes<'_>) -> bool {
    chain.number(CHAIN_POLICY) == Some(libc::NF_DROP as u32)
}

/// A placeholder for a hook or policy that weft never uses, so that such a chain differs from every desired chain.
const FOREIGN_BASE: Base = Base { kind: ChainType::Filter, hook: Hook::Prerouting, priority: i32::MIN };

/// A table's content, except for the elements that packets add.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Each chain's hook, and the user data of its rules.
    chains: BTreeMap<Name, (Option<Base>, Vec<Vec<u8>>)>,
    /// Each set's declaration and, if they can be read, its elements.
    sets: BTreeMap<Name, (Declaration, Option<Vec<Element>>)>,
}

impl Listing {
    pub(super) fn read(socket: &Socket, id: TableId) -> Result<Self, Errno> {
        let mut listing = Self::default();
        // The kernel lists the chains of all tables of the family.
        for chain in dump(socket, id, libc::NFT_MSG_GETCHAIN)?.messages().map(|message| message.attributes()) {
            if chain.text(TABLE) != id.name || chain.number(CHAIN_FLAGS).unwrap_or(0) & CHAIN_BINDING != 0 {
                continue;
            }
            let is_hooked = !chain.get(CHAIN_HOOK).0.is_empty();
            let base = if !is_hooked {
                None
            } else if drops(chain) {
                Some(FOREIGN_BASE)
            } else {
                Some(base(chain).unwrap_or(FOREIGN_BASE))
            };
            listing.chains.insert(chain.text(CHAIN_NAME).into(), (base, Vec::new()));
        }
        for rule in dump(socket, id, libc::NFT_MSG_GETRULE)?.messages().map(|message| message.attributes()) {
            if let Some((_, rules)) = listing.chains.get_mut(rule.text(RULE_CHAIN).as_str()) {
                rules.push(rule.get(RULE_USERDATA).0.to_vec());
            }
        }
        for set in dump(socket, id, libc::NFT_MSG_GETSET)?.messages().map(|message| message.attributes()) {
            let name = set.text(SET_NAME);
            let declaration = Declaration::read(set);
            if declaration.is_anonymous() {
                continue;
            }
            let elements =
                if declaration.is_dynamic() { Some(Vec::new()) } else { elements_of(socket, id, &name, &declaration)? };
            listing.sets.insert(name.into(), (declaration, elements));
        }
        Ok(listing)
    }

    /// Converts the listing to a table for comparison with `wanted`: a chain or set equals that of `wanted` exactly if
    /// the kernel holds the wanted one. Dynamic sets have the elements that `written` gave them.
    pub(super) fn compared_with(&self, wanted: &Table, written: Option<&Table>) -> Table {
        let mut table = Table::new(wanted.id);
        for (name, (base, rules)) in &self.chains {
            let matching = wanted
                .chains
                .get(name)
                .filter(|chain| chain.base == *base && chain.rules.iter().map(fingerprint).eq(rules.iter().cloned()));
            let chain = match matching {
                Some(chain) => chain.clone(),
                // A rule without steps makes the chain differ from all of weft's.
                None => Arc::new(Chain { base: *base, rules: vec![Rule::new()] }),
            };
            table.add_chain(name.clone(), chain);
        }

        for (name, (declaration, elements)) in &self.sets {
            let matching = wanted.sets.get(name).filter(|set| declaration.is_compatible_with(set));
            let mut set = Set { data: declaration.data(), ..Set::new([]) };
            if let Some((matching, elements)) = matching.zip(elements.as_ref()) {
                set.key = matching.key.clone();
                set.dynamic = matching.dynamic;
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
