//! Creating a container: the one request that is changed.
//!
//! The body stays a JSON value, and only `HostConfig.Runtime`, `Dns` and `DnsSearch` are set, each only if the caller
//! left it unset. Keys are matched case-insensitively, as in dockerd (Go's JSON). A body we do not understand is left
//! for dockerd to reject.

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode};
use serde_json::{Map, Value, json};
use weft_api::ContainerId;
use weft_api::types::Network;

use super::options::show_address;
use super::{Body, Proxy, ProxyError, RUNTIME, full, is_runc};
use crate::docker::driver::is_our_driver;
use crate::docker::runtime::bundle::{NO_MULTICAST_ROUTE, NO_REWRITE_HOSTS, WITHOUT_DNS, refuses, wanted_cidr};
use crate::docker::runtime::resolv_conf::{self, search_domains};
use crate::docker_client::model;
use crate::take_object;

impl Proxy {
    pub(super) async fn create(&self, request: Request<Incoming>) -> Result<Response<Body>, ProxyError> {
        let (parts, body) = request.into_parts();
        let body = Limited::new(body, MAX_BODY).collect().await.map_err(|_| ProxyError::TooLong)?.to_bytes();
        let Some(mut container) = Container::parse(&body) else {
            return self.pass(with_body(&parts, body.to_vec())).await;
        };
        if self.options.only_asked && container.wanted_cidr().is_none() {
            return self.pass(with_body(&parts, body.to_vec())).await;
        }
        match self.share(&container).await? {
            Share::Nothing => return self.pass(with_body(&parts, body.to_vec())).await,
            Share::Names => {
                self.name(&mut container).await;
                return self.pass(with_body(&parts, container.emit())).await;
            }
            Share::All => {}
        }
        let network = self.router.network().await.map_err(ProxyError::Router)?;
        self.set_resolver(&mut container, &network);
        let asked_for_it = !container.set_runtime();
        container.overrule_image();
        self.apply_options(&mut container, parts.uri.query(), &network);
        if !asked_for_it {
            let default = self.daemon.default_runtime().await?;
            if !is_runc(&default) {
                let warning = format!(
                    "weft: this container keeps Docker's default runtime {default:?}, and is attached a moment after its first process started. A sandbox with its own network stack does not see that interface or weft's resolver: -e WEFT_CIDR=none leaves weft out, and --runtime=weft takes runc in place of {default:?}"
                );
                return self.create_marked(&parts, container, &warning).await;
            }
        }
        let answer = self.pass(with_body(&parts, container.emit())).await?;
        if asked_for_it || answer.status() != StatusCode::BAD_REQUEST {
            return Ok(answer);
        }
        self.without_runtime(&parts, container, answer).await
    }

    /// What weft must add to a container.
    async fn share(&self, container: &Container) -> Result<Share, ProxyError> {
        let network = match container.to_attach() {
            Attach::No => return Ok(Share::Nothing),
            Attach::Yes => return Ok(Share::All),
            Attach::UnlessOnPlugin(network) => network,
        };
        // A name may hold what a path may not.
        let Some(segment) = as_segment(network) else {
            return Ok(Share::All);
        };
        let path = format!("/networks/{segment}");
        match self.look_up::<model::Network>(&path).await? {
            Some(found) if is_our_driver(&found.driver) => Ok(Share::Names),
            Some(_) | None => Ok(Share::All),
        }
    }

    /// Has Docker's own resolver, which the container asks, ask weft's. A container that Docker puts on the
    /// network works without it too, so it is made without it if there is no router.
    async fn name(&self, container: &mut Container) {
        match self.router.network().await {
            Ok(network) => self.set_resolver(container, &network),
            Err(error) => tracing::info!(%error, "a container will not find names of other hosts"),
        }
    }

    /// Applies the options that hold for all containers.
    fn apply_options(&self, container: &mut Container, query: Option<&str>, network: &Network) {
        let options = &self.options;
        for (asked, name) in [
            (options.no_multicast_route, NO_MULTICAST_ROUTE),
            (options.no_rewrite_hosts, NO_REWRITE_HOSTS),
            (options.without_dns, WITHOUT_DNS),
        ] {
            if asked {
                container.add_variable(name, "1");
            }
        }
        if let (Some(names), Some(domain)) = (&options.host_names, &network.domain) {
            let mut parts = query.unwrap_or_default().split('&');
            let name = parts.find_map(|part| part.strip_prefix("name="));
            let domain = domain.trim_end_matches('.');
            let made = names.of(name.unwrap_or_default(), container.find("Labels"), domain);
            container.set_host_name(made.as_deref(), domain);
        }
    }

