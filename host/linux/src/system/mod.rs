//! This process and its host, apart from the network. Nothing here uses another module of the crate.
//!
//! * [`files`]: deleting, replacing and locking files; [`process`]: `/proc`; [`host_lookup`]: host names.
//! * [`capability`], [`priority`], [`allocator`]: this process's privileges, and its use of processors and memory.
//! * [`executor`]: a thread's tokio runtime; [`interrupt`]: wakes a thread that waits in a system call.
//! * [`descriptors`]: passes open files to a successor; [`file_lease`]: makes the opener of a file wait.
//! * [`socket`]: creates, watches and deletes Unix sockets.
//! * [`busy_resources`]: waits for resources that an exiting router still holds.
//! * [`sandbox`], [`mounts`]: processes in namespaces of their own, for `weft lab`.

pub mod allocator;
pub mod busy_resources;
pub mod capability;
pub mod descriptors;
pub mod executor;
pub mod file_lease;
pub mod files;
pub mod host_lookup;
pub mod interrupt;
pub mod mounts;
pub(crate) mod neighbour_limits;
pub mod priority;
pub mod process;
pub mod sandbox;
pub mod socket;
pub(crate) mod uptime;
