//! containerd 2 with its own client, `ctr`.

use std::fs;

use support::Outcome;
use support::bed::{Bed, images};
use support::programs::tool;

use super::{BLUE, Container, Engine, HOST, spawn, stop_daemon, wait_for_success};

pub(super) struct Containerd;

/// Returns the shell command with containerd's programs added to its `PATH`.
fn with_programs(line: &str) -> String {
    let root = tool("WEFT_TEST_CONTAINERD");
    format!("PATH={0}/usr/bin:{0}/usr/sbin:$PATH; {line}", root.display())
}

/// Returns the start of a `ctr run` command, to be followed by the root file system and the container's name.
fn ctr_run(bed: &Bed, name: &str) -> String {
    format!("ctr run --cgroup /{}/{name}", bed.cgroup())
}

impl Engine for Containerd {
    const NAME: &str = "containerd";

    fn boot(bed: &Bed) {
        let config = "version = 3\ndisabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.cri.v1.runtime', 'io.containerd.cri.v1.images']";
        fs::write(bed.path(HOST, "/run/containerd.toml"), config).unwrap();
        spawn(bed, "containerd", &with_programs("containerd -c /run/containerd.toml"));
        wait_for_success(bed, HOST, &with_programs("ctr version | grep -c 'Version: *v\\?2\\.' | grep 2"));
    }

    fn set_up(bed: &Bed) {
        let root = bed.path(HOST, "/var/lib/busybox");
        fs::create_dir(&root).unwrap();
        images::busybox(&root);
        fs::write(bed.path(HOST, "/var/lib/resolv.conf"), "nameserver 169.254.67.83\nsearch weft.local\n").unwrap();
        bed.sh(HOST, "weft setup cni");
    }

    fn restart(bed: &Bed) {
        stop_daemon(bed, "containerd");
        Self::boot(bed);
    }

    fn start(bed: &Bed, container: Container) -> Outcome {
        let name = container.name;
        let resolver = "--mount type=bind,src=/var/lib/resolv.conf,dst=/etc/resolv.conf,options=rbind:ro";
        let run = ctr_run(bed, name);
        let labels = container.label_flags();
        let mut line = format!(
            "{run} -d --null-io --cni {labels} {resolver} --rootfs /var/lib/busybox {name} {}",
            container.command()
        );
        if container.is_on_blue {
            line += &format!(
                " && weft attach --network blue net:{BLUE} pid:$(ctr task ls | awk '$1 == \"{name}\" {{ print $2 }}')"
            );
        }
        bed.on(HOST, &["sh", "-c", &with_programs(&line)])
    }

    fn remove(bed: &Bed, name: &str) {
        bed.sh(HOST, &with_programs(&format!("ctr task rm -f {name} && ctr container rm {name}")));
    }

    fn run_without_weft(bed: &Bed) {
        bed.sh(
            HOST,
            &with_programs(&format!(
                "{} --rm --null-io --rootfs /var/lib/busybox plain /bin/true",
                ctr_run(bed, "plain")
            )),
        );
    }
}
