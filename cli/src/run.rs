//! Runs commands: calls the router, and prints its responses.

use std::process::ExitCode;

use anyhow::{Context, bail};
use serde::Serialize;
use serde_json::json;
use weft_api::types::Connect;
use weft_api::{CallError, Cidr, Client};
use weft_engines::expose::hide;
use weft_engines::list::{Listed, list};
use weft_engines::names;
use weft_linux::attach::inspect;
use weft_linux::netns::NetNs;

use crate::args::peers::ConnectArgs;
use crate::args::{ClientCommand, GlobalArgs, ReportArgs, StatusPart};
use crate::caller::{Caller, Done, Missing, call, exit_code};
use crate::capture::capture;
use crate::dns_options::DnsOptions;
use crate::docker;
use crate::greeting::{is_named, outcomes};
use crate::operands::name_args;
use crate::output::{joined, lines};
use crate::reset::reset;
use crate::stopping::wait_until_stopped;
use crate::template::fill;
use crate::topology::{self, TopologyFormat};
use crate::{Output, exit, settings, status, watch, weave, weave_name, with_causes};

/// Runs a command, prints its result or error, and returns the exit code.
pub fn run(command: ClientCommand, global: &GlobalArgs) -> ExitCode {
    let mut caller = Caller {
        client: Client::new(&global.socket),
        output: Output::new(global.json),
    };
    let code = match weft_linux::executor::new() {
        Ok(runtime) => runtime.block_on(caller.run(command)),
        Err(error) => caller.failed(&anyhow::Error::from(error).context("cannot start")),
    };
    ExitCode::from(code)
}

impl Caller {
    async fn run(&mut self, command: ClientCommand) -> u8 {
        match self.dispatch(command).await {
            Ok(()) => exit::OK,
            Err(error) => self.failed(&error),
        }
    }

    fn failed(&mut self, error: &anyhow::Error) -> u8 {
        let hint = call(error).and_then(CallError::hint);
        self.output.error(&with_causes(error), hint);
        exit_code(error)
    }

