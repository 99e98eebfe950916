//! `weft lab` itself.

mod leftovers;
mod unprivileged;
