//! Containers of weft's runtime on networks of every kind.

use support::bed::images::BUSYBOX;
use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

/// Starts one host with a router, and installs weft's runtime in its dockerd.
#[track_caller]
fn host() -> Bed {
    let bed = Bed::up(1);
    bed.launch(&[]);
    bed.ok("node01", &["weft", "setup", "docker"]);
    bed
}

/// Runs a command in a new container of weft's runtime, and returns its standard output.
#[track_caller]
fn run_with_runtime(bed: &Bed, options: &str, command: &str) -> String {
    let run = format!("docker run --rm --runtime=weft {options} {BUSYBOX} {command}");
    bed.sh("node01", &run)
}

/// Returns the names of weft's interfaces in the output of `ip -o link`.
fn weft_interfaces(links: &str) -> Vec<&str> {
    let names = links.lines().filter_map(|line| line.split([' ', '@', ':']).nth(2));
    names.filter(|name| name.starts_with("ethwe")).collect()
}

#[test]
fn an_image_does_not_choose_the_network_of_its_containers() {
    let bed = host();
    let image = "docker create --name made busybox true; docker commit --change 'ENV WEFT_NETWORK=prod' --change 'ENV WEFT_CIDR=10.77.0.7/16' made sly";
    bed.sh("node01", image);
    let run = "eval $(weft env 2>/dev/null); docker run --rm sly ip -o addr";
    let stdout = bed.sh("node01", run);
    assert!(stdout.contains("ethwe ") && !stdout.contains("10.77."), "{stdout}");
}

#[test]
fn a_container_started_without_a_router_is_attached_when_the_router_starts() {
    let bed = host();
    for (name, options) in [("app01", ""), ("app02", "-e WEFT_NETWORK=blue")] {
        let run =
            format!("docker run -d --runtime=weft --restart=always --name {name} {options} {BUSYBOX} sleep infinity");
        bed.sh("node01", &run);
    }
    bed.ok("node01", &["weft", "stop"]);
    bed.sh("node01", "docker restart -t 0 app01 app02");
    let links = |name: &str| bed.ok("node01", &["docker", "exec", name, "ip", "-o", "link"]);
    assert_eq!(weft_interfaces(&links("app01")), [""; 0]);
    bed.ok("node01", &["weft", "launch"]);
    for (name, interface) in [("app01", "ethwe"), ("app02", "ethwe-blue")] {
        eventually(&format!("{name} is on its network"), PROPAGATION_TIMEOUT, || {
            let links = links(name);
            ensure(weft_interfaces(&links) == [interface], links)
        });
    }
    eventually("app01 has its name", PROPAGATION_TIMEOUT, || {
        let found = bed.on("node01", &["docker", "exec", "app01", "nslookup", "app01.weft.local"]);
        ensure(found.code == Some(0), format!("{found:?}"))
    });
}

#[test]
fn mounted_host_files_are_not_rewritten_and_the_host_name_resolves_to_the_weft_address() {
    let bed = host();
    let read_host_files = || bed.sh("node01", "cat /etc/resolv.conf /etc/hosts");
    let before = read_host_files();
    run_with_runtime(&bed, "-v /etc/resolv.conf:/etc/resolv.conf -v /etc/hosts:/etc/hosts", "true");
    assert_eq!(read_host_files(), before);
    for options in ["", "-h db.weft.local", "--net=none"] {
        let own = run_with_runtime(&bed, options, "hostname -i");
        assert!(own.starts_with("10."), "{options}: {own}");
    }
    for options in ["-e WEFT_NO_REWRITE_HOSTS=1", "-h db --add-host db:172.17.9.9"] {
        let own = run_with_runtime(&bed, options, "hostname -i");
        assert!(own.starts_with("172.17."), "{options}: {own}");
    }
}

#[test]
fn the_runtime_keeps_user_networks_working_and_adds_no_interface_on_the_plugins() {
    let bed = host();
    super::networks::wait_for_weft_network(&bed, "node01");
    bed.ok("node01", &["docker", "network", "create", "own"]);
    bed.sh("node01", &format!("docker run -d --net=own --name db {BUSYBOX} sleep infinity"));
    run_with_runtime(&bed, "--net=own", "ping -c 1 -W 2 db");
    for options in ["--net=weft", "--net=weft --name again"] {
        let links = run_with_runtime(&bed, options, "ip -o link");
        assert_eq!(weft_interfaces(&links), ["ethwe0"], "{links}");
    }
}