    async fn dispatch(&mut self, command: ClientCommand) -> Done {
        let client = &self.client;
        match command {
            ClientCommand::Stop => self.stop().await,
            ClientCommand::Reset(args) => {
                let notes = reset(client, &args).await?;
                self.explain(&notes);
                Ok(())
            }
            ClientCommand::Version => self.version().await,
            ClientCommand::Connect(args) => self.connect(args).await,
            ClientCommand::Forget { peers } => self.forget(peers).await,
            ClientCommand::Prime => Ok(client.prime().await?),
            ClientCommand::Watch(args) => {
                let output = &mut self.output;
                watch::watch(client, &args, |seen| output.line(seen).is_ok()).await
            }
            ClientCommand::Capture(args) => {
                let (frames, lost) = capture(client, &args).await?;
                let mut note = format!("{frames} frames");
                if lost > 0 {
                    note += &format!("; {lost} came faster than they could be written");
                }
                self.output.note(&note);
                Ok(())
            }
            ClientCommand::Settings => {
                let found = client.settings().await?;
                self.show(&found, |found| settings::text(&found.settings))
            }
            ClientCommand::Set { name, values } => {
                let (name, value) = (name.replace('_', "-"), values.join(","));
                let request = weft_api::types::ChangeSetting { value };
                Ok(client.change_setting(&name, &request).await?)
            }
            ClientCommand::LogLevel { level } => Ok(client.set_log_level(level.into()).await?),
            ClientCommand::Rmpeer { peers } => self.rmpeer(&peers).await,
            ClientCommand::Revoke(args) => self.revoke(args).await,
            ClientCommand::Rmrange { ranges } => {
                for range in ranges {
                    client.remove_pool(range).await?;
                }
                Ok(())
            }
            ClientCommand::Attach(args) => self.attach(args).await,
            ClientCommand::Detach { operands } => self.detach(operands).await,
            ClientCommand::Expose(args) => self.expose(args).await,
            ClientCommand::Hide { addresses } => {
                let taken = hide(client, &addresses).await?;
                if taken.is_empty() {
                    self.output.note(NOTHING_HIDDEN);
                }
                self.addresses(taken)
            }
            ClientCommand::Ps { targets } => self.ps(list(client, &targets).await?),
            ClientCommand::DnsAdd(args) => {
                names::add(client, &name_args(args)?).await?;
                Ok(())
            }
            ClientCommand::DnsRemove(args) => {
                if names::remove(client, &name_args(args)?).await? == 0 {
                    self.output
                        .note("there is no such name: nothing was removed");
                }
                Ok(())
            }
            ClientCommand::DnsLookup { name } => self.dns_lookup(&name).await,
            ClientCommand::DnsArgs(_) => {
                self.show(&DnsOptions::of(client.network().await?), DnsOptions::flags)
            }
            ClientCommand::Config => self.config().await,
            ClientCommand::DockerBridgeIp => self.docker_bridge_ip().await,
            ClientCommand::Env { restore } => self.env(restore).await,
            ClientCommand::AttachBridge { bridge, undo } => self.attach_bridge(&bridge, undo).await,
            ClientCommand::BridgeType => self.show(&"bridge", |kind| format!("{kind}\n")),
            ClientCommand::Migrate(step) => self.migrate(step).await,
            ClientCommand::Setup(args) => self.setup(args).await,
            ClientCommand::SetupCni(args) => self.setup_cni(&args),
            ClientCommand::Status(args) if args.check => self.status_check().await,
            ClientCommand::Status(args) => self.status(args.part).await,
            ClientCommand::Ping { target } => self.ping(&target).await,
            ClientCommand::Trace(args) => self.trace(&args).await,
            ClientCommand::Check(args) => self.check(&args).await,
            ClientCommand::Part(part) => self.status(Some(part.into())).await,
            ClientCommand::Report(ReportArgs {
                bundle: Some(file), ..
            }) => self.bundle(&file).await,
            ClientCommand::Report(args) => self.report(args.format).await,
            ClientCommand::Topology { format } => {
                let router = self.client.status().await?.router;
                let picture = match format {
                    TopologyFormat::Dot => topology::dot(&router),
                    TopologyFormat::Svg => topology::svg(&router),
                };
                Ok(self.output.text(&picture)?)
            }
            ClientCommand::Policy(what) => self.policy(what).await,
            ClientCommand::Gateway(what) => self.gateway(what).await,
            ClientCommand::Service(what) => self.service(what).await,
            ClientCommand::Password { what: None } => self.password(),
            ClientCommand::Password { what: Some(what) } => self.passwords(what).await,
        }
    }

    /// Makes the router dial peers, and reports whether they answer.
    async fn connect(&mut self, args: ConnectArgs) -> Done {
        let (targets, replace) = (args.peers.clone(), args.replace);
        self.client.connect(&Connect { targets, replace }).await?;
        let outcomes = outcomes(&self.client, &args.peers).await?;
        self.explain(&outcomes);
        Ok(())
    }

    async fn forget(&mut self, peers: Vec<String>) -> Done {
        let known = self.client.status().await?.router.target_status;
        for peer in &peers {
            let named = std::slice::from_ref(peer);
            if !known.iter().any(|target| is_named(target, named)) {
                let note = format!(
                    "{peer} was not among the peers to connect to: `weft status targets` lists them"
                );
                self.output.note(&note);
            }
        }
        Ok(self.client.forget(peers).await?)
    }

    /// Stops the router and waits until it no longer answers. As in Weave Net, a router that is not running gets a
    /// note, not an error.
    async fn stop(&mut self) -> Done {
        match self.client.stop().await {
            Err(CallError::NotRunning { .. }) => {
                self.output.note("the router is not running");
                Ok(())
            }
            Err(error) => Err(error.into()),
            Ok(()) => wait_until_stopped(&self.client).await,
        }
    }

