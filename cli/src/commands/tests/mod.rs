//! Runs commands against a fake router, and checks their requests and output.

mod parsing;

use std::path::Path;

use axum::Router;
use axum::extract::Json;
use axum::http::StatusCode;
use axum::routing::{any, get, post};
use clap::Parser;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::UnixListener;
use weft_api::routes;
use weft_status::testing::{assert_snapshot, busy, fresh};
use weft_terminal::exit;

use super::*;

#[derive(Debug, Parser)]
struct Weft {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: ClientCommand,
}

/// The exit code and output of a command.
struct CommandOutput {
    code: u8,
    stdout: String,
    stderr: String,
}

async fn weft(socket: &Path, args: &str) -> CommandOutput {
    let args = ["weft"].into_iter().chain(args.split_whitespace());
    let weft = Weft::try_parse_from(args).unwrap();
    let (output, stdout, stderr) = Output::captured(weft.global.json);
    let client = Client::new(socket);
    let mut caller = Caller { client, output };
    let done = weft.command.dispatch(&mut caller).await;
    let code = caller.finish(done);
    CommandOutput { code, stdout: stdout.text(), stderr: stderr.text() }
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
    let unknown = not_found("no peer is called host9", "see `weft host list`");
    Router::new()
        .route(routes::STATUS, get(async || Json(busy())))
        .route(routes::NETWORK, get(async || Json(busy().network)))
        .route(routes::PEER, any(async || unknown))
        .route(routes::NAME_LOOKUP, get(async || Json(json!({ "addresses": ["10.32.0.1", "10.32.0.2"] }))))
}

#[tokio::test]
async fn without_a_router_commands_fail_but_stop_and_version_succeed() {
    let dir = TempDir::new().unwrap();
    let socket = dir.path().join("weft.sock");
    for args in ["status", "connect host2", "prime", "expose", "dns-lookup c1", "attach pid:1"] {
        let outcome = weft(&socket, args).await;
        assert_eq!(outcome.code, exit::ERROR, "{args}");
        assert!(outcome.stderr.contains("weft: error: "), "{args}: {}", outcome.stderr);
        assert_eq!(outcome.stdout, "", "{args}");
    }
    let outcome = weft(&socket, "stop").await;
    assert_eq!((outcome.code, outcome.stderr.as_str()), (exit::OK, "weft: the router is not running\n"));
    let outcome = weft(&socket, "version").await;
    assert_eq!(outcome.stdout, concat!("weft ", env!("CARGO_PKG_VERSION"), "\n"));
}

#[tokio::test(start_paused = true)]
async fn env_without_a_proxy_prints_false_so_that_eval_fails() {
    let dir = TempDir::new().unwrap();
    let outcome = weft(&dir.path().join("weft.sock"), "env").await;
    assert!(outcome.stderr.contains("weft launch"), "{}", outcome.stderr);
    assert_eq!((outcome.code, outcome.stdout.as_str()), (exit::ERROR, "false\n"));
}

#[tokio::test]
async fn status_as_text_and_as_json_matches_the_snapshots() {
    let (_dir, socket) = serve(busy_router());
    let outcome = weft(&socket, "status").await;
    assert_snapshot("status-busy.txt", &outcome.stdout);
    let outcome = weft(&socket, "--json status").await;
    assert_snapshot("status-busy.json", &outcome.stdout);
    assert_eq!(weft(&socket, "report").await.stdout, outcome.stdout);
    let outcome = weft(&socket, "status connections --json").await;
    let connections: Value = serde_json::from_str(&outcome.stdout).unwrap();
    assert_eq!(connections[3]["info"], "wrong password");
}

#[tokio::test]
async fn report_template_selects_fields_and_rejects_unknown_ones() {
    let (_dir, socket) = serve(busy_router());
    let outcome = weft(&socket, "report -f {{router.peers.1.nickname}}:{{.Router.Port}}").await;
    assert_eq!(outcome.stdout, "host2:6783\n");
    let outcome = weft(&socket, "report -f {{router.nik}}").await;
    assert_eq!(outcome.code, exit::ERROR);
    assert!(outcome.stderr.contains("nickname"), "{}", outcome.stderr);
}

