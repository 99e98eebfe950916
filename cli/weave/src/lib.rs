//! What weft imitates of Weave Net. The commands that use it are in `weft-cli`, with the migration of a running cluster.
//!
//! [`invocation`] translates a command that was typed as `weave`. `flags` has the options that weft has no use for,
//! [`mod@report`] the fields of `weave report -f`, and [`status`] the text of `weave status`. [`cni`] has Weave Net's CNI
//! plugins, and [`programs`] puts weft in the place of its files.
#![forbid(unsafe_code)]

pub mod cni;
mod docker_host;
mod flags;
pub mod invocation;
pub mod programs;
pub mod report;
pub mod status;

pub use weft_settings::weave::{NAME, displayed_id, is_called_as_weave, to_weave_holder, to_weft_holder};

pub use flags::AttachFlags;
pub use flags::{launch_notes, proxy_listeners};
pub use invocation::{VERSION, docker_bridge_address, variable};
pub use report::{owned, proxy_addresses, report};