    async fn version(&mut self) -> Done {
        #[derive(Serialize)]
        struct Version {
            weft: &'static str,
            router: Option<String>,
        }
        let router = self.client.status().await.ok().map(|report| report.version);
        let (weft, weave) = (env!("CARGO_PKG_VERSION"), weave_name::VERSION);
        let text = match &router {
            _ if weave_name::is_called() => {
                format!("weave script {weave}\nweave {weave} (weft {weft})\n")
            }
            Some(router) if router != weft => format!("weft {weft}\nrouter {router}\n"),
            Some(_) | None => format!("weft {weft}\n"),
        };
        self.show(&Version { weft, router }, |_| text)
    }

    /// Tries every peer, even if an earlier one fails.
    async fn rmpeer(&mut self, peers: &[String]) -> Done {
        #[derive(Serialize)]
        struct TakenOver<'a> {
            peer: &'a str,
            addresses: u64,
        }
        let mut taken = Vec::new();
        for peer in peers {
            match self.client.take_over(peer).await {
                Ok(answer) => taken.push(TakenOver {
                    peer,
                    addresses: answer.addresses,
                }),
                Err(error) if weave_name::is_called() && error.is_not_found() => {
                    taken.push(TakenOver { peer, addresses: 0 });
                }
                Err(error) if peers.len() == 1 => return Err(error.into()),
                Err(error) => self.output.error(&error.to_string(), error.hint()),
            }
        }
        let line = |taken: &TakenOver<'_>| {
            let count = status::count(taken.addresses);
            format!("{count} IPs taken over from {}", taken.peer)
        };
        self.show(&taken, |taken| lines(taken.iter().map(line)))?;
        let (failed, asked) = (peers.len() - taken.len(), peers.len());
        if failed > 0 {
            bail!("{failed} of {asked} peers could not be taken over");
        }
        Ok(())
    }

    async fn env(&mut self, restore: bool) -> Done {
        let env = match docker::env(self.client.socket(), restore).await {
            Ok(env) => env,
            Err(error) => {
                // Make `eval $(weft env)` fail too; otherwise containers would run without their network.
                if !restore {
                    self.output.text("false\n")?;
                }
                return Err(error);
            }
        };
        self.explain(&env.notes);
        self.show(&env.variables, |_| env.shell.clone())
    }

    /// Addresses on one line, without their prefix lengths, as scripts expect them.
    pub(crate) fn addresses(&mut self, addresses: Vec<Cidr>) -> Done {
        let line = joined(addresses.iter().map(|cidr| cidr.addr()), " ");
        let line = (!line.is_empty()).then_some(line);
        self.show(&json!({ "addresses": addresses }), |_| lines(line))
    }

    fn ps(&mut self, listed: Vec<Listed>) -> Done {
        #[derive(Serialize)]
        struct Shown {
            container: String,
            mac: String,
            addresses: Vec<Cidr>,
        }
        let shown = |listed: Listed| Shown {
            container: weave_name::container(&listed.container),
            mac: listed.mac.to_string(),
            addresses: listed.addresses,
        };
        let shown: Vec<Shown> = listed.into_iter().map(shown).collect();
        let line = |one: &Shown| {
            let addresses = one.addresses.iter().map(|cidr| format!(" {cidr}"));
            format!("{} {}{}", one.container, one.mac, joined(addresses, ""))
        };
        self.show(&shown, |shown| lines(shown.iter().map(line)))
    }

    async fn dns_lookup(&mut self, name: &str) -> Done {
        let addresses = match self.client.lookup(name).await {
            // In Weave Net an unknown name is not an error.
            Err(CallError::Refused { .. }) if weave_name::is_called() => Vec::new(),
            found => found?,
        };
        self.show(&json!({ "addresses": addresses }), |_| lines(&addresses))
    }

    /// As Weave Net's: what a `docker` command needs, without a line break.
    async fn config(&mut self) -> Done {
        let env = docker::env(self.client.socket(), false).await?;
        let host = env.variables.get("DOCKER_HOST").cloned().flatten();
        self.show(&env.variables, |_| {
            host.map(|host| format!("-H={host}")).unwrap_or_default()
        })
    }

    async fn docker_bridge_ip(&mut self) -> Done {
        let bridges = inspect(&NetNs::current()?, DOCKER_BRIDGE).await;
        let bridges = bridges.unwrap_or_default().into_iter();
        let bridges = bridges.filter(|view| view.name == DOCKER_BRIDGE);
        let mut addresses = bridges.flat_map(|view| view.addresses);
        let (ip, _) = addresses
            .find(|(addr, _)| addr.is_ipv4())
            .context("there is no bridge docker0 with an IPv4 address on this host")?;
        self.show(&ip, |ip| format!("{ip}\n"))
    }

    async fn status(&mut self, part: Option<StatusPart>) -> Done {
        let report = self.client.status().await?;
        let (router, output) = (&report.router, &mut self.output);
        let shown = match part {
            None if weave_name::is_called() => {
                output.show(&report, |report, _| weave::status::overview(report))
            }
            None => output.show(&report, status::overview),
            Some(StatusPart::Targets) => output.show(&router.targets, |t, _| status::targets(t)),
            Some(StatusPart::Connections) => output.show(&*router.connections, status::connections),
            Some(StatusPart::Peers) => output.show(&*router.peers, status::peers),
            Some(StatusPart::Macs) => output.show(&router.macs, |macs, _| status::macs(macs)),
            Some(StatusPart::Dns) => {
                let dns = report.dns.as_ref().ok_or_else(|| off("DNS", "--no-dns"))?;
                output.show(dns, |dns, _| status::names(dns))
            }
            Some(StatusPart::Ipam) => {
                let first = report.all_pools().next();
                let ipam =
                    first.ok_or_else(|| off("address allocation", "--ipalloc-range \"\""))?;
                output.show(ipam, |_, paint| status::pools(&report, paint))
            }
            Some(StatusPart::Networks) => {
                output.show(&report.networks, |networks, _| status::networks(networks))
            }
        };
        Ok(shown?)
    }

    async fn report(&mut self, format: Option<String>) -> Done {
        let report = self.client.status().await?;
        let theirs = weave_name::is_called().then(|| weave::report::report(&report));
        let Some(template) = format else {
            let done = match theirs {
                Some(theirs) => self.output.json(&theirs),
                None => self.output.json(&report),
            };
            return Ok(done?);
        };
        let report = theirs.map_or_else(|| serde_json::to_value(&report), Ok);
        let report = report.context("the report cannot be turned into JSON")?;
        let mut text = fill(&template, &report)?;
        if !text.ends_with('\n') {
            text.push('\n');
        }
        Ok(self.output.text(&text)?)
    }
}