#[tokio::test]
async fn missing_name_or_feature_exits_with_code_4() {
    let router = Router::new()
        .route(routes::STATUS, get(async || Json(fresh())))
        .route(routes::NAME_LOOKUP, get(async || not_found("no such name", "see `weft dns list`")));
    let (_dir, socket) = serve(router);
    let outcome = weft(&socket, "dns-lookup c9").await;
    assert_eq!(outcome.code, exit::NOT_FOUND);
    assert_eq!(outcome.stderr, "weft: error: no such name\n      see `weft dns list`\n");
    let outcome = weft(&socket, "status ipam").await;
    assert_eq!(outcome.code, exit::NOT_FOUND);
    let expected = "weft: error: address allocation is switched off on this router (--ipalloc-range \"\")\n";
    assert_eq!(outcome.stderr, expected);
    assert_eq!(weft(&socket, "status dns").await.code, exit::NOT_FOUND);
}

#[tokio::test]
async fn names_are_printed_as_scripts_expect_them() {
    let (_dir, socket) = serve(busy_router());
    let outcome = weft(&socket, "dns-lookup c1").await;
    assert_eq!(outcome.stdout, "10.32.0.1\n10.32.0.2\n");
    let outcome = weft(&socket, "dns-args").await;
    // The host's domains follow.
    let ours = "--dns=169.254.67.83 --dns-search=weft.local.";
    assert!(outcome.stdout.starts_with(ours), "{}", outcome.stdout);
    let outcome = weft(&socket, "dns-args --json").await;
    let options: Value = serde_json::from_str(&outcome.stdout).unwrap();
    assert_eq!(options["dns"], "169.254.67.83");
    assert_eq!(options["search"], "weft.local.");
}

#[tokio::test]
async fn all_peers_are_tried_before_rmpeer_fails() {
    let taken = async |axum::extract::Path(peer): axum::extract::Path<String>| {
        if peer == "host9" {
            return Err(not_found("no peer is called host9", "see `weft host list`"));
        }
        Ok(Json(json!({ "addresses": 262_144 })))
    };
    let router = Router::new().route(routes::PEER, any(taken)).route(routes::ROSTER, get(async || Json(json!({}))));
    let (_dir, socket) = serve(router);
    let outcome = weft(&socket, "rmpeer host9 host5").await;
    assert_eq!(outcome.code, exit::ERROR);
    assert_eq!(outcome.stdout, "262144 IPs taken over from host5\n");
    assert!(outcome.stderr.contains("1 of 2 peers"), "{}", outcome.stderr);
    let outcome = weft(&socket, "rmpeer host5 --json").await;
    let taken: Value = serde_json::from_str(&outcome.stdout).unwrap();
    assert_eq!(taken, json!([{ "peer": "host5", "addresses": 262_144 }]));
    assert_eq!(outcome.code, exit::OK);
    let outcome = weft(&socket, "rmpeer host9").await;
    assert_eq!((outcome.code, outcome.stdout.as_str()), (exit::NOT_FOUND, ""));
}

#[tokio::test]
async fn connect_and_forget_send_their_arguments_unchanged() {
    let connect = async |Json(body): Json<Value>| {
        assert_eq!(body, json!({ "targets": ["host2", "host3:6800"], "replace": true }));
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
        let outcome = weft(&socket, args).await;
        assert_eq!((outcome.code, outcome.stdout.as_str()), (exit::OK, ""), "{args}");
    }
}

#[tokio::test]
async fn commands_require_exactly_one_container() {
    let (_dir, socket) = serve(busy_router());
    let outcome = weft(&socket, "attach c1 c2").await;
    assert!(outcome.stderr.contains("c1 and c2: name one"), "{}", outcome.stderr);
    let outcome = weft(&socket, "attach net:default").await;
    assert!(outcome.stderr.contains("no container is named"), "{}", outcome.stderr);
    let outcome = weft(&socket, "dns-add 10.32.0.1 pid:1 pid:2").await;
    assert!(outcome.stderr.contains("pid:1 and pid:2"), "{}", outcome.stderr);
}

#[tokio::test]
async fn generated_passwords_differ_and_have_26_characters() {
    let nowhere = Path::new("/nonexistent");
    let one = weft(nowhere, "password").await.stdout;
    let other = weft(nowhere, "password").await.stdout;
    assert_ne!(one, other);
    assert_eq!(one.trim_end().len(), 26);
}
