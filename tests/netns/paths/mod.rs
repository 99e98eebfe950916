//! How routers reach each other.

mod best_path;
mod lines;
mod nat;
mod path;
mod relay;
pub(crate) mod underlay;
