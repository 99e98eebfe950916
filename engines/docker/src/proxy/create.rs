//! Rewrites requests that create a container, and responses that inspect one.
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
use weft_attach::docker_client::model;
use weft_linux::net::resolv_conf::search_domains;

use super::options::show_address;
use super::{Body, Proxy, ProxyError, RUNTIME, full, is_runc};
use crate::driver::is_our_driver;
use crate::files::take_object;
use crate::runtime::bundle::{NO_MULTICAST_ROUTE, NO_REWRITE_HOSTS, WITHOUT_DNS, opts_out, wanted_cidr};
use crate::runtime::resolv_conf;

impl Proxy {
    pub(super) async fn create(&self, request: Request<Incoming>) -> Result<Response<Body>, ProxyError> {
        let (parts, body) = request.into_parts();
        let body = Limited::new(body, MAX_CREATE_BODY_LEN).collect().await.map_err(|_| ProxyError::TooLong)?.to_bytes();
        let Some(mut container) = CreateRequest::parse(&body) else {
            return self.forward(with_body(&parts, body.to_vec())).await;
        };
        if self.options.only_with_cidr && container.wanted_cidr().is_none() {
            return self.forward(with_body(&parts, body.to_vec())).await;
        }
        match self.additions_for(&container).await? {
            Additions::Nothing => return self.forward(with_body(&parts, body.to_vec())).await,
            Additions::Resolver => {
                self.set_resolver_if_available(&mut container).await;
                return self.forward(with_body(&parts, container.emit())).await;
            }
            Additions::RuntimeAndResolver => {}
        }

        let network = self.router.network().await.map_err(ProxyError::Router)?;
        self.set_resolver(&mut container, &network);
        let caller_chose_runtime = !container.set_runtime();
        container.override_image_variables();
        self.apply_options(&mut container, parts.uri.query(), &network);

        if !caller_chose_runtime {
            let default = self.daemon.info().await?.default_runtime;
            if !is_runc(&default) {
                let warning = format!(
                    "weft: this container keeps Docker's default runtime {default:?}, and is attached a moment after its first process started. A sandbox with its own network stack does not see that interface or weft's resolver: -e WEFT_CIDR=none leaves weft out, and --runtime=weft takes runc in place of {default:?}"
                );
                return self.create_marked(&parts, container, &warning).await;
            }
        }

        let response = self.forward(with_body(&parts, container.emit())).await?;
        if caller_chose_runtime || response.status() != StatusCode::BAD_REQUEST {
            return Ok(response);
        }
        self.retry_without_runtime(&parts, container, response).await
    }

    /// Decides what weft must add to a new container.
    async fn additions_for(&self, container: &CreateRequest) -> Result<Additions, ProxyError> {
        let network = match container.should_attach() {
            Attach::No => return Ok(Additions::Nothing),
            Attach::Yes => return Ok(Additions::RuntimeAndResolver),
            Attach::UnlessOnPlugin(network) => network,
        };
        // A network name may contain characters that are not safe in a URL path.
        let Some(segment) = as_segment(network) else {
            return Ok(Additions::RuntimeAndResolver);
        };
        let path = format!("/networks/{segment}");
        match self.look_up::<model::Network>(&path).await? {
            Some(found) if is_our_driver(found.carrier()) => Ok(Additions::Resolver),
            Some(_) | None => Ok(Additions::RuntimeAndResolver),
        }
    }

    /// Points Docker's embedded resolver at weft's for this container. A container that the plugin attaches works
    /// without that too, so the lack of a router is only logged.
    async fn set_resolver_if_available(&self, container: &mut CreateRequest) {
        match self.router.network().await {
            Ok(network) => self.set_resolver(container, &network),
            Err(error) => tracing::info!(%error, "a container will not find names of other hosts"),
        }
    }

