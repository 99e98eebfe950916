//! The transport protocols that weft balances, publishes and offloads.

use serde::{Deserialize, Serialize};

crate::labelled! {
    /// A transport protocol with ports.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Protocol {
        /// The Transmission Control Protocol.
        #[default]
        Tcp = "tcp",
        /// The User Datagram Protocol.
        Udp = "udp",
    }
}

impl Protocol {
    /// Returns the protocol's number in IP headers.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}