/// The error for a feature that a flag has disabled.
fn off(what: &str, flag: &str) -> Missing {
    Missing(format!("{what} is switched off on this router ({flag})"))
}

/// The bridge that Docker puts containers on.
const DOCKER_BRIDGE: &str = "docker0";
const NOTHING_HIDDEN: &str = "the host has no such address: nothing was taken back; `weft ps weft:expose` lists those it has";
#[cfg(test)]
mod tests {
    use std::path::Path;

    use axum::Router;
    use axum::extract::Json;
    use axum::http::StatusCode;
    use axum::routing::{any, get, post};
    use clap::Parser;
    use serde_json::{Value, json};
    use std::path::PathBuf;

    use tempfile::TempDir;
    use tokio::net::UnixListener;
    use weft_api::routes;

    use super::*;
    use crate::passwords::spelled;
    use crate::testing::{assert_kept, busy, fresh};

    #[derive(Debug, Parser)]
    struct Weft {
        #[command(flatten)]
        global: GlobalArgs,
        #[command(subcommand)]
        command: ClientCommand,
    }

    /// What a command printed and ended with.
    struct Ended {
        code: u8,
        results: String,
        remarks: String,
    }

    async fn weft(socket: &Path, args: &str) -> Ended {
        let args = ["weft"].into_iter().chain(args.split_whitespace());
        let weft = Weft::try_parse_from(args).unwrap();
        let (output, results, remarks) = Output::kept(weft.global.json);
        let client = Client::new(socket);
        let code = Caller { client, output }.run(weft.command).await;
        Ended {
            code,
            results: results.text(),
            remarks: remarks.text(),
        }
    }

