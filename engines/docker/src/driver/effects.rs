//! Carries out the effects of the plugin's machine, with the router, the kernel and the plugin's files.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tracing::warn;
use weft_api::CallError;
use weft_api::endpoint::Detach;
use weft_linux::container::docker_ports;
use weft_linux::{Netlink, NetlinkError};
use weft_plugin::{Answer, Effect, Entry, Failure, Step, Ticket};

use super::link::addresses_of_ports;
use super::{AssignedAddresses, Driver, PluginError, address_book};

impl Driver {
    /// Carries out effects for the life of the process. Those that concern Docker go to the watch.
    pub(super) async fn carry_out_effects(
        self: Arc<Self>,
        state_dir: Option<PathBuf>,
        watch: mpsc::UnboundedSender<Effect>,
    ) {
        let (book, books) = watch::channel(Vec::new());
        if let Some(state_dir) = state_dir {
            tokio::spawn(Arc::clone(&self).save_books(state_dir, books));
        }
        loop {
            match self.machine.next_effect().await {
                Effect::Step(ticket, step) => {
                    let task = tokio::spawn(Arc::clone(&self).answer_step(ticket, step));
                    self.machine.set_step(ticket, task.abort_handle());
                }
                Effect::Reply(ticket, result) => self.machine.reply(ticket, result),
                Effect::EndLease(addr) => {
                    if let Some(Err(error)) = self.assigned.as_ref().map(|assigned| assigned.remove(addr)) {
                        warn!(%addr, %error, "the lease of an address cannot be ended");
                    }
                }
                Effect::SaveBook(entries) => drop(book.send_replace(entries)),
                effect @ (Effect::OpenDocker | Effect::Run(_)) => drop(watch.send(effect)),
            }
        }
    }

    /// Saves the latest book whenever the disk has finished with the last.
    async fn save_books(self: Arc<Self>, state_dir: PathBuf, mut books: watch::Receiver<Vec<Entry>>) {
        while books.changed().await.is_ok() {
            let book = books.borrow_and_update().clone();
            let state_dir = state_dir.clone();
            if let Ok(saved) = spawn_blocking(move || address_book::save(&state_dir, &book).map(|()| book)).await {
                self.machine.with(|plugin, _| plugin.handle_saved(saved.map_err(|error| error.to_string())));
            }
        }
    }

    async fn answer_step(self: Arc<Self>, ticket: Ticket, step: Step) {
        let answer = self.take_step(step).await.map_err(|error| {
            self.note_silence(&error);
            if let PluginError::Router(CallError::Refused { status, .. }) = error {
                if status == 409 { Failure::Conflict(error.to_string()) } else { Failure::Refused(error.to_string()) }
            } else {
                Failure::Broken(error.to_string())
            }
        });
        self.machine.with(|plugin, now| plugin.handle_answer(ticket, answer, now));
    }

    async fn take_step(&self, step: Step) -> Result<Answer, PluginError> {
        let assigned = self.assigned.as_ref();
        Ok(match step {
            Step::ListRecords => {
                let records = self.router().await?.endpoints().await?;
                let leases = assigned.map(AssignedAddresses::all).transpose().map_err(PluginError::Lease)?;
                Answer::Records(Box::new(records), leases)
            }
            Step::ListPorts => Answer::Ports(plugged_addresses().await?),
            Step::Reserve(subnet, record, request) => {
                let router = self.router().await?;
                router.add_pool(subnet).await?;
                let granted = router.attach(&record, &request).await?.addresses;
                let no_address = PluginError::NoAddress { range: subnet, limit: self.time_limit };
                Answer::Reserved(granted.first().ok_or(no_address)?.addr())
            }
            Step::Lease(addr) => {
                let is_new = assigned.map_or(Ok(true), |assigned| assigned.take(addr)).map_err(PluginError::Lease)?;
                Answer::Leased { is_new }
            }
            Step::Unplug(addr) => {
                let links = Netlink::new()?;
                for port in docker_ports::adopted(&links).await? {
                    if port.alias.addresses.iter().any(|cidr| cidr.addr() == addr) {
                        links.del_link(&port.name).await?;
                    }
                }
                Answer::Unplugged
            }
            Step::Ping => match self.running_docker() {
                Some(docker) => Answer::Pinged { is_open: docker.is_open().await },
                None => Answer::Pinged { is_open: false },
            },
            Step::Free(addr, records) => {
                for record in records {
                    self.router().await?.detach(&record, &Detach::Addresses(vec![addr])).await?;
                }
                Answer::Freed
            }
        })
    }
}

/// Returns the addresses of the interfaces that the plugin has created or adopted.
pub(crate) async fn plugged_addresses() -> Result<BTreeSet<IpAddr>, NetlinkError> {
    let mut plugged = addresses_of_ports().await?;
    let adopted = docker_ports::adopted(&Netlink::new()?).await?;
    plugged.extend(adopted.iter().flat_map(|port| &port.alias.addresses).map(|cidr| cidr.addr()));
    Ok(plugged)
}
