//! The checker is checked: a cluster with one rule switched off must be found out.

use std::collections::VecDeque;
use std::time::Duration;

use weft_ipam::{Rule, Rules};

use crate::chaos::chaos;
use crate::decisions::decisions;
use crate::endpoints::endpoints;
use crate::ephemeral::ephemeral;
use crate::kubernetes::kubernetes;
use crate::operations::{conversion, objects, revocation, rotation};
use crate::paths::paths;
use crate::peer::Settings;
use crate::reclaim::reclaim;
use crate::rogue::rogue;
use crate::stolen::stolen;
use crate::world::World;
use crate::year::year;

/// The rule that is switched off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Broken {
    Nothing,
    /// Frames flow before rings are compared.
    NoBarrier,
    /// Floods are not remembered.
    NoDuplicateFilter,
    /// What the allocator wants kept is not.
    ForgetfulDisk,
    /// Containers that lost their address go on speaking from it.
    LoudConflicts,
    /// Names that are withdrawn stay.
    StickyNames,
    /// Packets that came before are taken again.
    NoReplayWindow,
    /// Peers go on giving out addresses without word of the electors.
    NoLease,
    /// Electors take over whoever is out of reach.
    EarlyTakeover,
    /// One elector is enough.
    MinorityRules,
    /// Electors that start do not count from there.
    NoRecount,
    /// What was acknowledged counts for what was granted since.
    BlindAcknowledgement,
    /// An elector acknowledges a peer that it voted to take over.
    NoRefusal,
    /// An elector acknowledges others though it does not know who the electors are.
    NoOutcome,
    /// A takeover undoes no grant.
    NoEpoch,
    /// An elector forgets its votes when it restarts.
    ForgetfulElector,
    /// Removals are not saved.
    NoTombstones,
    /// A revocation ends no connection.
    NoDisconnect,
    /// Every host that can carry a gateway does.
    NoRanks,
    /// Rules are not made anew when a remote container changes.
    StaleLabels,
    /// Rules are not made anew when a local container changes.
    UncountedContainers,
    /// Replies and address messages do not wait for the disk.
    EarlyReplies,
    /// Any revision of an object counts.
    UnsignedObjects,
    /// A signature does not cover the time of a revision.
    UnsignedTimes,
    /// Whoever has the key of handshakes becomes a neighbour.
    NoCertificates,
    /// Gossip is taken from whoever passes it on.
    NoSeals,
    /// A revocation changes nothing.
    NoRevocations,
    /// An attach that is cut short keeps what it has got.
    NoUndo,
    /// Only a detach ends a record.
    NoEndings,
    /// Only a certificate admits a host.
    NoRoster,
    /// No host follows a rotation.
    NoSuccessions,
    /// Nobody compares the network keys of hosts.
    HiddenKeys,
    /// What an admin has changed while the key was replaced without it lapses.
    NoResigning,
    /// Ephemeral hosts vote like others.
    EphemeralElectors,
    /// Ephemeral hosts stay listed.
    NoVanishing,
    /// The present clock alone says whether an invitation has expired.
    NoExpiry,
    /// A container counts in whatever namespace it names.
    NoScopes,
    /// A scoped host gets any name.
    NoScopedNames,
    /// A scoped host takes any nickname, and carries any gateway.
    NoScopedHosts,
    /// A declared service has whatever address is published for it.
    NoServiceAddresses,
    /// Any host registers any MAC or address, and sends from it.
    NoSources,
    /// A deleted node is taken over on each side of a partition.
    PartialTakeover,
    /// The electors take over a listed node that is off.
    NodesOutvoted,
    /// A Node object that was made again counts as the old one.
    NoNodeUid,
}

impl Broken {
    pub(crate) const ALL: [Self; 43] = [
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
    ];

