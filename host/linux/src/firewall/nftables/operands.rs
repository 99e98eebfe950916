//! Lists the interface names with which the rules of other programs compare packets, also by way of sets.

use nix::errno::Errno;
use nix::libc;

use super::batch::{ELEMENT_KEY, LIST_ELEMENTS, RULE_CHAIN, RULE_EXPRESSIONS, TABLE};
use super::error::Error;
use super::foreign::{CMP_DATA, EXPRESSION_NAME};
use super::listing::{EXPRESSION_DATA, get};
use super::message::{Attributes, DUMP, text};
use super::socket::Socket;
use super::values::read_value;

const LOOKUP_SET: u16 = 1;

/// The operands of one rule.
#[derive(Debug, Default)]
pub(crate) struct Operands {
    pub(crate) table: String,
    pub(crate) chain: String,
    /// The names of interfaces, without a wildcard at their end.
    pub(crate) names: Vec<String>,
}

/// Returns the operands of all rules outside weft's tables.
pub(crate) fn list() -> Result<Vec<Operands>, Error> {
    let listed = Socket::open().and_then(|socket| {
        let mut all = Vec::new();
        for message in get(&socket, libc::NFT_MSG_GETTABLE, DUMP, 0, &[])?.messages() {
            let table = message.attributes().text(TABLE);
            if table == "weft" || table.starts_with("weft_") {
                continue;
            }
            for rule in get(&socket, libc::NFT_MSG_GETRULE, DUMP, message.family(), &[&table])?.messages() {
                all.push(read(&socket, rule.family(), rule.attributes())?);
            }
        }
        Ok(all)
    });
    listed.map_err(|errno| Error::unreadable("of other programs", errno))
}

fn read(socket: &Socket, family: u8, rule: Attributes<'_>) -> Result<Operands, Errno> {
    let mut operands = Operands { table: rule.text(TABLE), chain: rule.text(RULE_CHAIN), ..Operands::default() };
    let mut is_name = false;
    for (_, expression) in rule.get(RULE_EXPRESSIONS).iter() {
        let data = expression.get(EXPRESSION_DATA);
        let kind = expression.text(EXPRESSION_NAME);
        match kind.as_str() {
            "cmp" if is_name => operands.names.push(text(read_value(data.get(CMP_DATA)))),
            "lookup" if is_name => {
                let set =
                    get(socket, libc::NFT_MSG_GETSETELEM, DUMP, family, &[&operands.table, &data.text(LOOKUP_SET)])?;
                for (_, element) in set.messages().flat_map(|message| message.attributes().get(LIST_ELEMENTS).iter()) {
                    operands.names.push(text(read_value(element.get(ELEMENT_KEY))));
                }
            }
            _ => {}
        }
        is_name = kind == "meta";
    }
    Ok(operands)
}
