//! The resolver.

mod outside_names;
mod resolving;
