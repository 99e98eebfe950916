//! A program that uses every public item of the releases of this crate, and of the `weft-wire` types that they expose.
//!
//! This file stops compiling if an item, a field, a variant or a trait is lost, or if a type or a signature changes.
//! Programs may build the released structs by literals and match the enums exhaustively, so these cannot gain a member
//! either. New data goes into a new type that is `#[non_exhaustive]`.
#![cfg(feature = "client")]
#![allow(
    dead_code,
    deprecated,
    unused_imports,
    unused_variables,
    clippy::all,
    reason = "the recorded code is only compiled"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The argument of all generic types.
type T = String;

/// Requires a struct or a variant to have these fields, and no others unless `..` follows.
macro_rules! fields {
    ($Type:path) => {
        const _: fn() = || {
            let _ = $Type;
        };
    };
    ($($segment:ident)::+ { $($field:tt: $Field:ty),* }) => {
        const _: fn() = || {
            let _ = $($segment)::+ { $($field: any::<$Field>()),* };
        };
    };
    ($Type:path { $($field:tt: $Field:ty),* } ..) => {
        const _: fn() = || {
            let whole = any();
            $(#[allow(irrefutable_let_patterns)]
            if let $Type { $field: value, .. } = whole {
                let _: $Field = value;
                return;
            })*
            let _ = matches!(whole, $Type { .. });
        };
    };
}

/// Requires an enum to have no other variants than these.
macro_rules! only_variants {
    ($Type:path { $($Variant:ident),* }) => {
        const _: fn($Type) = |value| {
            type Enum = $Type;
            match value { $(Enum::$Variant { .. } => ()),* }
        };
    };
}

/// Requires a type to implement these traits.
macro_rules! implements {
    ($Type:ty: $($bounds:tt)*) => {
        const _: fn() = {
            fn check<'a, Implementor: $($bounds)*>() {}
            check::<$Type>
        };
    };
}

/// Defines a function without a name. Its type parameters are in square brackets.
macro_rules! function {
    (@ $($qualifier:ident)?, $([$($generics:tt)*])? ($($inputs:tt)*) -> $Output:ty $body:block) => {
        const _: () = {
            $($qualifier)? fn check<'a, $($($generics)*)?>($($inputs)*) -> $Output $body
        };
    };
    (fn $($rest:tt)*) => { function!(@, $($rest)*); };
    ($qualifier:ident fn $($rest:tt)*) => { function!(@ $qualifier, $($rest)*); };
}

/// Stands for a value of any type.
fn any<Any>() -> Any {
    unreachable!("the recorded code never runs")
}

include!("../../tests/released/0.3.0/api.rs.in");
include!("../../tests/released/0.4.0/api.rs.in");

/// Releases 0.1.0 and 0.2.0 have this one item that 0.3.0 lacks.
#[test]
fn a_network_key_is_parsed_under_its_first_name() {
    assert_eq!(weft_wire::NetworkKey::typed("blue"), weft_wire::NetworkKey::named("blue"));
}
