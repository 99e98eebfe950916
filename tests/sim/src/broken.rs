//! Tests the checks themselves: a cluster in which one safety rule is switched off must fail them.

use weft_ipam::{Rule, SafetyRules};

/// The safety rule that is switched off in a run, named for the resulting misbehaviour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Broken {
    Nothing,
    /// Frames flow before rings are compared.
    NoBarrier,
    /// Duplicates of a flood are not filtered.
    NoDuplicateFilter,
    /// A restart loses the allocator's saved state.
    ForgetfulDisk,
    /// Containers that lost their address go on sending from it.
    LoudConflicts,
    /// Withdrawn names stay in the name table.
    StickyNames,
    /// Replayed packets are accepted.
    NoReplayWindow,
    /// Peers go on allocating addresses without a lease from the electors.
    NoLease,
    /// Electors take over an unreachable peer without waiting.
    EarlyTakeover,
    /// One elector's vote is enough for a decision.
    MinorityRules,
    /// A restarted elector does not count a peer's silence from its own start.
    NoRecount,
    /// An acknowledgement also covers ranges that were granted after it.
    BlindAcknowledgement,
    /// An elector acknowledges a peer that it voted to take over.
    NoRefusal,
    /// An elector acknowledges others though it does not know who the electors are.
    NoOutcome,
    /// A takeover undoes no grant.
    NoEpoch,
    /// An elector forgets its votes when it restarts.
    ForgetfulElector,
    /// The removal of an object is not saved.
    NoTombstones,
    /// A host names whoever asks to join.
    NoNaming,
    /// A restart lets each name admit another host.
    NoUsedNames,
    /// A revocation ends no connection.
    NoDisconnect,
    /// Every host that can be active for a gateway becomes active.
    NoRanks,
    /// Policy rules are not rebuilt when a remote container changes.
    StaleLabels,
    /// Policy rules are not rebuilt when a local container changes.
    UncountedContainers,
    /// Replies and address messages do not wait for the disk.
    EarlyReplies,
    /// Any revision of an object is accepted, signed or not.
    UnsignedObjects,
    /// A signature does not cover the time of a revision.
    UnsignedTimes,
    /// Any peer that has the handshake key becomes a neighbour.
    NoCertificates,
    /// Gossip is accepted without the seal of the host that it belongs to.
    NoSeals,
    /// The certificate of a revoked host stays valid.
    NoRevocations,
    /// An attach that is cut short keeps its address and record.
    NoUndo,
    /// An endpoint's record ends only by a detach, not when its container is gone.
    NoEndings,
    /// Routers do not know that their own frames fill a queue.
    UnknownLoad,
    /// A timer takes the share of a permanent host.
    NoKeptShares,
    /// A permanent host needs a lease.
    NoGuarantors,
    /// A host asks for a share only with its first container.
    NoReserves,
    /// A host uses its shares only if it remembers the others' releases.
    NoBackups,
    /// A host that has handed its addresses over asks for new ones.
    NoLeaving,
    /// Hosts dial only their targets and what gossip names.
    NoSeeking,
    /// A container is open at once, whoever has had its address.
    NoReuse,
    /// Every copy of a service with data gets clients.
    NoHomes,
    /// The roster admits no host; only a valid certificate does.
    NoRoster,
    /// No host applies a rotation of the network key.
    NoSuccessions,
    /// The network keys of hosts are not compared.
    HiddenKeys,
    /// An admin that missed a key rotation does not sign its changes again, so they lapse.
    NoResigning,
    /// Ephemeral hosts vote like others.
    EphemeralElectors,
    /// Ephemeral hosts stay on the roster after they have vanished.
    NoVanishing,
    /// The present clock alone says whether an invitation has expired.
    NoExpiry,
    /// A container is accepted in any namespace that it names.
    NoScopes,
    /// A scoped host gets any name.
    NoScopedNames,
    /// A scoped host can take any nickname, and become active for any gateway.
    NoScopedHosts,
    /// A declared service has whatever address is published for it.
    NoServiceAddresses,
    /// Any host registers any MAC or address, and sends from it.
    NoSources,
    /// A deleted node is taken over on each side of a partition.
    PartialTakeover,
    /// The electors take over a listed node that is off.
    NodesOutvoted,
    /// A recreated Node object is taken for the old one.
    NoNodeUid,
    /// A new plugin does not know which container has had which address.
    NoAddressBook,
    /// A new plugin looks for kept addresses only after its first release.
    UnseenKeptAddresses,
    /// The port of a container that has ended with a crashed dockerd stays.
    OrphanedPorts,
    /// A new router does not know the addresses of stopped containers.
    NoFormerAddresses,
}

