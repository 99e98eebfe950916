//! Tests of the Docker client against a fake daemon that answers with the bytes a test gives it.

use std::cell::RefCell;

use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::sleep;
use weft_api::ContainerId;

use super::*;
use crate::docker_client::{Docker, Event};

const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

struct FakeDaemon {
    listener: UnixListener,
    _dir: TempDir,
}

fn start() -> (FakeDaemon, Docker) {
    let _dir = TempDir::new().unwrap();
    let daemon = Daemon(_dir.path().join("docker.sock"));
    let listener = UnixListener::bind(&daemon.0).unwrap();
    (FakeDaemon { listener, _dir }, Docker { daemon })
}

impl FakeDaemon {
    /// Accepts one request and answers with `bytes`. Returns the connection, and the request's method, target and body.
    async fn write(&self, bytes: &str) -> (UnixStream, String) {
        let mut stream = BufReader::new(self.listener.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(stream.read_line(&mut head).await.unwrap() > 0);
        }
        assert!(head.contains("host: docker\r\n"), "{head}");
        let length = head.lines().find_map(|l| l.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await.unwrap();
        // The client hangs up on an answer that is too long.
        let _ = stream.write_all(bytes.as_bytes()).await;
        let (line, _) = head.split_once(" HTTP/1.1").unwrap();
        let request = format!("{line} {}", String::from_utf8(body).unwrap());
        (stream.into_inner(), request.trim_end().to_owned())
    }

    /// Runs `call` and answers its requests in turn. Returns its result and the requests.
    async fn answer<T>(&self, call: impl Future<Output = T>, answers: &[(u16, &str)]) -> (T, Vec<String>) {
        let serve = async {
            let mut requests = Vec::new();
            for (status, body) in answers {
                let length = body.len();
                let answer = format!("HTTP/1.1 {status} \r\nContent-Length: {length}\r\n\r\n{body}");
                requests.push(self.write(&answer).await.1);
            }
            requests
        };
        tokio::join!(call, serve)
    }
}

fn chunk(data: &str) -> String {
    format!("{:x}\r\n{data}\r\n", data.len())
}

#[tokio::test]
async fn requests_are_escaped_and_unversioned_and_empty_responses_are_accepted() {
    let (fake, docker) = start();
    let calls = async {
        docker.start("a b?").await.unwrap();
        docker.stop("c", 1).await.unwrap();
        docker.set_restart("c", "always").await.unwrap();
        docker.create_plugin("x/y:1", b"tar".into()).await.unwrap();
        docker.enable_plugin("p").await.unwrap();
        docker.remove_plugin("p").await.unwrap();
        assert!(!docker.is_network_used("n&m").await.unwrap());
    };
    let answers = [(204, ""), (304, ""), (200, "{}"), (201, ""), (200, ""), (200, ""), (200, "null")];
    let expected = [
        "POST /containers/a%20b%3F/start",
        "POST /containers/c/stop?t=1",
        r#"POST /containers/c/update {"RestartPolicy":{"Name":"always"}}"#,
        "POST /plugins/create?name=x%2Fy%3A1 tar",
        "POST /plugins/p/enable?timeout=20",
        "DELETE /plugins/p",
        "GET /containers/json?all=true&filters=%7B%22network%22%3A%5B%22n%26m%22%5D%7D",
    ];
    assert_eq!(fake.answer(calls, &answers).await.1, expected);
}

#[tokio::test]
async fn fields_may_be_null_missing_or_unknown() {
    let (fake, docker) = start();
    let list = r#"[{"Id":"a","Names":null,"State":"stopping","NetworkSettings":{"Networks":null}},
        {"Id":"b","State":"paused","Status":null,"NetworkSettings":null,"New":1}, {}]"#;
    let (listed, _) = fake.answer(docker.containers(), &[(200, list)]).await;
    let running: Vec<_> = listed.unwrap().iter().map(|container| container.running).collect();
    assert_eq!(running, [false, true]);
}

