//! Explicit Congestion Notification, and how it crosses a tunnel (RFC 6040).

/// The ECN field of an IP header.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Ecn {
    /// The transport does not understand marks.
    #[default]
    NotEct = 0,
    /// The transport understands marks, and asks for those of L4S.
    Ect1 = 1,
    /// The transport understands marks.
    Ect0 = 2,
    /// The packet has met congestion.
    Ce = 3,
}

impl Ecn {
    /// Reads the field from the lowest two bits of a traffic class.
    pub const fn of(class: u8) -> Self {
        match class & 3 {
            0 => Self::NotEct,
            1 => Self::Ect1,
            2 => Self::Ect0,
            _ => Self::Ce,
        }
    }

    /// Returns whether this value in an outer header can change the packet inside.
    pub const fn is_mark(self) -> bool {
        matches!(self, Self::Ce | Self::Ect1)
    }

    /// Returns the field of a packet that leaves the tunnel. Unlike the RFC, this drops no marked packet that is not
    /// ECN-capable: only a faulty device marks its datagram, and such a device marks all.
    #[must_use]
    pub const fn after_tunnel(self, outer: Self) -> Self {
        match (self, outer) {
            (Self::Ect0 | Self::Ect1, Self::Ce) | (Self::Ect0, Self::Ect1) => outer,
            _ => self,
        }
    }
}
