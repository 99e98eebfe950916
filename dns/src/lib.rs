//! DNS for containers: the name table, and the reply to one query.
//!
//! Each peer publishes only the names of its own containers. A [`NameTable`] holds the records of all peers; each
//! record names its origin, and is removed with that peer. [`answer`] parses one query and decides whether to reply,
//! forward it upstream, or ignore it.
//!
//! Nothing here opens a socket or reads a clock. Bytes and randomness are arguments, and no input causes a panic.
//!
//! Start with [`Domain`] and [`Name`], then [`NameTable`], then [`answer`].
#![forbid(unsafe_code)]

mod answer;
mod client;
mod declared;
pub mod docker;
mod fixed;
pub mod forwarding;
mod name;
mod query;
mod reply;
mod shards;
mod table;

pub use answer::{QueryAction, Verdict, View, answer, servfail_reply, truncate_for_udp};
pub use client::{Client, Clients, Outside};
pub use fixed::{FixedName, FixedNames, ProjectService};
pub use name::{Domain, Name, NameError, ParseDomainError, SyntaxError};
pub use query::Transport;
pub use table::{AddError, Filter, NameRecord, NameTable, SetError};