    /// Shows a container's address on the network in place of Docker's.
    pub(super) async fn inspect(&self, request: Request<Incoming>) -> Result<Response<Body>, ProxyError> {
        let answer = self.pass(request.map(BodyExt::boxed)).await?;
        if !answer.status().is_success() {
            return Ok(answer);
        }
        // Without a router it has Docker's alone.
        let records = self.router.endpoints().await.ok();
        let show = |found: &mut Value| {
            let id = found["Id"].as_str().and_then(|id| ContainerId::new(id).ok());
            let endpoint = records.as_ref().zip(id).and_then(|(records, id)| records.get(&id));
            if let Some((endpoint, cidr)) = endpoint.and_then(|endpoint| Some((endpoint, *endpoint.addresses.first()?)))
            {
                let interface = endpoint.interfaces.iter().find(|one| one.addresses.contains(&cidr.addr()));
                show_address(found, cidr, interface.map(|interface| interface.mac));
            }
        };
        changed(answer, show).await
    }

    fn set_resolver(&self, container: &mut Container, network: &Network) {
        if self.options.without_dns {
            return;
        }
        let host = resolv_conf::read(&self.resolv_conf);
        container.set_resolver(network, &search_domains(&host));
    }

    /// Creates the container again without our runtime, if the daemon refused it for not knowing that.
    async fn without_runtime(
        &self,
        parts: &Parts,
        container: Container,
        answer: Response<Body>,
    ) -> Result<Response<Body>, ProxyError> {
        let (head, body) = answer.into_parts();
        let response = body.collect().await.map_err(ProxyError::Broken)?.to_bytes();
        if !is_unknown_runtime(&response) {
            return Ok(Response::from_parts(head, full(response)));
        }
        self.create_marked(parts, container, NO_RUNTIME).await
    }

    /// Creates a container with the daemon's default runtime, marked to be attached when it is started, and warns the
    /// caller.
    async fn create_marked(
        &self,
        parts: &Parts,
        mut container: Container,
        warning: &str,
    ) -> Result<Response<Body>, ProxyError> {
        container.mark();
        let answer = self.pass(with_body(parts, container.emit())).await?;
        if !answer.status().is_success() {
            return Ok(answer);
        }
        let warn = |created: &mut Value| {
            let mut warnings = created["Warnings"].as_array().cloned().unwrap_or_default();
            warnings.push(json!(warning));
            created["Warnings"] = Value::Array(warnings);
        };
        changed(answer, warn).await
    }
}

/// An answer of Docker's with another content. It is an object.
async fn changed(answer: Response<Body>, change: impl FnOnce(&mut Value)) -> Result<Response<Body>, ProxyError> {
    let (mut head, body) = answer.into_parts();
    let response = body.collect().await.map_err(ProxyError::Broken)?.to_bytes();
    let response: Map<_, _> = serde_json::from_slice(&response).map_err(ProxyError::Answer)?;
    let mut content = Value::Object(response);
    change(&mut content);
    let text = content.to_string();
    head.headers.remove(TRANSFER_ENCODING);
    head.headers.insert(CONTENT_LENGTH, HeaderValue::from(text.len()));
    Ok(Response::from_parts(head, full(text)))
}

/// The request again, with another body.
fn with_body(parts: &Parts, body: Vec<u8>) -> Request<Body> {
    let mut request = Request::new(full(Vec::new()));
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = parts.uri.clone();
    *request.version_mut() = parts.version;
    *request.headers_mut() = parts.headers.clone();
    let headers = request.headers_mut();
    headers.remove(TRANSFER_ENCODING);
    headers.insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
    request.map(|_| full(body))
}

/// Docker says this in one of two ways, before and since version 23.
fn is_unknown_runtime(response: &[u8]) -> bool {
    let response = String::from_utf8_lossy(response);
    response.contains("nknown runtime") || response.contains("unknown or invalid runtime")
}

