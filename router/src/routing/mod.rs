//! Computes the routes of frames and messages from the connections that each peer publishes.

pub mod costs;
pub(crate) mod graph;
pub mod groups;
pub(crate) mod mesh;
pub mod routes;
pub mod topology;
