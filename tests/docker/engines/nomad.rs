//! Nomad with its Docker driver, as server and client in one.

use std::fs;

use support::Outcome;
use support::bed::{Bed, images};
use support::programs::tool;

use super::{BLUE, Container, Engine, HOST, spawn, stop_daemon, wait_for_success};

pub(super) struct Nomad;

const AGENT: &str = r#"
data_dir = "/var/lib/nomad"
bind_addr = "127.0.0.1"
disable_update_check = true
advertise {
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}
server {
  enabled = true
  bootstrap_expect = 1
}
consul {
  server_auto_join = false
  client_auto_join = false
  auto_advertise = false
}
client {
  enabled = true
  cpu_total_compute = 4000
  network_interface = "eth0"
  # They would ask a cloud's metadata service.
  options = { "fingerprint.denylist" = "env_aws,env_azure,env_gce,env_digitalocean,consul,vault" }
}
plugin "docker" {
  config {
    infra_image = "pause:1"
    gc { image = false }
  }
}
"#;

fn start_agent(bed: &Bed) {
    spawn(bed, "nomad", "nomad agent -config /etc/nomad.hcl");
    wait_for_success(
        bed,
        HOST,
        "nomad node status -self -t '{{.Status}} {{.Drivers.docker.Healthy}}' | grep 'ready true'",
    );
}

fn submit(bed: &Bed, container: Container, network: &str) -> Outcome {
    let Container { name, .. } = container;
    let command = container.command();
    let (program, arguments) = command.split_once(' ').unwrap();
    let arguments: Vec<&str> = arguments.split(' ').collect();
    let job = format!(
        r#"job "{name}" {{
          namespace = "{}"
          group "main" {{
            restart {{
              attempts = 0
              mode = "fail"
            }}
            reschedule {{
              attempts = 0
              unlimited = false
            }}
            {network}
            task "main" {{
              driver = "docker"
              kill_timeout = "1s"
              config {{
                image = "busybox:1"
                command = "{program}"
                args = {arguments:?}
              }}
            }}
          }}
        }}"#,
        if container.is_in_shop { "shop" } else { "default" },
    );
    fs::write(bed.path(HOST, "/run/job.hcl"), job).unwrap();
    bed.on(HOST, &["nomad", "job", "run", "-detach", "/run/job.hcl"])
}

impl Engine for Nomad {
    const NAME: &str = "Nomad";

    fn boot(bed: &Bed) {
        bed.start_docker(HOST);
        if bed.inside(HOST, "/etc/nomad.hcl").exists() {
            start_agent(bed);
        }
    }

    fn set_up(bed: &Bed) {
        images::load_busybox(bed, HOST, "docker");
        // Nomad would fetch an image that is tagged `latest`.
        bed.sh(HOST, r#"docker tag busybox busybox:1; docker commit -c 'CMD ["sleep", "infinity"]' $(docker create busybox) pause:1"#);
        let blue = format!(
            r#"{{ "cniVersion": "1.0.0", "name": "blue", "plugins": [{{ "type": "weft-cni", "network": "blue", "ipam": {{ "subnet": "{BLUE}" }} }}] }}"#
        );
        let nomad = tool("WEFT_TEST_CONDA").join("nomad");
        bed.sh(HOST, &format!("ln -s {} /usr/local/bin/; weft setup nomad", nomad.display()));
        fs::write(bed.inside(HOST, "/opt/cni/config/blue.conflist"), blue).unwrap();
        fs::write(bed.inside(HOST, "/etc/nomad.hcl"), AGENT).unwrap();
        start_agent(bed);
        bed.sh(HOST, "nomad namespace apply shop");
    }

    fn restart(bed: &Bed) {
        stop_daemon(bed, "nomad");
        start_agent(bed);
    }

    fn start(bed: &Bed, container: Container) -> Outcome {
        let mode = if container.is_on_blue { "blue" } else { "weft" };
        let labels: String = container.labels.iter().map(|(key, value)| format!("{key:?} = {value:?}\n")).collect();
        let labels = if labels.is_empty() { labels } else { format!("cni {{\n args = {{\n{labels}}}\n}}") };
        let port = if container.is_published { "port \"http\" {\n static = 8080\n to = 80\n}" } else { "" };
        submit(bed, container, &format!("network {{\n mode = \"cni/{mode}\"\n{labels}\n{port}\n}}"))
    }

    fn remove(bed: &Bed, name: &str) {
        bed.ok(HOST, &["nomad", "job", "stop", "-detach", "-namespace", "*", name]);
        wait_for_success(
            bed,
            HOST,
            &format!(
                "nomad job allocs -namespace '*' -t '{{{{range .}}}}{{{{.ClientStatus}}}}{{{{end}}}}' {name} | grep complete"
            ),
        );
    }

    fn run_without_weft(bed: &Bed) {
        submit(bed, Container::called("plain"), "").success();
        wait_for_success(bed, HOST, "pgrep -f '^/bin/httpd .* plain$'");
        Self::remove(bed, "plain");
    }

    fn dns_name(name: &str) -> String {
        format!("main.{name}")
    }
}
