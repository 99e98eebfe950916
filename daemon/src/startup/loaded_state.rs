//! The state as a router finds it at its start: locked, checked against this machine, and completed.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use tracing::warn;
use weft_peer::Handover;
use weft_peer::state::{Machine, MachineMatch};
use weft_router::Identity;

use super::{AlreadyRunning, recovery};
use crate::config::Config;
use crate::handover::Sockets;
use crate::host::machine_identity;
use crate::host::random;
use crate::state::{Launched, PoolState, RuntimeCopy, State, StateError, Store, history, known_hosts};

/// The name of the state's lock among the descriptors of a handover.
const LOCK_DESCRIPTOR: &str = "lock";

/// The state directory and its contents at startup.
pub(super) struct LoadedState {
    pub(super) identity: Identity,
    pub(super) store: Store,
    pub(super) state: State,
    /// True if the peer's identity was just generated.
    is_new: bool,
    /// The path to which the state was moved if it was a copy of another host's.
    pub(super) set_aside: Option<PathBuf>,
    /// The marks of the machine that the state was written on, if it is not clear yet whether that is this one.
    pub(super) unconfirmed_machine: Option<Machine>,
}

impl LoadedState {
    pub(super) async fn open(dir: &Path, sockets: &Sockets) -> anyhow::Result<Self> {
        let store = lock(dir, sockets).await?;

        let loaded = store.load()?;
        let is_new = loaded.is_none();
        let mut state = loaded.map_or_else(new_state, Ok)?;
        let before = state.machine.take().unwrap_or_default();
        let (here, verdict) = machine_identity::settled(&before).await;

        let mut set_aside = None;
        let mut unconfirmed_machine = None;
        state.machine = Some(match verdict {
            MachineMatch::Same => here.or(before),
            MachineMatch::Undecided => {
                unconfirmed_machine = Some(before.clone());
                before
            }
            MachineMatch::Another => {
                set_aside = Some(store.set_aside()?);
                if state.trust.is_some() {
                    // No later launch may take this for a host that never was in a network, and start one of its own.
                    Launched::with_password().save(dir)?;
                    bail!("{}", copied_certificate(&state));
                }
                // The targets are not private to the host we were cloned from.
                state = State { targets: state.targets, stopped_cleanly: state.stopped_cleanly, ..new_state()? };
                here
            }
        });
        let identity =
            state.identity().with_context(|| format!("the key in the state directory {} is damaged", dir.display()))?;
        if let Some(kept) = &set_aside {
            warn!(name = %identity.peer_name(), kept = %kept.display(), "the state is a copy of another host's: this one starts as a new peer");
        }
        Ok(Self { identity, store, state, is_new: is_new || set_aside.is_some(), set_aside, unconfirmed_machine })
    }

    /// Adds the containers that the state lacks, and saves it with the number of this run. Returns the error message if
    /// an existing peer's state cannot be saved. A predecessor's state is left alone: it lacks nothing, and belongs to
    /// the predecessor until that has handed over.
    pub(super) async fn begin_run(
        &mut self,
        config: &Config,
        handover: Option<&Handover>,
    ) -> anyhow::Result<Option<String>> {
        let runtime_copy = RuntimeCopy::new(&config.host.socket, config.peer.name);
        if let Some(handover) = handover {
            handover.ensure_same_peer(config.peer.name)?;
            self.store.runtime_copy = Some(runtime_copy);
            return Ok(None);
        }
        let last_run = runtime_copy.load(&self.state);
        recovery::recover(config, &mut self.state, last_run.as_ref(), self.is_new).await?;
        self.store.runtime_copy = Some(runtime_copy);
        self.state.generation = config.peer.generation;
        self.state.stopped_cleanly = false;
        match self.store.save(&self.state) {
            // An existing peer can run without saving for a while, and its containers need it.
            Err(error) if !self.is_new => Ok(Some(format!("{:#}", anyhow::Error::from(error)))),
            saved => Ok(saved.map(|()| None)?),
        }
    }

    /// Returns whether this peer has run before, and then had neither a password nor a certificate.
    pub(super) fn had_no_password(&self) -> bool {
        !self.is_new && Launched::last(self.store.path()).is_none_or(|last| !last.password)
    }

    /// Converts the state to the form that the peer starts with.
    pub(super) fn for_peer(&self) -> anyhow::Result<weft_peer::state::State> {
        Ok(weft_peer::state::State {
            pools: self.state.pools.values().map(PoolState::saved).collect::<Result<_, _>>()?,
            names: self.state.names.clone(),
            sections: self.state.sections(),
            history: history::load(self.store.path()),
            known_hosts: known_hosts::load(self.store.path()),
        })
    }
}

/// Creates the state of a new peer, with a fresh key.
pub(super) fn new_state() -> anyhow::Result<State> {
    let mut rng = ChaCha20Rng::from_seed(random::seed()?);
    Ok(State::new(&Identity::generate(&mut rng)))
}

/// Returns the message that a state with a certificate was copied from another machine, with both remedies.
pub(super) fn copied_certificate(state: &State) -> String {
    let has_key = state.trust.as_ref().is_some_and(|trust| trust.network_key.is_some());
    let as_new_host = if has_key {
        "run `weft reset --identity`, and then the line that `weft invite` prints"
    } else {
        "run the line that `weft invite` prints"
    };
    format!(
        "the state is a copy of another host's, with that host's {}. If this machine replaces that one, delete the section `machine` with `weft debug state edit`. Otherwise it needs an invitation of its own: {as_new_host}",
        if has_key { "certificate and the network key" } else { "certificate" }
    )
}

/// Locks the directory, or shares the predecessor's lock.
async fn lock(dir: &Path, sockets: &Sockets) -> anyhow::Result<Store> {
    let store = match sockets.take::<File>(LOCK_DESCRIPTOR) {
        Some(lock) => Store::inherit(dir, lock).with_context(|| {
            format!("the running router's state is not in {}: give the same --state-dir", dir.display())
        })?,
        None => match Store::open_when_free(dir).await {
            Err(StateError::Locked(dir)) => {
                return Err(AlreadyRunning(format!("its state is in {}", dir.display())).into());
            }
            opened => opened?,
        },
    };
    // Only the process's end releases it. Whoever gets it next then finds the TAPs free, and no firewall tool of ours
    // about to write a rule.
    std::mem::forget(sockets.keep(LOCK_DESCRIPTOR.to_owned(), &store.share_lock()?)?);
    Ok(store)
}