fn as_segment(name: &str) -> Option<&str> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    (!name.is_empty() && name.bytes().all(plain)).then_some(name)
}

/// The body of a request to create a container.
#[derive(Debug, Clone)]
struct Container(Map<String, Value>);

/// What weft adds to a new container.
#[derive(Debug, PartialEq, Eq)]
enum Share {
    Nothing,
    /// The resolver: Docker puts it on the network, by weft's plugin.
    Names,
    /// The runtime, and the resolver.
    All,
}

/// Whether a container is to be on the network.
#[derive(Debug, PartialEq, Eq)]
enum Attach<'a> {
    Yes,
    No,
    /// Yes, if this network of Docker's is not our plugin's, which attaches by itself.
    UnlessOnPlugin(&'a str),
}

impl Container {
    fn parse(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok().map(Self)
    }

    fn emit(&self) -> Vec<u8> {
        Value::Object(self.0.clone()).to_string().into_bytes()
    }

    /// The addresses that its environment asks for.
    fn wanted_cidr(&self) -> Option<&str> {
        let env = self.find("Env").and_then(Value::as_array);
        wanted_cidr(env.into_iter().flatten().filter_map(Value::as_str))
    }

    fn to_attach(&self) -> Attach<'_> {
        if refuses(self.wanted_cidr()) {
            return Attach::No;
        }
        if !matches!(self.text("Runtime"), "" | RUNTIME) {
            return Attach::No;
        }
        match self.text("NetworkMode") {
            "" | "default" | "bridge" | "none" => Attach::Yes,
            "host" => Attach::No,
            shared if shared.starts_with("container:") => Attach::No,
            network => Attach::UnlessOnPlugin(network),
        }
    }

    /// Sets the runtime; whether it was not set already.
    fn set_runtime(&mut self) -> bool {
        let fresh = self.text("Runtime").is_empty();
        self.set_in_host_config("Runtime", json!(RUNTIME));
        fresh
    }

    /// Sets a variable that the caller did not set.
    fn add_variable(&mut self, name: &str, value: &str) {
        let mut env = self.find("Env").and_then(Value::as_array).cloned().unwrap_or_default();
        let sets = |entry: &Value| {
            let entry = entry.as_str().unwrap_or_default();
            entry.split('=').next() == Some(name)
        };
        if !env.iter().any(sets) {
            env.push(json!(format!("{name}={value}")));
        }
        self.set("Env", json!(env));
    }

    /// Gives it a host name, unless the caller did.
    fn set_host_name(&mut self, name: Option<&str>, domain: &str) {
        let chosen = self.find("Hostname").and_then(Value::as_str);
        if let (Some(name), None | Some("")) = (name, chosen) {
            self.set("Hostname", json!(name));
            self.set("Domainname", json!(domain));
        }
    }

    fn set(&mut self, key: &str, value: Value) {
        self.0.insert(written(&self.0, key), value);
    }

    /// If the caller set no address or network, the image must not either: its environment applies only to variables
    /// not set here.
    fn overrule_image(&mut self) {
        // It may have been chosen by its name in Weave Net, which the image may set as well.
        let cidr = self.wanted_cidr().unwrap_or_default().to_owned();
        self.add_variable("WEFT_CIDR", &cidr);
        self.add_variable("WEFT_NETWORK", "");
    }

    /// Sets the resolver and the domains that are searched, unless the caller did.
    fn set_resolver(&mut self, network: &Network, host_searches: &[&str]) {
        let (Some(resolver), Some(domain)) = (network.dns, &network.domain) else {
            return;
        };
        if !self.is_empty_list("Dns") {
            return;
        }
        self.set_in_host_config("Dns", json!([resolver.to_string()]));
        if self.is_empty_list("DnsSearch") {
            let domain = domain.trim_end_matches('.');
            let mut searches = vec![domain];
            searches.extend(host_searches.iter().filter(|d| **d != domain));
            self.set_in_host_config("DnsSearch", json!(searches));
        }
    }

    /// Takes our runtime out again, and notes that the container is to be attached when it was started.
    fn mark(&mut self) {
        self.set_in_host_config("Runtime", json!(""));
        in_map(&mut self.0, "Labels", |labels| {
            labels.insert(MARK.to_owned(), json!("start"));
        });
    }

    fn is_empty_list(&self, key: &str) -> bool {
        let list = self.in_host_config(key).and_then(Value::as_array);
        list.is_none_or(Vec::is_empty)
    }

    /// A text in `HostConfig`; empty if there is none.
    fn text(&self, key: &str) -> &str {
        self.in_host_config(key).and_then(Value::as_str).unwrap_or_default()
    }

    fn in_host_config(&self, key: &str) -> Option<&Value> {
        match self.find("HostConfig").and_then(Value::as_object) {
            Some(config) => find(config, key),
            // Where there is none, dockerd takes what is beside it.
            None => self.find(key),
        }
    }

    fn find(&self, key: &str) -> Option<&Value> {
        find(&self.0, key)
    }

    fn set_in_host_config(&mut self, key: &str, value: Value) {
        in_map(&mut self.0, "HostConfig", |config| {
            config.insert(written(config, key), value);
        });
    }
}