    /// Applies the proxy's options, which hold for all containers.
    fn apply_options(&self, container: &mut CreateRequest, query: Option<&str>, network: &Network) {
        let options = &self.options;
        for (is_set, name) in [
            (options.no_multicast_route, NO_MULTICAST_ROUTE),
            (options.no_rewrite_hosts, NO_REWRITE_HOSTS),
            (options.without_dns, WITHOUT_DNS),
        ] {
            if is_set {
                container.add_variable(name, "1");
            }
        }
        if let (Some(names), Some(domain)) = (&options.host_names, &network.domain) {
            let mut parts = query.unwrap_or_default().split('&');
            let name = parts.find_map(|part| part.strip_prefix("name="));
            let domain = domain.trim_end_matches('.');
            let host_name = names.of(name.unwrap_or_default(), container.find("Labels"), domain);
            container.set_host_name(host_name.as_deref(), domain);
        }
    }

    /// Shows a container's address on the network in place of Docker's.
    pub(super) async fn inspect(&self, request: Request<Incoming>) -> Result<Response<Body>, ProxyError> {
        let response = self.forward(request.map(BodyExt::boxed)).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        // Without a router, the response keeps Docker's address.
        let records = self.router.endpoints().await.ok();
        edit_json_response(response, |inspected| {
            let Some(id) = inspected["Id"].as_str().and_then(|id| ContainerId::new(id).ok()) else {
                return;
            };
            let Some(endpoint) = records.as_ref().and_then(|records| records.get(&id)) else {
                return;
            };
            if let Some(&cidr) = endpoint.addresses.first() {
                let interface = endpoint.interfaces.iter().find(|interface| interface.addresses.contains(&cidr.addr()));
                show_address(inspected, cidr, interface.map(|interface| interface.mac));
            }
        })
        .await
    }

    fn set_resolver(&self, container: &mut CreateRequest, network: &Network) {
        if self.options.without_dns {
            return;
        }
        let host = resolv_conf::read(&self.resolv_conf);
        container.set_resolver(network, &search_domains(&host));
    }

    /// Creates the container again without weft's runtime, if dockerd refused it because it does not know that runtime.
    async fn retry_without_runtime(
        &self,
        parts: &Parts,
        container: CreateRequest,
        response: Response<Body>,
    ) -> Result<Response<Body>, ProxyError> {
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.map_err(ProxyError::ResponseInterrupted)?.to_bytes();
        if !is_unknown_runtime(&bytes) {
            return Ok(Response::from_parts(head, full(bytes)));
        }
        self.create_marked(parts, container, UNKNOWN_RUNTIME_WARNING).await
    }

    /// Creates a container with the daemon's default runtime, marked to be attached when it is started, and warns the
    /// caller.
    async fn create_marked(
        &self,
        parts: &Parts,
        mut container: CreateRequest,
        warning: &str,
    ) -> Result<Response<Body>, ProxyError> {
        container.mark();
        let response = self.forward(with_body(parts, container.emit())).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        edit_json_response(response, |created| {
            let mut warnings = created["Warnings"].as_array().cloned().unwrap_or_default();
            warnings.push(json!(warning));
            created["Warnings"] = Value::Array(warnings);
        })
        .await
    }
}

/// Applies `change` to the JSON object in a response from dockerd, and corrects the response's length.
async fn edit_json_response(
    response: Response<Body>,
    change: impl FnOnce(&mut Value),
) -> Result<Response<Body>, ProxyError> {
    let (mut head, body) = response.into_parts();
    let bytes = body.collect().await.map_err(ProxyError::ResponseInterrupted)?.to_bytes();
    let object: Map<_, _> = serde_json::from_slice(&bytes).map_err(ProxyError::InvalidResponse)?;
    let mut content = Value::Object(object);
    change(&mut content);

    let json = content.to_string();
    head.headers.remove(TRANSFER_ENCODING);
    head.headers.insert(CONTENT_LENGTH, HeaderValue::from(json.len()));
    Ok(Response::from_parts(head, full(json)))
}

