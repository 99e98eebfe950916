//! Undoing the set-up leaves Docker and its containers working.

use support::bed::Bed;
use support::bed::images::BUSYBOX;

#[test]
fn a_control_socket_next_to_docker_sock_never_replaces_or_removes_it() {
    let bed = Bed::up(1);
    let assert_docker_answers = || bed.ok("node01", &["timeout", "5", "docker", "ps"]);
    let weft = ["weft", "--socket", "/run/weft.sock"];
    bed.ok("node01", &[&weft, ["launch"].as_slice()].concat());
    let script = "eval $(weft --socket /run/weft.sock env) && echo $DOCKER_HOST && docker ps -q";
    let docker_host = bed.sh("node01", script);
    assert_eq!(docker_host, "unix:///run/weft-docker.sock\n");
    assert_docker_answers();
    bed.ok("node01", &[&weft, ["reset"].as_slice()].concat());
    assert_docker_answers();
    bed.ok("node01", &["weft", "--socket", "/run/x.sock", "reset", "--force"]);
    let plugin = ["weft", "reset", "--force", "--plugin-socket", "/run/docker.sock"];
    bed.ok("node01", &plugin);
    assert_docker_answers();
}

#[test]
fn undoing_the_set_up_leaves_dockerd_running_and_its_containers_startable() {
    let bed = Bed::up(1);
    let config = "/etc/docker/daemon.json";
    let other = r#"{ "runtimes": { "other": { "path": "/usr/sbin/runc" } } }"#;
    bed.sh("node01", &format!("mkdir -p /etc/docker && echo '{other}' > {config}"));
    bed.launch(&[]);
    bed.ok("node01", &["weft", "setup", "docker", "--default-runtime"]);
    let run = |name: &str| format!("docker run -d --name {name} {BUSYBOX} sleep infinity");
    bed.sh("node01", &run("web"));
    let undo = bed.sh("node01", "weft setup docker --undo 2>&1");
    assert!(undo.contains("web"), "{undo}");
    let info = "docker info -f '{{.DefaultRuntime}}'";
    assert_eq!(bed.sh("node01", info), "runc\n");
    let reset = bed.sh("node01", "weft reset 2>&1");
    assert!(reset.contains("web"), "{reset}");
    bed.sh("node01", "docker restart -t 0 web");
    bed.stop_docker("node01");
    bed.start_docker("node01");
    bed.sh("node01", "docker start web && docker rm -f web");
    let undo = bed.sh("node01", "weft setup docker --undo 2>&1");
    assert!(!undo.contains("web"), "{undo}");
    bed.sh("node01", &run("plain"));
    let kept: serde_json::Value = serde_json::from_str(&bed.ok("node01", &["cat", config])).unwrap();
    let other: serde_json::Value = serde_json::from_str(other).unwrap();
    assert_eq!(kept, other);
}
