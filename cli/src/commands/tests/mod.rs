//! What commands ask of a fake router, and what they print.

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

use super::*;
use crate::exit;
use crate::testing::{assert_snapshot, busy, fresh};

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
    let (output, results, remarks) = Output::captured(weft.global.json);
    let client = Client::new(socket);
    let mut caller = Caller { client, output };
    let done = weft.command.dispatch(&mut caller).await;
    let code = caller.finish(done);
    Ended { code, results: results.text(), remarks: remarks.text() }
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
async fn without_a_router_every_call_says_so_and_stop_is_content() {
    let dir = TempDir::new().unwrap();
    let socket = dir.path().join("weft.sock");
    for args in ["status", "connect host2", "prime", "expose", "dns-lookup c1", "attach pid:1"] {
        let ended = weft(&socket, args).await;
        assert_eq!(ended.code, exit::ERROR, "{args}");
        assert!(ended.remarks.contains("weft: error: "), "{args}: {}", ended.remarks);
        assert_eq!(ended.results, "", "{args}");
    }
    let ended = weft(&socket, "stop").await;
    assert_eq!((ended.code, ended.remarks.as_str()), (exit::OK, "weft: the router is not running\n"));
    let ended = weft(&socket, "version").await;
    assert_eq!(ended.results, concat!("weft ", env!("CARGO_PKG_VERSION"), "\n"));
}

#[tokio::test(start_paused = true)]
async fn a_shell_that_evaluates_env_fails_where_no_proxy_is() {
    let dir = TempDir::new().unwrap();
    let ended = weft(&dir.path().join("weft.sock"), "env").await;
    assert!(ended.remarks.contains("weft launch"), "{}", ended.remarks);
    assert_eq!((ended.code, ended.results.as_str()), (exit::ERROR, "false\n"));
}

#[tokio::test]
async fn text_and_json_are_two_forms_of_one_answer() {
    let (_dir, socket) = serve(busy_router());
    let ended = weft(&socket, "status").await;
    assert_snapshot("status-busy.txt", &ended.results);
    let ended = weft(&socket, "--json status").await;
    assert_snapshot("status-busy.json", &ended.results);
    assert_eq!(weft(&socket, "report").await.results, ended.results);
    let ended = weft(&socket, "status connections --json").await;
    let connections: Value = serde_json::from_str(&ended.results).unwrap();
    assert_eq!(connections[3]["info"], "wrong password");
}

#[tokio::test]
async fn a_report_can_be_cut_to_what_is_needed() {
    let (_dir, socket) = serve(busy_router());
    let ended = weft(&socket, "report -f {{router.peers.1.nickname}}:{{.Router.Port}}").await;
    assert_eq!(ended.results, "host2:6783\n");
    let ended = weft(&socket, "report -f {{router.nik}}").await;
    assert_eq!(ended.code, exit::ERROR);
    assert!(ended.remarks.contains("nickname"), "{}", ended.remarks);
}

#[tokio::test]
async fn what_is_not_there_ends_with_four() {
    let router = Router::new()
        .route(routes::STATUS, get(async || Json(fresh())))
        .route(routes::NAME_LOOKUP, get(async || not_found("no such name", "see `weft dns list`")));
    let (_dir, socket) = serve(router);
    let ended = weft(&socket, "dns-lookup c9").await;
    assert_eq!(ended.code, exit::NOT_FOUND);
    assert_eq!(ended.remarks, "weft: error: no such name\n      see `weft dns list`\n");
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
            return Err(not_found("no peer is called host9", "see `weft host list`"));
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
        let ended = weft(&socket, args).await;
        assert_eq!((ended.code, ended.results.as_str()), (exit::OK, ""), "{args}");
    }
}

#[tokio::test]
async fn exactly_one_container_is_meant() {
    let (_dir, socket) = serve(busy_router());
    let ended = weft(&socket, "attach c1 c2").await;
    assert!(ended.remarks.contains("c1 and c2: name one"), "{}", ended.remarks);
    let ended = weft(&socket, "attach net:default").await;
    assert!(ended.remarks.contains("no container is named"), "{}", ended.remarks);
    let ended = weft(&socket, "dns-add 10.32.0.1 pid:1 pid:2").await;
    assert!(ended.remarks.contains("pid:1 and pid:2"), "{}", ended.remarks);
}

#[tokio::test]
async fn passwords_are_fresh_and_of_the_promised_length() {
    let nowhere = Path::new("/nonexistent");
    let one = weft(nowhere, "password").await.results;
    let other = weft(nowhere, "password").await.results;
    assert_ne!(one, other);
    assert_eq!(one.trim_end().len(), 26);
}