/// Builds a request with the given head and a new body.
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

/// Returns whether dockerd's error says that it does not know the runtime. The wording changed in version 23.
fn is_unknown_runtime(response: &[u8]) -> bool {
    let response = String::from_utf8_lossy(response);
    response.contains("nknown runtime") || response.contains("unknown or invalid runtime")
}

/// Returns `name` if it can be used as a segment of a URL path without escaping.
fn as_segment(name: &str) -> Option<&str> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'));
    if is_plain && !name.is_empty() { Some(name) } else { None }
}

/// The body of a request to create a container.
#[derive(Debug, Clone)]
struct CreateRequest(Map<String, Value>);

/// The settings that the proxy adds to a new container.
#[derive(Debug, PartialEq, Eq)]
enum Additions {
    Nothing,
    /// Only the resolver, because weft's Docker plugin attaches the container.
    Resolver,
    /// Both weft's runtime and its resolver.
    RuntimeAndResolver,
}

/// The decision whether the proxy attaches a container.
#[derive(Debug, PartialEq, Eq)]
enum Attach<'a> {
    Yes,
    No,
    /// Attach the container unless this Docker network belongs to weft's plugin, which attaches by itself.
    UnlessOnPlugin(&'a str),
}

impl CreateRequest {
    fn parse(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok().map(Self)
    }

    fn emit(&self) -> Vec<u8> {
        Value::Object(self.0.clone()).to_string().into_bytes()
    }

    /// Returns the value of `WEFT_CIDR`, or else `WEAVE_CIDR`, in the request's environment.
    fn wanted_cidr(&self) -> Option<&str> {
        let env = self.find("Env").and_then(Value::as_array);
        wanted_cidr(env.into_iter().flatten().filter_map(Value::as_str))
    }

    fn should_attach(&self) -> Attach<'_> {
        if opts_out(self.wanted_cidr()) {
            return Attach::No;
        }
        if !matches!(self.host_config_str("Runtime"), "" | RUNTIME) {
            return Attach::No;
        }
        match self.host_config_str("NetworkMode") {
            "" | "default" | "bridge" | "none" => Attach::Yes,
            "host" => Attach::No,
            shared if shared.starts_with("container:") => Attach::No,
            network => Attach::UnlessOnPlugin(network),
        }
    }

    /// Sets the runtime to weft's. Returns true if the caller had not set one.
    fn set_runtime(&mut self) -> bool {
        let was_unset = self.host_config_str("Runtime").is_empty();
        self.set_in_host_config("Runtime", json!(RUNTIME));
        was_unset
    }

    /// Adds an environment variable, unless the caller set it.
    fn add_variable(&mut self, name: &str, value: &str) {
        let mut env = self.find("Env").and_then(Value::as_array).cloned().unwrap_or_default();
        let is_present = env.iter().any(|entry| entry.as_str().unwrap_or_default().split('=').next() == Some(name));
        if !is_present {
            env.push(json!(format!("{name}={value}")));
        }
        self.set("Env", json!(env));
    }

    /// Sets the container's host name and domain, unless the caller set a host name.
    fn set_host_name(&mut self, name: Option<&str>, domain: &str) {
        let chosen = self.find("Hostname").and_then(Value::as_str);
        if let (Some(name), None | Some("")) = (name, chosen) {
            self.set("Hostname", json!(name));
            self.set("Domainname", json!(domain));
        }
    }

    fn set(&mut self, key: &str, value: Value) {
        self.0.insert(actual_key(&self.0, key), value);
    }

    /// Sets `WEFT_CIDR` and `WEFT_NETWORK` explicitly, so that the image cannot choose an address or network. An
    /// image's environment applies only to variables that the request does not set.
    fn override_image_variables(&mut self) {
        // The caller may have used `WEAVE_CIDR`, which the image may set as well.
        let cidr = self.wanted_cidr().unwrap_or_default().to_owned();
        self.add_variable("WEFT_CIDR", &cidr);
        self.add_variable("WEFT_NETWORK", "");
    }

    /// Sets the resolver and the domains that are searched, unless the caller did.
    fn set_resolver(&mut self, network: &Network, host_searches: &[String]) {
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
            searches.extend(host_searches.iter().map(String::as_str).filter(|other| *other != domain));
            self.set_in_host_config("DnsSearch", json!(searches));
        }
    }

    /// Removes weft's runtime again, and labels the container so that the proxy attaches it after its start.
    fn mark(&mut self) {
        self.set_in_host_config("Runtime", json!(""));
        edit_object(&mut self.0, "Labels", |labels| {
            labels.insert(ATTACH_LABEL.to_owned(), json!("start"));
        });
    }

    fn is_empty_list(&self, key: &str) -> bool {
        let list = self.in_host_config(key).and_then(Value::as_array);
        list.is_none_or(Vec::is_empty)
    }

    /// Returns a string field of `HostConfig`, or an empty string if it is missing.
    fn host_config_str(&self, key: &str) -> &str {
        self.in_host_config(key).and_then(Value::as_str).unwrap_or_default()
    }

    fn in_host_config(&self, key: &str) -> Option<&Value> {
        match self.find("HostConfig").and_then(Value::as_object) {
            Some(config) => find(config, key),
            // Without a `HostConfig`, dockerd reads these fields from the top level.
            None => self.find(key),
        }
    }

    fn find(&self, key: &str) -> Option<&Value> {
        find(&self.0, key)
    }

    fn set_in_host_config(&mut self, key: &str, value: Value) {
        edit_object(&mut self.0, "HostConfig", |config| {
            config.insert(actual_key(config, key), value);
        });
    }
}