impl Broken {
    pub(crate) const ALL: [Self; 58] = [
        Self::NoBarrier,
        Self::NoDuplicateFilter,
        Self::ForgetfulDisk,
        Self::LoudConflicts,
        Self::StickyNames,
        Self::NoReplayWindow,
        Self::NoLease,
        Self::EarlyTakeover,
        Self::MinorityRules,
        Self::NoRecount,
        Self::BlindAcknowledgement,
        Self::NoRefusal,
        Self::NoOutcome,
        Self::NoEpoch,
        Self::ForgetfulElector,
        Self::NoTombstones,
        Self::NoNaming,
        Self::NoUsedNames,
        Self::NoDisconnect,
        Self::NoRanks,
        Self::StaleLabels,
        Self::UncountedContainers,
        Self::EarlyReplies,
        Self::UnsignedObjects,
        Self::UnsignedTimes,
        Self::NoCertificates,
        Self::NoSeals,
        Self::NoRevocations,
        Self::NoUndo,
        Self::NoEndings,
        Self::UnknownLoad,
        Self::NoKeptShares,
        Self::NoGuarantors,
        Self::NoBackups,
        Self::NoLeaving,
        Self::NoReserves,
        Self::NoSeeking,
        Self::NoReuse,
        Self::NoHomes,
        Self::NoRoster,
        Self::NoSuccessions,
        Self::HiddenKeys,
        Self::NoResigning,
        Self::EphemeralElectors,
        Self::NoVanishing,
        Self::NoExpiry,
        Self::NoScopes,
        Self::NoScopedNames,
        Self::NoScopedHosts,
        Self::NoServiceAddresses,
        Self::NoSources,
        Self::PartialTakeover,
        Self::NodesOutvoted,
        Self::NoNodeUid,
        Self::NoAddressBook,
        Self::UnseenKeptAddresses,
        Self::OrphanedPorts,
        Self::NoFormerAddresses,
    ];

