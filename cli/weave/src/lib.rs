//! All commands that exist for users of Weave Net.
//!
//! `commands` has the commands that only Weave Net spells this way, and `invocation` translates a command that was
//! typed as `weave`. `flags` has the options that weft has no use for, `report` the fields of `weave report -f`, and
//! `status` the text of `weave status`. `cni` has Weave Net's CNI plugins, `programs` and `setup` put weft in the place
//! of its files, and `migrate` moves a running cluster.

pub(crate) mod cni;
pub(super) mod commands;
mod docker_host;
mod flags;
pub(crate) mod invocation;
pub(super) mod migrate;
mod programs;
pub(crate) mod report;
pub(super) mod setup;
pub(crate) mod status;

pub(crate) use flags::AttachFlags;
pub(crate) use flags::{launch_notes, proxy_listeners};
pub(crate) use invocation::{VERSION, docker_bridge_address, variable};
pub(crate) use report::{owned, proxy_addresses, report};
pub(crate) use weft_settings::weave::{NAME, displayed_id, is_called_as_weave, to_weave_holder, to_weft_holder};
