//! The router's settings: which there are, where their values come from, and what the values mean.
//!
//! ```text
//!   flag  >  variable  >  file  >  network  >  default
//!   `------------- Layers -------------'
//!                    | Settings::merge
//!                    v
//!   Settings: a typed field for each setting, and a Value with its text and Source
//! ```
//!
//! [`table`] has a [`Definition`] of each setting, from which the command line makes the flags and the help of
//! `weft launch`. A new setting is a row there and a field of [`Settings`]. [`spelling`] and [`parse`] read values as
//! people write them, and other commands use them too. Rules about several settings together are in the router's
//! `config`.
#![forbid(unsafe_code)]

mod definition;
mod error;
pub mod file;
mod layers;
pub mod parse;
pub mod password;
pub mod paths;
mod proxy;
mod settings;
pub mod spelling;
pub mod table;
mod value;
pub mod weave;

pub use definition::{Arity, Definition, Keyword, Syntax, Visibility};
pub use error::SettingsError;
pub use layers::{Flags, Layers};
pub use password::Password;
pub use proxy::ProxySettings;
pub use settings::Settings;
pub use value::{Source, Value};