/// Returns the spelling that `key` has in the map, ignoring case, or `key` itself if it is missing. The last match
/// wins, as in Go.
fn actual_key(map: &Map<String, Value>, key: &str) -> String {
    map.keys().rfind(|existing| existing.eq_ignore_ascii_case(key)).map_or(key, String::as_str).to_owned()
}

fn find<'a>(map: &'a Map<String, Value>, key: &str) -> Option<&'a Value> {
    map.get(&actual_key(map, key))
}

/// Edits the JSON object under a key, creating it if it is missing.
fn edit_object(outer: &mut Map<String, Value>, key: &str, change: impl FnOnce(&mut Map<String, Value>)) {
    let key = actual_key(outer, key);
    let mut inner = take_object(outer, &key);
    change(&mut inner);
    outer.insert(key, Value::Object(inner));
}

/// The size limit of a request to create a container, in bytes: a hundred times what Compose sends.
pub(super) const MAX_CREATE_BODY_LEN: usize = 16 << 20;
/// The label of a container that the proxy attaches after its start.
pub(super) const ATTACH_LABEL: &str = "weft.attach";
/// The warning for a client whose daemon does not know the runtime.
const UNKNOWN_RUNTIME_WARNING: &str = "weft: dockerd does not know the runtime \"weft\", so this container is attached a moment after its first process started; `weft setup docker`, once on this host, makes it before";

#[cfg(test)]
mod tests {
    use super::*;