/// The key as it is written there, if it is; the last one counts, as for Go.
fn written(map: &Map<String, Value>, key: &str) -> String {
    map.keys().rfind(|k| k.eq_ignore_ascii_case(key)).map_or(key, String::as_str).to_owned()
}

fn find<'a>(map: &'a Map<String, Value>, key: &str) -> Option<&'a Value> {
    map.get(&written(map, key))
}

/// Changes the map under a key, which is made if there is none.
fn in_map(outer: &mut Map<String, Value>, key: &str, change: impl FnOnce(&mut Map<String, Value>)) {
    let key = written(outer, key);
    let mut inner = take_object(outer, &key);
    change(&mut inner);
    outer.insert(key, Value::Object(inner));
}

/// The longest body that is looked into, in bytes: a hundred times what compose sends.
pub(super) const MAX_BODY: usize = 16 << 20;
/// The label of a container that is attached when it was started.
pub(super) const MARK: &str = "weft.attach";
/// The warning for a client whose daemon does not know the runtime.
const NO_RUNTIME: &str = "weft: dockerd does not know the runtime \"weft\", so this container is attached a moment after its first process started; `weft setup docker`, once on this host, makes it before";

#[cfg(test)]
mod tests {
    use super::*;

    fn container(body: &Value) -> Container {
        Container::parse(body.to_string().as_bytes()).unwrap()
    }

    fn network() -> Network {
        Network {
            key: weft_wire::NetworkKey::Default,
            number: 0,
            bridge: "weft".to_owned(),
            mtu: 1376,
            fast: false,
            dns: Some([169, 254, 67, 83].into()),
            domain: Some("weft.local.".to_owned()),
            default_subnet: None,
            default_subnet6: None,
            pool: None,
            gateways: Vec::new(),
        }
    }

    /// What the docker command sends, cut short.
    fn body() -> Value {
        json!({
            "Hostname": "", "Env": null, "Cmd": ["sleep", "100"], "Image": "bb:1", "Entrypoint": null,
            "Labels": {}, "Unknown": [1.5, { "a": null }],
            "HostConfig": {
                "Binds": null, "NetworkMode": "default", "Dns": [], "DnsSearch": [], "Runtime": "",
                "MemorySwappiness": -1,
            },
            "NetworkingConfig": { "EndpointsConfig": {} },
        })
    }

    fn with(key: &str, value: Value) -> Container {
        let mut body = body();
        body["HostConfig"][key] = value;
        container(&body)
    }

    #[test]
    fn runtime_and_resolver_are_set_and_all_else_stays() {
        let mut changed = container(&body());
        assert!(changed.set_runtime());
        changed.set_resolver(&network(), &["corp.example", "weft.local"]);
        let mut expected = body();
        expected["HostConfig"]["Runtime"] = json!("weft");
        expected["HostConfig"]["Dns"] = json!(["169.254.67.83"]);
        expected["HostConfig"]["DnsSearch"] = json!(["weft.local", "corp.example"]);
        let emitted: Value = serde_json::from_slice(&changed.emit()).unwrap();
        assert_eq!(emitted, expected);
    }