#[tokio::test]
async fn the_interfaces_of_containers_that_still_run_are_read() {
    let (fake, docker) = start();
    let details = r#"{"Name":"/web","NetworkSettings":{"SandboxKey":"/ns","Networks":{"none":{},
        "n":{"EndpointID":"e","MacAddress":"02:00:00:00:00:01","IPAddress":"10.0.0.2","IPPrefixLen":8,
        "GlobalIPv6Address":"fd00::2","GlobalIPv6PrefixLen":64,"Aliases":null}}}}"#;
    let answers = [(200, r#"[{"Id":"a"},{"Id":"b"}]"#), (404, ""), (200, details)];
    let (found, _) = fake.answer(docker.running_endpoints(), &answers).await;
    let [end] = found.unwrap().try_into().unwrap();
    assert_eq!([end.id, end.container, end.sandbox], ["e", "web", "/ns"]);
    assert_eq!(end.addresses, ["10.0.0.2/8", "fd00::2/64"].map(|cidr| cidr.parse().unwrap()));
}

#[tokio::test]
async fn a_container_moves_to_the_new_network_with_its_settings() {
    let (fake, docker) = start();
    let details = r#"{"Name":"/web","NetworkSettings":{"Networks":{"n":{"NetworkID":"old",
        "GwPriority":7,"MacAddress":"02:00:00:00:00:07","Aliases":["c","www"],"IPAMConfig":{"IPv4Address":"10.0.0.2"},"Links":["db:db"]}}}}"#;
    let answers = [(200, r#"[{"Id":"c","State":"exited"}]"#), (200, details), (200, ""), (200, "")];
    let (moved, requests) = fake.answer(docker.reconnect("n", "new"), &answers).await;
    assert_eq!(moved.unwrap(), ["web"]);
    let leave = json!({ "Container": "c", "Force": true });
    assert_eq!(requests[2], format!("POST /networks/n/disconnect {leave}"));
    let join = json!({ "Container": "c", "EndpointConfig": { "Aliases": ["www"],
        "IPAMConfig": { "IPv4Address": "10.0.0.2" }, "Links": ["db:db"], "DriverOpts": null,
        "GwPriority": 7, "MacAddress": "02:00:00:00:00:07" } });
    assert_eq!(requests[3], format!("POST /networks/new/connect {join}"));
}

#[tokio::test]
async fn errors_say_what_failed_and_why() {
    let (fake, docker) = start();
    for (status, body, message) in [
        (500, r#"{"message":"no"}"#, "500 Internal Server Error: no"),
        (403, "plain\n", "403 Forbidden: plain"),
        (400, "[1]", "400 Bad Request: [1]"),
        (200, "", "the answer cannot be read"),
        (200, "<html>", "the answer cannot be read"),
    ] {
        let (result, _) = fake.answer(docker.containers(), &[(status, body)]).await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains("GET /containers/json ") && error.contains(message), "{error}");
    }
}

#[tokio::test]
async fn a_plugin_in_use_names_its_networks() {
    let (fake, docker) = start();
    let networks = r#"[{"Name":"a","Driver":"p:latest"},{"Name":"b","Driver":"bridge"}]"#;
    let answers = [(409, r#"{"message":"in use"}"#), (200, networks)];
    let (result, _) = fake.answer(docker.disable_plugin("p"), &answers).await;
    let error = result.unwrap_err().to_string();
    assert!(error.contains("`docker network rm a`"), "{error}");
}

#[tokio::test]
async fn an_answer_that_is_too_long_is_an_error() {
    let (fake, docker) = start();
    let long = " ".repeat(MAX_RESPONSE_SIZE + 1);
    let (result, _) = fake.answer(docker.running(), &[(200, &long)]).await;
    assert!(result.unwrap_err().to_string().contains("over 64 MiB"));
}

#[tokio::test(start_paused = true)]
async fn a_body_that_stalls_and_events_that_never_begin_time_out() {
    let (fake, docker) = start();
    let (result, _open) = tokio::join!(docker.running(), fake.write(CHUNKED));
    assert!(result.unwrap_err().to_string().contains("within 30s"));
    let result = docker.listen(drop).await;
    assert!(result.unwrap_err().to_string().contains("within 30s"));
    assert!(!docker.is_open().await);
}

#[tokio::test(start_paused = true)]
async fn events_may_be_split_over_chunks_and_hours_apart() {
    let (fake, docker) = start();
    let serve = async {
        let (mut stream, _) = fake.write(CHUNKED).await;
        for data in [
            r#"{"Type":"container","Action":"sta"#,
            "rt\",\"Actor\":{\"ID\":\"a\"}}\n\n{\"Type\":\"network\",\"Action\":\"create\"}\n{",
            r#""Type":"container","Action":"rename","Actor":{"ID":"a","Attributes":{"oldName":"/b"}}}"#,
            "",
        ] {
            // A paused clock leaps to the next timer, so the first steps must be short.
            for seconds in [1, 1, 3600] {
                sleep(Duration::from_secs(seconds)).await;
            }
            stream.write_all(chunk(data).as_bytes()).await.unwrap();
        }
    };
    let received = RefCell::new(Vec::new());
    let (ended, ()) = tokio::join!(docker.listen(|event| received.borrow_mut().push(event)), serve);
    ended.unwrap();
    let id = ContainerId::new("a").unwrap();
    let renamed = Event::Renamed(id.clone(), "b".to_owned());
    assert_eq!(received.take(), [Event::Started(id), Event::Network, renamed]);
}

#[tokio::test]
async fn events_that_break_off_are_an_error() {
    let (fake, docker) = start();
    let serve = async { drop(fake.write(CHUNKED).await) };
    let (ended, ()) = tokio::join!(docker.listen(drop), serve);
    assert!(ended.unwrap_err().to_string().contains("broke off"));
}
