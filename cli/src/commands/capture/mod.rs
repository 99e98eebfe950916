//! `weft debug capture`: writes the frames of a container, or those sent to another host, to a file for Wireshark.

pub(super) mod frames;
mod pcapng;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use clap::Args;
use tokio::time::{MissedTickBehavior, interval};
use weft_api::Client;
use weft_api::report::Mac;
use weft_terminal::caller::{Caller, CommandResult};
use weft_wire::MacAddr;

use self::frames::{Detail, Frames};
use crate::lookup::{Names, Resolved};

/// Capture the traffic of a container or a host, for Wireshark
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft debug capture db -w db.pcapng       traffic to and from db, until Ctrl-C
  weft debug capture host2 | tshark -r -   traffic to and from host2, live")]
pub struct CaptureArgs {
    /// Capture only traffic to or from this container or host
    #[arg(value_name = "NAME|IP|HOST")]
    pub who: Option<String>,
    /// The file to write [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub write: Option<PathBuf>,
    /// Stop after this many packets
    #[arg(short, long, value_name = "N")]
    pub count: Option<u64>,
}

pub(super) async fn run(caller: &mut Caller, args: &CaptureArgs) -> CommandResult {
    let (frames, lost) = capture(&caller.client, args).await?;
    let mut note = format!("{frames} frames");
    if lost > 0 {
        note += &format!("; {lost} came faster than they could be written");
    }
    caller.output.note(&note);
    Ok(())
}

/// Writes frames until stopped or until the reader goes away; returns how many were written and lost.
pub(crate) async fn capture(client: &Client, args: &CaptureArgs) -> anyhow::Result<(u64, u64)> {
    if args.write.is_none() && io::stdout().is_terminal() {
        bail!(
            "a terminal cannot show frames: name a file with -w, or read them with `weft debug capture | tshark -r -`"
        );
    }
    let names = Names::read(client).await?;
    let mut wanted = macs(&names, args.who.as_deref()).await?;
    let mut frames = Frames::open(Detail::WholeFrames, &names.report).await?;

    // The file may hold an earlier capture, so overwrite it only once the new one can start.
    let out: Box<dyn Write> = match &args.write {
        Some(path) => Box::new(File::create(path).context(NOT_WRITTEN)?),
        None => Box::new(io::stdout()),
    };
    let mut file = pcapng::Writer::new(BufWriter::new(out)).context(NOT_WRITTEN)?;

    let mut refresh = interval(REFRESH_INTERVAL);
    refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut count = 0;
    while args.count.is_none_or(|limit| count < limit) {
        let written = tokio::select! {
            Some(frame) = frames.next() => {
                if !involves(&frame.bytes, wanted.as_ref()) {
                    continue;
                }
                count += 1;
                file.frame(&frame.port, SystemTime::now(), &frame.bytes)
            }
            _ = refresh.tick() => {
                // Containers come and go, and have new MACs after a restart.
                if let Ok(names) = Names::read(client).await {
                    wanted = macs(&names, args.who.as_deref()).await.unwrap_or(wanted);
                    frames.update_ports(&names.report).await?;
                }
                file.flush()
            }
            _ = tokio::signal::ctrl_c() => break,
        };
        match written {
            // The reader closed the pipe.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok((count, frames.lost()));
            }
            written => written.context(NOT_WRITTEN)?,
        }
    }
    file.flush().context(NOT_WRITTEN)?;
    Ok((count, frames.lost()))
}

/// Returns the MACs of the container, service or host `who`, or `None` if all frames are to be captured.
async fn macs(names: &Names, who: Option<&str>) -> anyhow::Result<Option<BTreeSet<MacAddr>>> {
    let Some(who) = who else {
        return Ok(None);
    };
    let wanted = names.find(&[], who).await.ok();
    let macs: BTreeSet<MacAddr> = names
        .report
        .router
        .macs
        .iter()
        .filter(|mac| match &wanted {
            Some(Resolved::Addresses(addresses)) => has_any_address(mac, addresses),
            Some(Resolved::Service(service)) => has_any_address(mac, &service.backends),
            Some(Resolved::Host(peer, _)) => mac.peer == *peer,
            None => false,
        })
        .map(|mac| mac.mac)
        .collect();
    if macs.is_empty() {
        bail!("nothing on the network is called {who}: `weft dns list` and `weft host list` have all names");
    }
    Ok(Some(macs))
}

fn has_any_address(mac: &Mac, addresses: &[IpAddr]) -> bool {
    mac.addresses.iter().any(|addr| addresses.contains(addr))
}

/// Returns whether a frame is from or to one of these MACs, or is broadcast or multicast.
fn involves(frame: &[u8], wanted: Option<&BTreeSet<MacAddr>>) -> bool {
    let Some(wanted) = wanted else {
        return true;
    };
    let is_group = frame.first().is_some_and(|first| first & 1 == 1);
    // A frame begins with its destination and its source.
    let mut macs = frame.as_chunks().0.iter().take(2).copied();
    is_group || macs.any(|mac| wanted.contains(&MacAddr::from_bytes(mac)))
}

const NOT_WRITTEN: &str = "cannot write the frames";
/// The interval at which names and ports are refreshed, and the output is flushed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use weft_status::testing::busy;

    use super::*;

    #[tokio::test]
    async fn a_capture_that_cannot_start_leaves_the_file_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db.pcapng");
        std::fs::write(&path, "frames").unwrap();
        let args = CaptureArgs { who: None, write: Some(path.clone()), count: None };
        let client = Client::new(dir.path().join("weft.sock"));
        assert!(capture(&client, &args).await.is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "frames");
    }

    #[tokio::test]
    async fn an_address_and_a_host_name_select_the_frames_of_their_macs() {
        let names = Names { report: busy(), containers: Vec::new(), nodes: Default::default(), services: Vec::new() };
        let report = &names.report;
        assert_eq!(macs(&names, None).await.unwrap(), None);
        let known = report.router.macs.iter().find(|mac| !mac.addresses.is_empty()).unwrap();
        let address = known.addresses[0].to_string();
        for who in [address.as_str(), known.nickname.as_str()] {
            let found = macs(&names, Some(who)).await.unwrap().unwrap();
            assert!(found.contains(&known.mac), "{who}");
            let mut frame = [0; 60];
            assert!(!involves(&frame, Some(&found)));
            frame[6..12].copy_from_slice(&known.mac.to_bytes());
            assert!(involves(&frame, Some(&found)));
        }
        assert!(macs(&names, Some("no body")).await.is_err());
    }
}