    /// What the rule is called on the command line.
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
        }
    }

    /// What the rule says.
    pub(crate) fn meaning(self) -> &'static str {
        match self {
            Self::Nothing => "every rule stands",
            Self::NoBarrier => "a connection carries frames only when both ends have the same ring",
            Self::NoDuplicateFilter => "a flood that was seen is not delivered and passed on again",
            Self::ForgetfulDisk => "an allocation is on the disk before anybody hears of it",
            Self::LoudConflicts => "a container that lost its address is silenced",
            Self::StickyNames => "a name that is withdrawn is forgotten",
            Self::NoReplayWindow => "a packet is taken once",
            Self::NoLease => "who lacks word of enough electors gives out no address",
            Self::EarlyTakeover => "a peer is taken over only after its silence",
            Self::MinorityRules => "a majority of the electors rules",
            Self::NoRecount => "silence is counted anew from an elector's start",
            Self::BlindAcknowledgement => "what is acknowledged is only what was owned then",
            Self::NoRefusal => "an elector that voted to take a peer over acknowledges it no more",
            Self::NoOutcome => "an elector acknowledges nobody before it knows who the electors are",
            Self::NoEpoch => "what a peer granted unseen is void once it is taken over",
            Self::ForgetfulElector => "an elector knows its votes after a restart",
            Self::NoTombstones => "a removal is saved like an object",
            Self::NoDisconnect => "a revocation ends connections before it sends the password",
            Self::NoRanks => "a host leaves a gateway to the one before it",
            Self::StaleLabels => "rules follow the labels of other hosts' containers",
            Self::UncountedContainers => "a step of the derivation follows the counts of all its inputs",
            Self::EarlyReplies => "replies and address messages wait for the disk",
            Self::UnsignedObjects => "only a revision that an admin has signed changes an object",
            Self::UnsignedTimes => "the signature of a revision covers its time",
            Self::NoCertificates => "a neighbour needs a certificate that an admin has signed",
            Self::NoSeals => "a host's entries count only under its seal",
            Self::NoRevocations => "a revoked host's certificate does not count",
            Self::NoUndo => "an attach that fails or gets no interface is taken back",
            Self::NoEndings => "a record ends when its owner no longer has it",
            Self::NoRoster => "the roster admits its hosts, whoever has signed their certificates",
            Self::NoSuccessions => "a host follows a rotation of the network key",
            Self::HiddenKeys => "hosts with different network keys name each other",
            Self::NoResigning => "an admin signs anew what it has changed under a replaced key",
            Self::EphemeralElectors => "an ephemeral host is no elector",
            Self::NoVanishing => "an ephemeral host that has vanished is removed",
            Self::NoExpiry => "no clock makes an invitation valid again",
            Self::NoScopes => "a container outside its host's scope matches no selector",
            Self::NoScopedNames => "a scoped host gets no name that a container outside its scope has",
            Self::NoScopedHosts => "a scoped host keeps its nickname, and carries only what names it",
            Self::NoServiceAddresses => "a declared service takes no address that is in use",
            Self::NoSources => "no host registers or sends from what another has published",
            Self::PartialTakeover => "a deleted node is taken over only while all listed nodes are in reach",
            Self::NodesOutvoted => "a node votes for a takeover only while all listed nodes are in reach",
            Self::NoNodeUid => "a Node object that was made again is no lease on what its peer owned",
        }
    }

    /// How a run says that the rule is missing.
    #[cfg(test)]
    fn symptoms(self) -> &'static [&'static str] {
        match self {
            Self::Nothing => &[],
            Self::NoBarrier => &["is used by", "speak from"],
            Self::NoDuplicateFilter | Self::NoReplayWindow => &["delivered a frame twice"],
            Self::ForgetfulDisk => &["has lost", "is used by", "may both use"],
            Self::LoudConflicts => &["speak from"],
            Self::StickyNames => &["has names"],
            Self::NoLease
            | Self::EarlyTakeover
            | Self::MinorityRules
            | Self::NoRecount
            | Self::BlindAcknowledgement
            | Self::NoRefusal
            | Self::NoOutcome
            | Self::ForgetfulElector => &["may both use"],
            // What was granted unseen may also bring the dead peer's own word back.
            Self::NoEpoch => &["may both use", "still owns"],
            Self::NoTombstones => &["has returned"],
            Self::NoDisconnect => &["has received the new password"],
            Self::NoRanks => &["carries the gateways"],
            Self::StaleLabels => &["wrong verdict"],
            Self::UncountedContainers => &["differs from a full derivation"],
            Self::EarlyReplies => &["before its change is on the disk"],
            // A forged record of the roster admits its host.
            Self::UnsignedObjects => &["has taken a forged object", "has admitted a stranger"],
            Self::UnsignedTimes => &["has brought back an old object"],
            Self::NoCertificates => &["has admitted a stranger"],
            Self::NoSeals => &["has a name that its host never gave"],
            Self::NoRevocations => &["still talks to the revoked host", "admits a host that has ended"],
            Self::NoUndo => &["was cut short and has left"],
            Self::NoEndings => &["outlives its container"],
            Self::NoRoster => &["cannot connect", "has lost a connection"],
            Self::NoSuccessions => &["trusts other keys"],
            Self::HiddenKeys => &["is not named"],
            Self::NoResigning => &["lacks the policy"],
            Self::EphemeralElectors => &["is ephemeral and an elector"],
            Self::NoVanishing => &["lists other hosts"],
            Self::NoExpiry => &["by an expired invitation"],
            Self::NoScopes => &["reaches", "leads to the thief"],
            Self::NoScopedNames => &["leads to the thief"],
            Self::NoScopedHosts => &["the thief carries"],
            Self::NoServiceAddresses => &["takes the address"],
            Self::NoSources => &["reaches", "draws", "takes the address"],
            Self::PartialTakeover | Self::NodesOutvoted | Self::NoNodeUid => &["may both use", "is used by"],
        }
    }

    /// The last digit of the seeds whose [`story`] most likely shows that the rule is missing.
    #[cfg(test)]
    fn likely_story(self) -> u64 {
        match self {
            Self::NoDuplicateFilter => 1,
            Self::ForgetfulDisk
            | Self::StickyNames
            | Self::NoLease
            | Self::EarlyTakeover
            | Self::MinorityRules
            | Self::NoRecount
            | Self::NoEpoch => 2,
            Self::BlindAcknowledgement | Self::NoRefusal | Self::NoOutcome | Self::ForgetfulElector => 3,
            Self::NoReplayWindow => 5,
            Self::NoTombstones | Self::NoRanks | Self::StaleLabels | Self::EarlyReplies => 7,
            Self::NoDisconnect => 9,
            _ => 0,
        }
    }

    /// The story that shows that it is missing.
    pub(crate) fn story(self) -> Story {
        match self {
            Self::UnsignedObjects
            | Self::UnsignedTimes
            | Self::NoCertificates
            | Self::NoSeals
            | Self::NoRevocations => rogue,
            Self::NoUndo | Self::NoEndings => endpoints,
            Self::NoRoster
            | Self::NoSuccessions
            | Self::HiddenKeys
            | Self::NoResigning
            | Self::EphemeralElectors
            | Self::NoVanishing
            | Self::NoExpiry => year,
            Self::NoScopes | Self::NoScopedNames | Self::NoScopedHosts | Self::NoServiceAddresses | Self::NoSources => {
                stolen
            }
            Self::PartialTakeover | Self::NodesOutvoted | Self::NoNodeUid => kubernetes,
            _ => story,
        }
    }

    /// The rule that peers do not keep.
    pub(crate) fn of_peer(self) -> Option<weft_peer::Rule> {
        match self {
            Self::NoBarrier => Some(weft_peer::Rule::Barrier),
            Self::NoTombstones => Some(weft_peer::Rule::Tombstones),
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

    /// The rules that allocators keep.
    pub(crate) fn rules(self) -> Rules {
        match self {
            Self::NoLease => Rules::breaking(Rule::Lease),
            Self::EarlyTakeover => Rules::breaking(Rule::TakeoverAge),
            Self::MinorityRules => Rules::breaking(Rule::ElectorQuorum),
            Self::NoRecount => Rules::breaking(Rule::Recount),
            Self::BlindAcknowledgement => Rules::breaking(Rule::Knowledge),
            Self::NoRefusal => Rules::breaking(Rule::Refusal),
            Self::NoOutcome => Rules::breaking(Rule::Outcome),
            Self::NoEpoch => Rules::breaking(Rule::Epoch),
            Self::ForgetfulElector => Rules::breaking(Rule::Votes),
            _ => Rules::KEPT,
        }
    }
}

/// Of ten seeds so many tell a narrow story.
#[cfg(test)]
const NARROW: u64 = 4;

/// Tells the run of a seed, with a rule switched off or not.
pub(crate) type Story = fn(u64, Broken) -> World;

/// The stories that are asked for by name.
pub(crate) const NAMED: [(&str, Story); 8] = [
    ("endpoints", endpoints),
    ("rogue", rogue),
    ("conversion", conversion),
    ("paths", paths),
    ("year", year),
    ("stolen", stolen),
    ("kubernetes", kubernetes),
    ("ephemeral", ephemeral),
];

/// What a seed stands for: one narrow story, faults of all kinds, or a network that is operated among faults.
pub(crate) fn story(seed: u64, broken: Broken) -> World {
    match seed % 10 {
        0 => meeting(seed, broken),
        1 => flapping(seed, broken),
        2 => reclaim(seed, broken),
        3 => decisions(seed, broken),
        7 => objects(seed, broken),
        8 => rotation(seed, broken),
        9 => revocation(seed, broken),
        _ => chaos(seed, broken),
    }
}

/// Two who made a ring alone meet; their containers have the same addresses.
fn meeting(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.is_story = true;
    world.broken = broken;
    for n in 0..2 {
        let mut settings = Settings::new(n);
        settings.pools = vec!["10.32.0.0/28".parse().unwrap()];
        world.add(settings);
    }
    world.net.weather.delay_ms = 200;
    world.model.strict = true;
    if world.chance(500) {
        world.net.weather.message_loss = 400;
    }
    // Half of the pool each, so that some have the same address wherever each peer begins.
    let containers: Vec<_> = (0..14).map(|c| world.launch(c % 2)).collect();
    world.run_secs(1);
    world.connect(1, 0);
    // They talk from before the connection carries frames until a second after it does.
    let (deadline, mut rounds) = (world.now + Duration::from_secs(120), 0);
    while rounds < 100 {
        assert!(world.now < deadline, "no frames pass between two rings {}", world.replay());
        world.run_ms(10);
        rounds += u32::from(world.frames_pass(0, 1));
        for c in &containers {
            world.send_frame(*c, None);
        }
    }
    world
}

/// Connections come and go while everybody floods, so that views of the topology differ.
fn flapping(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.is_story = true;
    world.broken = broken;
    world.net.weather.delay_ms = 60;
    for n in 0..7 {
        let mut settings = Settings::new(n);
        settings.discovery = false;
        settings.targets = [n + 1, n + 3].map(|to| to % 7).to_vec();
        world.add(settings);
    }
    world.run_secs(3);
    let containers: Vec<_> = (0..7).map(|n| world.launch(n)).collect();
    world.run_secs(5);
    let mut broken_links = VecDeque::new();
    for _ in 0..40 {
        broken_links.extend(world.break_a_link());
        // A link that has lost its TCP ends after a good second without datagrams.
        if broken_links.len() > 7 {
            for way in broken_links.pop_front().into_iter().flatten() {
                world.net.udp_cut.remove(&way);
            }
        }
        for _ in 0..10 {
            world.run_ms(20);
            for c in &containers {
                world.send_frame(*c, None);
            }
        }
    }
    world
}

/// The first run that fails in the way the missing rule makes it fail; told as an error if none does.
#[cfg(test)]
fn find_out(broken: Broken, seeds: u64) -> Result<(u64, String), String> {
    let rule = broken.rule();
    // After the likely story come the narrow ones, which are the shortest.
    let mut order: Vec<u64> = (0..seeds).collect();
    order.sort_by_key(|seed| (seed % 10 != broken.likely_story(), seed % 10 >= NARROW));
    for seed in order {
        if let Err(why) = crate::seeds::outcome(|| broken.story()(seed, broken)) {
            let expected = broken.symptoms().iter().any(|words| why.contains(words));
            return match expected {
                true => Ok((seed, why)),
                false => Err(format!("{rule}: seed {seed} fails in another way: {why}")),
            };
        }
    }
    Err(format!("{rule}: {seeds} seeds did not notice that it is off"))
}

#[test]
fn every_rule_that_is_switched_off_is_found_out() {
    std::thread::scope(|scope| {
        for broken in Broken::ALL {
            scope.spawn(move || find_out(broken, 60).unwrap());
        }
    });
}

#[test]
fn with_nothing_wrong_nothing_is_found() {
    let mut duplicates = 0;
    // `cargo xtask sim` tells both stories with many more seeds.
    for seed in 0..4 {
        meeting(seed, Broken::Nothing);
        let drops = flapping(seed, Broken::Nothing).model.drops;
        let duplicate = weft_router::frames::drop_reason::DropReason::DuplicateFlood;
        duplicates += drops.get(&duplicate.index()).unwrap_or(&0);
    }
    assert!(duplicates > 0, "no flood came twice anywhere");
}
