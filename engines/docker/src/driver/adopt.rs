//! Adopts containers on Docker networks that used Weave Net's driver, which this plugin replaces when it runs under
//! that name.

use weft_api::endpoint::Owner;
use weft_api::{Cidr, Client};
use weft_attach::HOST_PREFIX;
use weft_attach::docker_client::RunningEndpoint;
use weft_linux::Netlink;
use weft_wire::NetworkKey;

use super::holders::{new_holder, reserve};
use super::link::VethPair;
use super::{PluginError, network};

/// The prefix of Weave Net's host-side veth names. The rest of the name is the same as weft's.
const WEAVE_HOST_PREFIX: &str = "vethwl";

/// Adopts an endpoint of Weave Net's, or completes an interrupted adoption. Returns whether the endpoint is on the
/// network.
pub(crate) async fn adopt_endpoint(router: &Client, endpoint: &RunningEndpoint) -> Result<bool, PluginError> {
    let links = Netlink::new()?;
    let VethPair { host, .. } = VethPair::of(&endpoint.id)?;
    let weave_name = host.replacen(HOST_PREFIX, WEAVE_HOST_PREFIX, 1);
    let is_renamed = !links.exists(&weave_name).await?;
    if is_renamed && !links.exists(&host).await? {
        return Ok(false);
    }
    let (holder, request) =
        network::record(&endpoint.id, NetworkKey::Default, endpoint.mac, &host, &endpoint.addresses)?;
    let records = router.endpoints().await?;
    if is_renamed && records.get(&holder).is_some() {
        return Ok(true);
    }

    for cidr in &endpoint.addresses {
        if !records.of(Owner::DockerAddress).any(|record| record.addresses.contains(cidr)) {
            reserve(router, &new_holder()?, *cidr, None).await?;
        }
    }
    if !is_renamed {
        links.rename(&weave_name, &host).await?;
    }
    let addresses: Vec<String> = endpoint.addresses.iter().map(Cidr::to_string).collect();
    let alias = format!("{} {}", endpoint.sandbox, addresses.join(" "));
    links.set_alias(&host, &alias).await?;
    // If this fails, other peers learn the endpoint's location from the frames that it sends.
    let _ = router.attach(&holder, &request.made(&[])).await;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_attach::testing::{ENDPOINT, FakeDocker, FakeRouter, cidr, on_a_host};

    use super::*;
    use crate::adopt::adopt;

    const ID: &str = "4ca3a1b0d9f2";

    #[test]
    #[ignore = "needs root"]
    fn a_weave_net_endpoint_is_renamed_and_registered_by_adoption() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let docker = FakeDocker::start();
            let links = Netlink::new().unwrap();
            links.add_veth("vethwlcb91aa370", "ethwe0").await.unwrap();
            links.set_master("vethwlcb91aa370", "weft").await.unwrap();
            links.set_up("vethwlcb91aa370").await.unwrap();
            docker.put(ID, "c1", true, "");
            let endpoint = json!({
                "EndpointID": ENDPOINT, "IPAddress": "10.32.0.9", "IPPrefixLen": 16, "MacAddress": "02:00:00:00:00:09",
            });
            let settings = json!({ "SandboxKey": "/run/docker/netns/c", "Networks": { "weave": endpoint } });
            docker.contents().containers.get_mut(ID).unwrap()["NetworkSettings"] = settings;
            let api = docker.open().await;
            for _ in 0..2 {
                let adopted = adopt(&router.client, &api, true).await.unwrap();
                assert_eq!(adopted.containers, ["c1"], "{adopted:?}");
            }
            assert_eq!(router.held(), [cidr("10.32.0.9/16")]);
            assert_eq!(router.bindings()[0].port, "weftplcb91aa370");
            let alias = links.alias("weftplcb91aa370").await.unwrap();
            assert_eq!(alias.as_deref(), Some("/run/docker/netns/c 10.32.0.9/16"));
        });
    }
}