    fn container(body: &Value) -> CreateRequest {
        CreateRequest::parse(body.to_string().as_bytes()).unwrap()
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

    /// Returns a shortened version of the request that the `docker` command sends.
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

    fn with(key: &str, value: Value) -> CreateRequest {
        let mut body = body();
        body["HostConfig"][key] = value;
        container(&body)
    }

    #[test]
    fn setting_runtime_and_resolver_preserves_other_fields() {
        let mut request = container(&body());
        assert!(request.set_runtime());
        request.set_resolver(&network(), &["corp.example", "weft.local"].map(String::from));
        let mut expected = body();
        expected["HostConfig"]["Runtime"] = json!("weft");
        expected["HostConfig"]["Dns"] = json!(["169.254.67.83"]);
        expected["HostConfig"]["DnsSearch"] = json!(["weft.local", "corp.example"]);
        let emitted: Value = serde_json::from_slice(&request.emit()).unwrap();
        assert_eq!(emitted, expected);
    }

    #[test]
    fn an_image_chooses_neither_network_nor_address() {
        let mut plain = container(&body());
        plain.override_image_variables();
        assert_eq!(plain.0["Env"], json!(["WEFT_CIDR=", "WEFT_NETWORK="]));
        let mut chosen = container(&json!({ "env": ["A=1", "WEFT_NETWORK=blue"] }));
        chosen.override_image_variables();
        let mut theirs = CreateRequest::parse(br#"{ "Env": ["WEAVE_CIDR=10.2.1.9/24"] }"#).unwrap();
        theirs.override_image_variables();
        let both = json!(["WEAVE_CIDR=10.2.1.9/24", "WEFT_CIDR=10.2.1.9/24", "WEFT_NETWORK="]);
        assert_eq!(theirs.0["Env"], both);
        let env = json!(["A=1", "WEFT_NETWORK=blue", "WEFT_CIDR="]);
        assert_eq!(Value::Object(chosen.0), json!({ "env": env }));
    }

    #[test]
    fn a_request_without_host_config_is_handled() {
        let beside = container(&json!({ "Image": "bb:1", "Runtime": "runc" }));
        assert_eq!(beside.should_attach(), Attach::No);
        let mut bare = container(&json!({ "Image": "bb:1", "HostConfig": null }));
        assert_eq!(bare.should_attach(), Attach::Yes);
        bare.set_runtime();
        assert_eq!(Value::Object(bare.0), json!({ "Image": "bb:1", "HostConfig": { "Runtime": "weft" } }));
        assert!(CreateRequest::parse(b"[1]").is_none());
        assert!(CreateRequest::parse(b"{").is_none());
    }

    #[test]
    fn keys_are_found_in_any_case_as_dockerd_finds_them() {
        let mut lower = container(&json!({ "env": ["WEFT_CIDR=none"], "hostconfig": { "networkmode": "host" } }));
        assert_eq!(lower.should_attach(), Attach::No);
        assert_eq!(lower.host_config_str("NetworkMode"), "host");
        lower.set_runtime();
        let expected = json!({ "networkmode": "host", "Runtime": "weft" });
        assert_eq!(lower.0["hostconfig"], expected);
        assert_eq!(lower.0.len(), 2);
    }

    #[test]
    fn dns_settings_and_runtime_chosen_by_the_user_are_kept() {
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
            assert_eq!(with("NetworkMode", json!(mode)).should_attach(), Attach::No, "{mode}");
        }
        for mode in ["", "default", "bridge", "none"] {
            assert_eq!(with("NetworkMode", json!(mode)).should_attach(), Attach::Yes, "{mode}");
        }
        let own = with("NetworkMode", json!("shop"));
        assert_eq!(own.should_attach(), Attach::UnlessOnPlugin("shop"));
        assert_eq!(with("Runtime", json!("nvidia")).should_attach(), Attach::No);
        let mut refused = body();
        refused["Env"] = json!(["A=1", "WEFT_CIDR=none"]);
        assert_eq!(container(&refused).should_attach(), Attach::No);
    }

    #[test]
    fn a_daemon_without_the_runtime_gets_a_label_instead() {
        let mut marked = container(&body());
        marked.set_runtime();
        marked.mark();
        let mut expected = body();
        expected["Labels"] = json!({ ATTACH_LABEL: "start" });
        assert_eq!(Value::Object(marked.0), expected);
        assert!(is_unknown_runtime(br#"{"message":"Unknown runtime specified weft"}"#));
        assert!(is_unknown_runtime(br#"{"message":"unknown or invalid runtime name: weft"}"#));
        assert!(!is_unknown_runtime(br#"{"message":"invalid reference format"}"#));
    }
}