    /// Returns the rule's name on the command line.
    pub(crate) fn rule(self) -> &'static str {
        match self {
            Self::Nothing => "none",
            Self::NoBarrier => "barrier",
            Self::NoDuplicateFilter => "seen",
            Self::ForgetfulDisk => "disk",
            Self::LoudConflicts => "silence",
            Self::StickyNames => "names",
            Self::NoReplayWindow => "replay-window",
            Self::NoLease => Rule::Lease.label(),
            Self::EarlyTakeover => Rule::TakeoverAge.label(),
            Self::MinorityRules => Rule::ElectorQuorum.label(),
            Self::NoRecount => Rule::Recount.label(),
            Self::BlindAcknowledgement => Rule::Knowledge.label(),
            Self::NoRefusal => Rule::Refusal.label(),
            Self::NoOutcome => Rule::Outcome.label(),
            Self::NoEpoch => Rule::Epoch.label(),
            Self::ForgetfulElector => Rule::Votes.label(),
            Self::NoTombstones => "tombstones",
            Self::NoNaming => "naming",
            Self::NoUsedNames => "used-names",
            Self::NoDisconnect => "disconnect",
            Self::NoRanks => "ranks",
            Self::StaleLabels => "remote-labels",
            Self::UncountedContainers => "counts",
            Self::EarlyReplies => "save-first",
            Self::UnsignedObjects => "signatures",
            Self::UnsignedTimes => "signed-times",
            Self::NoCertificates => "certificates",
            Self::NoSeals => "seals",
            Self::NoRevocations => "revocations",
            Self::NoUndo => "undo",
            Self::NoEndings => "endings",
            Self::UnknownLoad => "load",
            Self::NoKeptShares => "kept-shares",
            Self::NoGuarantors => "guarantors",
            Self::NoBackups => "backups",
            Self::NoLeaving => "leaving",
            Self::NoReserves => "reserves",
            Self::NoSeeking => "seeking",
            Self::NoReuse => "reuse",
            Self::NoHomes => "homes",
            Self::NoRoster => "roster",
            Self::NoSuccessions => "successions",
            Self::HiddenKeys => "compared-keys",
            Self::NoResigning => "resigning",
            Self::EphemeralElectors => "observers",
            Self::NoVanishing => "vanishing",
            Self::NoExpiry => "expiry",
            Self::NoScopes => "scopes",
            Self::NoScopedNames => "scoped-names",
            Self::NoScopedHosts => "scoped-hosts",
            Self::NoServiceAddresses => "service-addresses",
            Self::NoSources => "sources",
            Self::PartialTakeover => "all-nodes",
            Self::NodesOutvoted => "nodes-vote",
            Self::NoNodeUid => "node-uid",
            Self::NoAddressBook => "address-book",
            Self::UnseenKeptAddresses => "kept-addresses",
            Self::OrphanedPorts => "orphaned-ports",
            Self::NoFormerAddresses => "former-addresses",
        }
    }

    /// Returns the rule's description for the usage text.
    pub(crate) fn meaning(self) -> &'static str {
        match self {
            Self::Nothing => "all rules are kept",
            Self::NoBarrier => "a connection carries frames only when both ends have the same ring",
            Self::NoDuplicateFilter => "a flood that was seen is not delivered and passed on again",
            Self::ForgetfulDisk => "an allocation is on the disk before it is announced",
            Self::LoudConflicts => "a container that lost its address is silenced",
            Self::StickyNames => "a name that is withdrawn is forgotten",
            Self::NoReplayWindow => "a packet is accepted only once",
            Self::NoLease => "a peer without a lease from enough electors allocates no address",
            Self::EarlyTakeover => "a peer is taken over only after it has been silent for long enough",
            Self::MinorityRules => "a decision needs a majority of the electors",
            Self::NoRecount => "a restarted elector counts a peer's silence from its own start",
            Self::BlindAcknowledgement => "an acknowledgement covers only the ranges that were owned at the time",
            Self::NoRefusal => "an elector that voted to take a peer over no longer acknowledges it",
            Self::NoOutcome => "an elector acknowledges no peer before it knows who the electors are",
            Self::NoEpoch => "a takeover voids the grants of the peer that the electors have not seen",
            Self::ForgetfulElector => "an elector knows its votes after a restart",
            Self::NoTombstones => "a removal is saved like an object",
            Self::NoNaming => "a host without the password is admitted only if root has named it",
            Self::NoUsedNames => "a name admits one host, also after a restart",
            Self::NoDisconnect => "a revocation ends connections before it sends the password",
            Self::NoRanks => "a host leaves a gateway to a higher-ranked host",
            Self::StaleLabels => "policy rules are updated when labels change on other hosts",
            Self::UncountedContainers => "a step of the derivation runs again when any of its inputs changes",
            Self::EarlyReplies => "replies and address messages wait for the disk",
            Self::UnsignedObjects => "only a revision that an admin has signed changes an object",
            Self::UnsignedTimes => "the signature of a revision covers its time",
            Self::NoCertificates => "a neighbour needs a certificate that an admin has signed",
            Self::NoSeals => "a host's gossip entries are valid only under its seal",
            Self::NoRevocations => "a revoked host's certificate is not valid",
            Self::NoUndo => "an attach that fails or gets no interface is undone",
            Self::NoEndings => "a record ends when its owner no longer has it",
            Self::UnknownLoad => "a path is not judged by a queue that its own frames fill",
            Self::NoKeptShares => "no timer takes the share of a permanent host",
            Self::NoGuarantors => "a permanent host needs no lease",
            Self::NoBackups => "the files of a backup suffice to use a host's shares",
            Self::NoLeaving => "a host that is leaving asks for no addresses",
            Self::NoReserves => "a host asks for a share of each range before its first container",
            Self::NoSeeking => "hosts of the roster are dialled at their last addresses",
            Self::NoReuse => "a container is closed until no host has its predecessor's labels in force",
            Self::NoHomes => "only the home of a service with data gets clients",
            Self::NoRoster => "the roster admits its hosts, whoever has signed their certificates",
            Self::NoSuccessions => "a host applies a rotation of the network key",
            Self::HiddenKeys => "hosts with different network keys warn of each other",
            Self::NoResigning => "an admin signs its changes again after the key was replaced",
            Self::EphemeralElectors => "an ephemeral host is no elector",
            Self::NoVanishing => "an ephemeral host that has vanished is removed",
            Self::NoExpiry => "no clock makes an invitation valid again",
            Self::NoScopes => "a container outside its host's scope matches no selector",
            Self::NoScopedNames => "a scoped host gets no name that a container outside its scope has",
            Self::NoScopedHosts => "a scoped host keeps its nickname, and is active only for gateways that name it",
            Self::NoServiceAddresses => "a declared service takes no address that is in use",
            Self::NoSources => "no host registers or sends from what another has published",
            Self::PartialTakeover => "a deleted node is taken over only while all listed nodes are reachable",
            Self::NodesOutvoted => "a node votes for a takeover only while all listed nodes are reachable",
            Self::NoNodeUid => "a recreated Node object is no lease on what its peer owned",
            Self::NoAddressBook => "a new plugin reads which container has had which address",
            Self::UnseenKeptAddresses => "a new plugin reuses the addresses that its predecessor has kept",
            Self::OrphanedPorts => "the port of a released address is deleted",
            Self::NoFormerAddresses => "a new router gives out the addresses of stopped containers last",
        }
    }

    /// Returns the message fragments by which a failed run shows that this rule is missing.
    pub(crate) fn symptoms(self) -> &'static [&'static str] {
        match self {
            Self::Nothing => &[],
            Self::NoBarrier => &["is used by", "from its own address"],
            Self::NoDuplicateFilter | Self::NoReplayWindow => &["delivered a frame twice"],
            Self::ForgetfulDisk => &["has lost", "is used by", "may both use"],
            Self::LoudConflicts => &["from its own address"],
            Self::StickyNames => &["has names"],
            Self::NoLease
            | Self::EarlyTakeover
            | Self::MinorityRules
            | Self::NoRecount
            | Self::BlindAcknowledgement
            | Self::NoRefusal
            | Self::NoOutcome
            | Self::ForgetfulElector => &["may both use"],
            // An unseen grant may also restore the dead peer's own ring entries.
            Self::NoEpoch => &["may both use", "still owns"],
            Self::NoTombstones => &["has returned"],
            Self::NoNaming | Self::NoUsedNames => &["has learned"],
            Self::NoDisconnect => &["has received the new password"],
            Self::NoRanks => &["is active for the gateways"],
            Self::StaleLabels => &["wrong verdict"],
            Self::UncountedContainers => &["differs from a full derivation"],
            Self::EarlyReplies => &["before its change is on the disk"],
            // A forged record of the roster admits its host.
            Self::UnsignedObjects => &["has taken a forged object", "has admitted an unknown peer"],
            Self::UnsignedTimes => &["has brought back an old object"],
            Self::NoCertificates => &["has admitted an unknown peer"],
            Self::NoSeals => &["has a name that its host never gave"],
            Self::NoRevocations => &["still talks to the revoked host", "admits a host that has ended"],
            Self::NoUndo => &["was cut short and has left"],
            Self::NoEndings => &["outlives its container"],
            Self::UnknownLoad => &["a line is only full"],
            Self::NoKeptShares => &["may give out the same addresses"],
            Self::NoGuarantors => &["gets no address"],
            Self::NoBackups => &["gets no address"],
            Self::NoLeaving => &["leaves addresses to"],
            Self::NoReserves => &["lacks a share"],
            Self::NoSeeking => &["cannot connect to"],
            Self::NoReuse => &["by its predecessor's labels"],
            Self::NoHomes => &["clients reach two copies"],
            Self::NoRoster => &["cannot connect", "has lost a connection"],
            Self::NoSuccessions => &["trusts other keys"],
            Self::HiddenKeys => &["is not named"],
            Self::NoResigning => &["lacks the policy"],
            Self::EphemeralElectors => &["is ephemeral and an elector"],
            Self::NoVanishing => &["lists other hosts"],
            Self::NoExpiry => &["by an expired invitation"],
            Self::NoScopes => &["reaches", "leads to the thief"],
            Self::NoScopedNames => &["leads to the thief"],
            Self::NoScopedHosts => &["the thief is active for"],
            Self::NoServiceAddresses => &["takes the address"],
            Self::NoSources => &["reaches", "draws", "takes the address"],
            Self::PartialTakeover | Self::NodesOutvoted | Self::NoNodeUid => &["may both use", "is used by"],
            Self::NoAddressBook => &["comes back at another address", "at which clients know"],
            Self::UnseenKeptAddresses | Self::OrphanedPorts => {
                &["comes back at another address", "is refused its fixed address"]
            }
            Self::NoFormerAddresses => &["at which clients know"],
        }
    }

    /// Returns the name of the story that shows that this rule is missing, or `None` if no rule is.
    pub(crate) fn story(self) -> Option<&'static str> {
        let name = match self {
            Self::Nothing => return None,
            Self::NoBarrier | Self::LoudConflicts => "meeting",
            Self::NoDuplicateFilter => "flapping",
            Self::ForgetfulDisk
            | Self::StickyNames
            | Self::NoLease
            | Self::EarlyTakeover
            | Self::MinorityRules
            | Self::NoRecount
            | Self::NoEpoch => "reclaim",
            Self::BlindAcknowledgement | Self::NoRefusal | Self::NoOutcome | Self::ForgetfulElector => "decisions",
            Self::NoReplayWindow => "chaos",
            Self::NoTombstones | Self::NoRanks | Self::StaleLabels | Self::UncountedContainers | Self::EarlyReplies => {
                "objects"
            }
            Self::NoNaming | Self::NoUsedNames => "pairing",
            Self::NoDisconnect => "revocation",
            Self::UnsignedObjects
            | Self::UnsignedTimes
            | Self::NoCertificates
            | Self::NoSeals
            | Self::NoRevocations => "rogue",
            Self::NoUndo | Self::NoEndings => "endpoints",
            Self::UnknownLoad => "saturated",
            Self::NoReuse => "reuse",
            Self::NoHomes => "homes",
            Self::NoRoster
            | Self::NoSuccessions
            | Self::HiddenKeys
            | Self::NoResigning
            | Self::EphemeralElectors
            | Self::NoVanishing
            | Self::NoExpiry
            | Self::NoSeeking
            | Self::NoBackups
            | Self::NoLeaving
            | Self::NoReserves
            | Self::NoGuarantors
            | Self::NoKeptShares => "year",
            Self::NoScopes | Self::NoScopedNames | Self::NoScopedHosts | Self::NoServiceAddresses | Self::NoSources => {
                "stolen"
            }
            Self::PartialTakeover | Self::NodesOutvoted | Self::NoNodeUid => "kubernetes",
            Self::NoAddressBook | Self::UnseenKeptAddresses | Self::OrphanedPorts | Self::NoFormerAddresses => "plugin",
        };
        Some(name)
    }

    /// Returns the rule to switch off in each peer, if the rule is one of the crate `peer`.
    pub(crate) fn of_peer(self) -> Option<weft_peer::Rule> {
        match self {
            Self::NoBarrier => Some(weft_peer::Rule::Barrier),
            Self::NoTombstones => Some(weft_peer::Rule::Tombstones),
            Self::NoUsedNames => Some(weft_peer::Rule::UsedNames),
            Self::NoDisconnect => Some(weft_peer::Rule::DisconnectFirst),
            Self::NoRanks => Some(weft_peer::Rule::Ranks),
            Self::StaleLabels => Some(weft_peer::Rule::RemoteLabels),
            Self::UncountedContainers => Some(weft_peer::Rule::Counts),
            Self::EarlyReplies => Some(weft_peer::Rule::SaveFirst),
            Self::UnsignedObjects => Some(weft_peer::Rule::SignedObjects),
            Self::UnsignedTimes => Some(weft_peer::Rule::SignedTimes),
            Self::NoCertificates => Some(weft_peer::Rule::Certificates),
            Self::NoSeals => Some(weft_peer::Rule::Seals),
            Self::NoRevocations => Some(weft_peer::Rule::Revocations),
            Self::NoUndo => Some(weft_peer::Rule::Undo),
            Self::NoEndings => Some(weft_peer::Rule::Endings),
            Self::NoKeptShares => Some(weft_peer::Rule::KeptShares),
            Self::NoGuarantors => Some(weft_peer::Rule::Guarantors),
            Self::NoBackups => Some(weft_peer::Rule::Backups),
            Self::NoLeaving => Some(weft_peer::Rule::Leaving),
            Self::NoReserves => Some(weft_peer::Rule::Reserves),
            Self::NoSeeking => Some(weft_peer::Rule::Seeking),
            Self::NoReuse => Some(weft_peer::Rule::Reuse),
            Self::NoHomes => Some(weft_peer::Rule::Homes),
            Self::NoRoster => Some(weft_peer::Rule::Roster),
            Self::NoSuccessions => Some(weft_peer::Rule::Successions),
            Self::HiddenKeys => Some(weft_peer::Rule::ComparedKeys),
            Self::NoResigning => Some(weft_peer::Rule::Resigning),
            Self::EphemeralElectors => Some(weft_peer::Rule::Observers),
            Self::NoVanishing => Some(weft_peer::Rule::Vanishing),
            Self::NoExpiry => Some(weft_peer::Rule::Expiry),
            Self::NoScopes => Some(weft_peer::Rule::Scopes),
            Self::NoScopedNames => Some(weft_peer::Rule::ScopedNames),
            Self::NoScopedHosts => Some(weft_peer::Rule::ScopedHosts),
            Self::NoServiceAddresses => Some(weft_peer::Rule::ServiceAddresses),
            Self::NoSources => Some(weft_peer::Rule::Sources),
            Self::PartialTakeover => Some(weft_peer::Rule::AllNodes),
            Self::NodesOutvoted => Some(weft_peer::Rule::NodesVote),
            Self::NoNodeUid => Some(weft_peer::Rule::NodeUid),
            _ => None,
        }
    }

    /// Returns the rules that allocators keep in this run.
    pub(crate) fn rules(self) -> SafetyRules {
        match self {
            Self::NoLease => SafetyRules::breaking(Rule::Lease),
            Self::EarlyTakeover => SafetyRules::breaking(Rule::TakeoverAge),
            Self::MinorityRules => SafetyRules::breaking(Rule::ElectorQuorum),
            Self::NoRecount => SafetyRules::breaking(Rule::Recount),
            Self::BlindAcknowledgement => SafetyRules::breaking(Rule::Knowledge),
            Self::NoRefusal => SafetyRules::breaking(Rule::Refusal),
            Self::NoOutcome => SafetyRules::breaking(Rule::Outcome),
            Self::NoEpoch => SafetyRules::breaking(Rule::Epoch),
            Self::ForgetfulElector => SafetyRules::breaking(Rule::Votes),
            _ => SafetyRules::ALL,
        }
    }
}
