//! Containers of weft's runtime on networks of every kind.

use support::bed::images::BUSYBOX;
use support::bed::{Bed, SOON};
use support::{ensure, eventually};

/// One host with a router whose dockerd knows the runtime.
#[track_caller]
fn host() -> Bed {
    let bed = Bed::up(1);
    bed.launch(&[]);
    bed.ok("node01", &["weft", "setup", "docker"]);
    bed
}

/// What a container of the runtime prints.
#[track_caller]
fn prints(bed: &Bed, options: &str, command: &str) -> String {
    let run = format!("docker run --rm --runtime=weft {options} {BUSYBOX} {command}");
    bed.sh("node01", &run)
}

/// The interfaces of weft's in what `ip -o link` prints.
fn ours(links: &str) -> Vec<&str> {
    let names = links.lines().filter_map(|line| line.split([' ', '@', ':']).nth(2));
    names.filter(|name| name.starts_with("ethwe")).collect()
}

#[test]
fn an_image_does_not_choose_the_network_of_its_containers() {
    let bed = host();
    let image = "docker create --name made busybox true; docker commit --change 'ENV WEFT_NETWORK=prod' --change 'ENV WEFT_CIDR=10.77.0.7/16' made sly";
    bed.sh("node01", image);
    let run = "eval $(weft env 2>/dev/null); docker run --rm sly ip -o addr";
    let printed = bed.sh("node01", run);
    assert!(printed.contains("ethwe ") && !printed.contains("10.77."), "{printed}");
}

#[test]
fn a_container_that_starts_without_a_router_is_on_the_network_when_there_is_one() {
    let bed = host();
    for (name, options) in [("app01", ""), ("app02", "-e WEFT_NETWORK=blue")] {
        let run =
            format!("docker run -d --runtime=weft --restart=always --name {name} {options} {BUSYBOX} sleep infinity");
        bed.sh("node01", &run);
    }
    bed.ok("node01", &["weft", "stop"]);
    bed.sh("node01", "docker restart -t 0 app01 app02");
    let links = |name: &str| bed.ok("node01", &["docker", "exec", name, "ip", "-o", "link"]);
    assert_eq!(ours(&links("app01")), [""; 0]);
    bed.ok("node01", &["weft", "launch"]);
    for (name, interface) in [("app01", "ethwe"), ("app02", "ethwe-blue")] {
        eventually(&format!("{name} is on its network"), SOON, || {
            let links = links(name);
            ensure(ours(&links) == [interface], links)
        });
    }
    eventually("app01 has its name", SOON, || {
        let found = bed.on("node01", &["docker", "exec", "app01", "nslookup", "app01.weft.local"]);
        ensure(found.code == Some(0), format!("{found:?}"))
    });
}

#[test]
fn files_of_the_host_stay_and_a_containers_own_name_leads_to_its_address() {
    let bed = host();
    let of_host = || bed.sh("node01", "cat /etc/resolv.conf /etc/hosts");
    let before = of_host();
    prints(&bed, "-v /etc/resolv.conf:/etc/resolv.conf -v /etc/hosts:/etc/hosts", "true");
    assert_eq!(of_host(), before);
    for options in ["", "-h db.weft.local", "--net=none"] {
        let own = prints(&bed, options, "hostname -i");
        assert!(own.starts_with("10."), "{options}: {own}");
    }
    for options in ["-e WEFT_NO_REWRITE_HOSTS=1", "-h db --add-host db:172.17.9.9"] {
        let own = prints(&bed, options, "hostname -i");
        assert!(own.starts_with("172.17."), "{options}: {own}");
    }
}

#[test]
fn on_networks_of_users_and_plugins_the_runtime_is_in_nobodys_way() {
    let bed = host();
    super::networks::network_is_there(&bed, "node01");
    bed.ok("node01", &["docker", "network", "create", "own"]);
    bed.sh("node01", &format!("docker run -d --net=own --name db {BUSYBOX} sleep infinity"));
    prints(&bed, "--net=own", "ping -c 1 -W 2 db");
    for options in ["--net=weft", "--net=weft --name again"] {
        let links = prints(&bed, options, "ip -o link");
        assert_eq!(ours(&links), ["ethwe0"], "{links}");
    }
}
