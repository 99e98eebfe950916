//! Undoing the set-up leaves Docker and its containers working.

use support::bed::Bed;
use support::bed::images::BUSYBOX;

#[test]
fn a_control_socket_beside_dockers_own_leaves_that_alone() {
    let bed = Bed::up(1);
    let works = || bed.ok("node01", &["timeout", "5", "docker", "ps"]);
    let weft = ["weft", "--socket", "/run/weft.sock"];
    bed.ok("node01", &[&weft, ["launch"].as_slice()].concat());
    let led = "eval $(weft --socket /run/weft.sock env) && echo $DOCKER_HOST && docker ps -q";
    let led = bed.sh("node01", led);
    assert_eq!(led, "unix:///run/weft-docker.sock\n");
    works();
    bed.ok("node01", &[&weft, ["reset"].as_slice()].concat());
    works();
    bed.ok("node01", &["weft", "--socket", "/run/x.sock", "reset", "--force"]);
    let plugin = ["weft", "reset", "--force", "--plugin-socket", "/run/docker.sock"];
    bed.ok("node01", &plugin);
    works();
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
