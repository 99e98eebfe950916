//! How containers are attached, and get their addresses.

mod containers;
mod dual_stack;
mod merge;
mod networks;
mod pools;
