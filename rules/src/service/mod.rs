//! Services: one name and address for all containers with given labels.
//!
//! ```text
//!   Service: what all peers agree on ──┬──▶ rules for the kernel, the same in every container
//!   labels and addresses of containers ┘
//! ```
//!
//! The client's own kernel chooses a container for each connection, so frames carry that container's address from the
//! start.
//!
//! Nothing here does I/O or reads a clock. Start with [`Service`], then [`Builder`].

mod backends;
mod choice;
mod destinations;
mod inputs;
mod object;
mod precedence;
mod table;

pub use backends::{ServiceBackends, address_conflict_warning, balance};
pub use destinations::Destinations;
pub(crate) use inputs::PublishedService;
pub use inputs::{Publishing, ReturnRoute, ServiceRules};
pub(crate) use object::is_name;
pub use object::{Service, ServiceError, check, check_clients, parse_address, parse_clients};
pub use precedence::{Precedence, Sockets, is_in_use};
pub use table::{Builder, TABLE, USE_MEMORY, idle_table, unanswered_set, used_set};
