//! Peers that we have a connection with, and which peers are worth one.

pub(crate) mod link;
pub(crate) mod link_table;
pub(crate) mod relayed;
pub(crate) mod segments;
pub(crate) mod selection;
pub(crate) mod tickets;