    fn serve(router: Router) -> (TempDir, PathBuf) {
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move { axum::serve(listener, router).await });
        (dir, socket)
    }

    fn not_found(error: &str, hint: &str) -> (StatusCode, Json<Value>) {
        let refusal = json!({ "error": error, "hint": hint });
        (StatusCode::NOT_FOUND, Json(refusal))
    }

    fn busy_router() -> Router {
        let unknown = not_found("no peer is called host9", "see `weft status peers`");
        Router::new()
            .route(routes::STATUS, get(async || Json(busy())))
            .route(routes::NETWORK, get(async || Json(busy().network)))
            .route(routes::PEER, any(async || unknown))
            .route(
                routes::NAME_LOOKUP,
                get(async || Json(json!({ "addresses": ["10.32.0.1", "10.32.0.2"] }))),
            )
    }

    #[tokio::test]
    async fn without_a_router_every_call_says_so_and_stop_is_content() {
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        for args in [
            "status",
            "connect host2",
            "prime",
            "expose",
            "dns-lookup c1",
            "attach pid:1",
        ] {
            let ended = weft(&socket, args).await;
            assert_eq!(ended.code, exit::ERROR, "{args}");
            assert!(
                ended.remarks.contains("weft: error: "),
                "{args}: {}",
                ended.remarks
            );
            assert_eq!(ended.results, "", "{args}");
        }
        let ended = weft(&socket, "stop").await;
        assert_eq!(
            (ended.code, ended.remarks.as_str()),
            (exit::OK, "weft: the router is not running\n")
        );
        let ended = weft(&socket, "version").await;
        assert_eq!(
            ended.results,
            concat!("weft ", env!("CARGO_PKG_VERSION"), "\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_shell_that_evaluates_env_fails_where_no_proxy_is() {
        let dir = TempDir::new().unwrap();
        let ended = weft(&dir.path().join("weft.sock"), "env").await;
        assert!(ended.remarks.contains("weft launch"), "{}", ended.remarks);
        assert_eq!(
            (ended.code, ended.results.as_str()),
            (exit::ERROR, "false\n")
        );
    }

    #[tokio::test]
    async fn text_and_json_are_two_forms_of_one_answer() {
        let (_dir, socket) = serve(busy_router());
        let ended = weft(&socket, "status").await;
        assert_kept("status-busy.txt", &ended.results);
        let ended = weft(&socket, "--json status").await;
        assert_kept("status-busy.json", &ended.results);
        assert_eq!(weft(&socket, "report").await.results, ended.results);
        let ended = weft(&socket, "status connections --json").await;
        let connections: Value = serde_json::from_str(&ended.results).unwrap();
        assert_eq!(connections[3]["info"], "wrong password");
    }

    #[tokio::test]
    async fn a_report_can_be_cut_to_what_is_needed() {
        let (_dir, socket) = serve(busy_router());
        let ended = weft(
            &socket,
            "report -f {{router.peers.1.nickname}}:{{.Router.Port}}",
        )
        .await;
        assert_eq!(ended.results, "host2:6783\n");
        let ended = weft(&socket, "report -f {{router.nik}}").await;
        assert_eq!(ended.code, exit::ERROR);
        assert!(ended.remarks.contains("nickname"), "{}", ended.remarks);
    }

    #[tokio::test]
    async fn what_is_not_there_ends_with_four() {
        let router = Router::new()
            .route(routes::STATUS, get(async || Json(fresh())))
            .route(
                routes::NAME_LOOKUP,
                get(async || not_found("no such name", "see `weft status dns`")),
            );
        let (_dir, socket) = serve(router);
        let ended = weft(&socket, "dns-lookup c9").await;
        assert_eq!(ended.code, exit::NOT_FOUND);
        assert_eq!(
            ended.remarks,
            "weft: error: no such name\n      see `weft status dns`\n"
        );
        let ended = weft(&socket, "status ipam").await;
        assert_eq!(ended.code, exit::NOT_FOUND);
        let expected = "weft: error: address allocation is switched off on this router (--ipalloc-range \"\")\n";
        assert_eq!(ended.remarks, expected);
        assert_eq!(weft(&socket, "status dns").await.code, exit::NOT_FOUND);
    }

    #[tokio::test]
    async fn names_are_printed_as_scripts_expect_them() {
        let (_dir, socket) = serve(busy_router());
        let ended = weft(&socket, "dns-lookup c1").await;
        assert_eq!(ended.results, "10.32.0.1\n10.32.0.2\n");
        let ended = weft(&socket, "dns-args").await;
        // The host's domains follow.
        let ours = "--dns=169.254.67.83 --dns-search=weft.local.";
        assert!(ended.results.starts_with(ours), "{}", ended.results);
        let ended = weft(&socket, "dns-args --json").await;
        let options: Value = serde_json::from_str(&ended.results).unwrap();
        assert_eq!(options["dns"], "169.254.67.83");
        assert_eq!(options["search"], "weft.local.");
    }

    #[tokio::test]
    async fn all_peers_are_tried_before_rmpeer_fails() {
        let taken = async |axum::extract::Path(peer): axum::extract::Path<String>| {
            if peer == "host9" {
                return Err(not_found(
                    "no peer is called host9",
                    "see `weft status peers`",
                ));
            }
            Ok(Json(json!({ "addresses": 262_144 })))
        };
        let (_dir, socket) = serve(Router::new().route(routes::PEER, any(taken)));
        let ended = weft(&socket, "rmpeer host9 host5").await;
        assert_eq!(ended.code, exit::ERROR);
        assert_eq!(ended.results, "262144 IPs taken over from host5\n");
        assert!(ended.remarks.contains("1 of 2 peers"), "{}", ended.remarks);
        let ended = weft(&socket, "rmpeer host5 --json").await;
        let taken: Value = serde_json::from_str(&ended.results).unwrap();
        assert_eq!(taken, json!([{ "peer": "host5", "addresses": 262_144 }]));
        assert_eq!(ended.code, exit::OK);
        let ended = weft(&socket, "rmpeer host9").await;
        assert_eq!((ended.code, ended.results.as_str()), (exit::NOT_FOUND, ""));
    }

    #[tokio::test]
    async fn what_is_asked_of_the_router_is_what_was_typed() {
        let connect = async |Json(body): Json<Value>| {
            assert_eq!(
                body,
                json!({ "targets": ["host2", "host3:6800"], "replace": true })
            );
            StatusCode::NO_CONTENT
        };
        let forget = async |Json(body): Json<Value>| {
            assert_eq!(body, json!({ "targets": ["host2"] }));
            StatusCode::NO_CONTENT
        };
        let router = Router::new()
            .route(routes::STATUS, get(async || Json(busy())))
            .route(routes::CONNECT, post(connect))
            .route(routes::FORGET, post(forget));
        let (_dir, socket) = serve(router);
        for args in ["connect --replace host2 host3:6800", "forget host2"] {
            let ended = weft(&socket, args).await;
            assert_eq!(
                (ended.code, ended.results.as_str()),
                (exit::OK, ""),
                "{args}"
            );
        }
    }

    #[tokio::test]
    async fn exactly_one_container_is_meant() {
        let (_dir, socket) = serve(busy_router());
        let ended = weft(&socket, "attach c1 c2").await;
        assert!(
            ended.remarks.contains("c1 and c2: name one"),
            "{}",
            ended.remarks
        );
        let ended = weft(&socket, "attach net:default").await;
        assert!(
            ended.remarks.contains("no container is named"),
            "{}",
            ended.remarks
        );
        let ended = weft(&socket, "dns-add 10.32.0.1 pid:1 pid:2").await;
        assert!(
            ended.remarks.contains("pid:1 and pid:2"),
            "{}",
            ended.remarks
        );
    }

    #[tokio::test]
    async fn passwords_are_fresh_and_of_the_promised_length() {
        let nowhere = Path::new("/nonexistent");
        let one = weft(nowhere, "password").await.results;
        let other = weft(nowhere, "password").await.results;
        assert_ne!(one, other);
        assert_eq!(one.trim_end().len(), 26);
        assert_eq!(spelled(0), "0".repeat(26));
        assert_eq!(spelled(u128::MAX), format!("7{}", "z".repeat(25)));
    }
}
