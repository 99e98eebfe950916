//! What a host's kernel should hold.
#![forbid(unsafe_code)]