    #[test]
    fn an_image_chooses_neither_network_nor_address() {
        let mut plain = container(&body());
        plain.overrule_image();
        assert_eq!(plain.0["Env"], json!(["WEFT_CIDR=", "WEFT_NETWORK="]));
        let chosen = json!({ "env": ["A=1", "WEFT_NETWORK=blue"] });
        let mut chosen = container(&chosen);
        chosen.overrule_image();
        let mut theirs = Container::parse(br#"{ "Env": ["WEAVE_CIDR=10.2.1.9/24"] }"#).unwrap();
        theirs.overrule_image();
        let both = json!(["WEAVE_CIDR=10.2.1.9/24", "WEFT_CIDR=10.2.1.9/24", "WEFT_NETWORK="]);
        assert_eq!(theirs.0["Env"], both);
        let env = json!(["A=1", "WEFT_NETWORK=blue", "WEFT_CIDR="]);
        assert_eq!(Value::Object(chosen.0), json!({ "env": env }));
    }

    #[test]
    fn a_body_without_anything_gets_what_it_needs() {
        let beside = container(&json!({ "Image": "bb:1", "Runtime": "runc" }));
        assert_eq!(beside.to_attach(), Attach::No);
        let mut bare = container(&json!({ "Image": "bb:1", "HostConfig": null }));
        assert_eq!(bare.to_attach(), Attach::Yes);
        bare.set_runtime();
        assert_eq!(Value::Object(bare.0), json!({ "Image": "bb:1", "HostConfig": { "Runtime": "weft" } }));
        assert!(Container::parse(b"[1]").is_none());
        assert!(Container::parse(b"{").is_none());
    }

    #[test]
    fn keys_are_found_in_any_case_as_dockerd_finds_them() {
        let lower = json!({ "env": ["WEFT_CIDR=none"], "hostconfig": { "networkmode": "host" } });
        let mut lower = container(&lower);
        assert_eq!(lower.to_attach(), Attach::No);
        assert_eq!(lower.text("NetworkMode"), "host");
        lower.set_runtime();
        let expected = json!({ "networkmode": "host", "Runtime": "weft" });
        assert_eq!(lower.0["hostconfig"], expected);
        assert_eq!(lower.0.len(), 2);
    }

    #[test]
    fn what_the_user_chose_is_kept() {
        let mut chosen = with("Dns", json!(["192.0.2.1"]));
        chosen.set_resolver(&network(), &[]);
        assert_eq!(chosen.0, *body_with("Dns", json!(["192.0.2.1"])).as_object().unwrap());
        let mut searched = with("DnsSearch", json!(["a.example"]));
        searched.set_resolver(&network(), &[]);
        assert_eq!(searched.in_host_config("DnsSearch"), Some(&json!(["a.example"])));
        assert!(!with("Runtime", json!("weft")).set_runtime());
    }

    fn body_with(key: &str, value: Value) -> Value {
        Value::Object(with(key, value).0)
    }

    #[test]
    fn containers_without_a_network_of_their_own_are_left_alone() {
        for mode in ["host", "container:web"] {
            assert_eq!(with("NetworkMode", json!(mode)).to_attach(), Attach::No, "{mode}");
        }
        for mode in ["", "default", "bridge", "none"] {
            assert_eq!(with("NetworkMode", json!(mode)).to_attach(), Attach::Yes, "{mode}");
        }
        let own = with("NetworkMode", json!("shop"));
        assert_eq!(own.to_attach(), Attach::UnlessOnPlugin("shop"));
        assert_eq!(with("Runtime", json!("nvidia")).to_attach(), Attach::No);
        let mut refused = body();
        refused["Env"] = json!(["A=1", "WEFT_CIDR=none"]);
        assert_eq!(container(&refused).to_attach(), Attach::No);
    }

    #[test]
    fn a_daemon_without_the_runtime_gets_a_label_instead() {
        let mut marked = container(&body());
        marked.set_runtime();
        marked.mark();
        let mut expected = body();
        expected["Labels"] = json!({ MARK: "start" });
        assert_eq!(Value::Object(marked.0), expected);
        assert!(is_unknown_runtime(br#"{"message":"Unknown runtime specified weft"}"#));
        assert!(is_unknown_runtime(br#"{"message":"unknown or invalid runtime name: weft"}"#));
        assert!(!is_unknown_runtime(br#"{"message":"invalid reference format"}"#));
    }
}
