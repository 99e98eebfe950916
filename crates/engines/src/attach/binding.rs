//! Registers a container's MAC and addresses with the router before the interface exists, so that other hosts know
//! where the container is when its first frame arrives.
//!
//! If the router rejects the binding, the container is still attached: it becomes reachable once it has sent a frame.

use std::net::IpAddr;

use weft_api::Client;
use weft_api::types::Bind;
use weft_linux::container::attach::InterfaceView;
use weft_wire::MacAddr;

use crate::calls::hint;

/// A container's interface as it is before it is attached: its MAC and its addresses. One that is not
/// there yet has none, and gets the MAC that is wanted, or one drawn at random.
pub(crate) fn plan_interface(
    there: &[InterfaceView],
    ifname: &str,
    wanted: Option<MacAddr>,
) -> Result<(MacAddr, Vec<IpAddr>), getrandom::Error> {
    match there.iter().find(|view| view.name == ifname) {
        Some(view) => {
            let addresses = view.addresses.iter().map(|(addr, _)| *addr);
            Ok((view.mac, addresses.collect()))
        }
        None => Ok((wanted.map_or_else(draw_mac, Ok)?, Vec::new())),
    }
}

/// Registers a binding with the router. What is wrong, if anything, comes back as a note.
pub(crate) async fn register_binding(client: &Client, binding: &Bind) -> Option<String> {
    let error = client.bind(binding).await.err()?;
    let hint = hint(&error);
    Some(format!("other hosts do not know its MAC until it sends something: {error}{hint}"))
}

/// A unique MAC: 46 random bits, locally administered and unicast.
fn draw_mac() -> Result<MacAddr, getrandom::Error> {
    let mut bytes = [0; 6];
    getrandom::fill(&mut bytes)?;
    let [first, ..] = &mut bytes;
    *first = (*first & !1) | 2;
    Ok(MacAddr::from_bytes(bytes))
}
