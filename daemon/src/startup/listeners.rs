//! The router's ports: those for peers, and the pages that all local users may read.
//!
//! The ports are bound first and served later, since a predecessor may be serving them meanwhile.

use std::io;
use std::net::{SocketAddr, TcpListener};

use anyhow::Context;
use socket2::Type;
use tokio::net::TcpSocket;
use weft_dataplane::UdpSockets;
use weft_linux::sockets::udp::{bind_beside, bind_lane, bind_shared};
use weft_linux::system::busy_resources::retry_while_busy;
use weft_settings::Settings;
use weft_wire::lane::Lanes;

use crate::config::Config;
use crate::daemon::{Handle, streams};
use crate::handover::gate::Gate;
use crate::handover::{KeptSocket, Sockets};
use crate::http::frontend::Frontend;
use crate::http::status_page::flows::RecentFlows;
use crate::http::{self, status_page};

/// The TCP listeners, not served yet.
pub(crate) struct Listeners {
    control: TcpListener,
    pages: Vec<(SocketAddr, TcpListener, axum::Router)>,
    kept: Vec<KeptSocket>,
}

impl Listeners {
    /// Binds all ports; also returns the sockets for frames.
    pub(crate) async fn bind(
        settings: &Settings,
        frontend: &'static dyn Frontend,
        config: &Config,
        daemon: &Handle,
        sockets: &Sockets,
    ) -> anyhow::Result<(Self, UdpSockets)> {
        let addr = streams::listen_address(config.host.address, config.peer.mesh.port);

        let listen = || streams::listen(addr, sockets.share_port(Type::STREAM, addr.port()));
        let control = retry_while_busy(is_address_in_use, || sockets.open(format!("tcp {addr}"), listen)).await;
        let (control, kept) = control.map_err(|error| streams::not_listening("TCP", addr, error))?;
        let mut all_kept = vec![kept];

        let mut udp = Vec::new();
        for number in 0..config.host.threads.get() {
            let bind = || match udp.first() {
                Some(first) => bind_beside(first),
                None => {
                    let is_moved = sockets.share_port(Type::DGRAM, addr.port());
                    // Neighbours would go on sending to the old address.
                    drop(sockets.take_all("stream "));
                    bind_shared(addr, is_moved)
                }
            };
            let socket =
                retry_while_busy(is_address_in_use, || sockets.open(format!("udp {addr} {number}"), bind)).await;
            let (socket, kept) = socket.map_err(|error| streams::not_listening("UDP", addr, error))?;
            udp.push(socket);
            all_kept.push(kept);
        }

        let main = udp.first().context("there is no thread to receive frames")?;
        let mut lanes = vec![main.try_clone()?];
        for lane in Lanes::ALL_BUT_MAIN.iter() {
            let name = format!("udp {addr} lane {}", lane.number());
            let (socket, kept) = sockets.open(name, || bind_lane(main)).context("cannot open a UDP socket")?;
            lanes.push(socket);
            all_kept.push(kept);
        }

        let mut pages = Vec::new();
        for (flag, addr, routes) in wanted_pages(settings, frontend, config, daemon) {
            let listen = || listen_for_pages(addr, sockets.share_port(Type::STREAM, addr.port()));
            let (listener, kept) = sockets.open(format!("page {addr}"), listen).with_context(|| {
                format!("cannot listen for status requests on {addr}: choose another {flag} (empty: none)")
            })?;
            pages.push((addr, listener, routes));
            all_kept.push(kept);
        }
        Ok((Self { control, pages, kept: all_kept }, UdpSockets { receiving: udp, lanes }))
    }

    /// Serves the listeners until the runtime stops. Returns the guards that keep all ports registered for a successor.
    pub(crate) fn serve(self, daemon: &Handle, gate: &Gate) -> io::Result<Vec<KeptSocket>> {
        let control = tokio::net::TcpListener::from_std(self.control)?;
        tokio::spawn(streams::accept_all(control, daemon.0.clone()));
        for (addr, listener, routes) in self.pages {
            let listener = gate.guard(tokio::net::TcpListener::from_std(listener)?);
            tokio::spawn(status_page::serve(listener, routes, addr));
        }
        Ok(self.kept)
    }
}

/// Returns the address and routes of each configured status port, with the flag that sets the address.
fn wanted_pages(
    settings: &Settings,
    frontend: &'static dyn Frontend,
    config: &Config,
    daemon: &Handle,
) -> Vec<(&'static str, SocketAddr, axum::Router)> {
    let pages = http::pages(daemon.clone(), RecentFlows::new(&config.host.socket, frontend));
    let status = if config.host.is_status_private { status_page::private(pages.clone()) } else { pages.clone() };
    let all = [
        ("--status-addr", config.host.status_addr, status),
        ("--http-addr", settings.http_addr, http::weave::pages(daemon.clone(), frontend)),
        ("--metrics-addr", settings.metrics_addr, pages),
    ];
    all.into_iter().filter_map(|(flag, addr, routes)| Some((flag, addr?, routes))).collect()
}

fn is_address_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

fn listen_for_pages(addr: SocketAddr, shares_port: bool) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(shares_port)?;
    socket.bind(addr)?;
    socket.listen(1024)?.into_std()
}
