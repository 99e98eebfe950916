//! `cargo xtask kubernetes`: a real Kubernetes with weft as its network, see `tests/kubernetes/main.rs`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use crate::docker::{docker_release, prepare_for_docker};
use crate::release::{Platform, Program, image};
use crate::step::cargo;
use crate::{built, chart, conda, debian, engines, failed_at, install_packages, nextest};

/// The command line of `cargo xtask kubernetes`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The mode of kube-proxy
    #[arg(long, default_value = "iptables", value_parser = ["iptables", "nftables"])]
    proxy: String,
    /// Use the unoptimised program
    #[arg(long)]
    debug: bool,
    /// Run only the steps with one of these comma-separated words in their name
    words: Option<String>,
}

/// Builds the release's image, and runs the steps of `tests/kubernetes` on a cluster that has it.
pub(crate) fn test(options: &Options) -> Result<(), String> {
    prepare_for_docker()?;
    let folder = prepare_folder()?;
    let platform = Platform::host()?;
    let test = "test --workspace --locked --test kubernetes";
    cargo("build", test).args(["--no-run"]).run()?;
    let program = if options.debug { Program { platform, file: built("debug/weft")? } } else { platform.program()? };
    image::write_router(&program, &folder.join("weft.tar"))?;
    image::write_socat(&folder.join("socat.tar"))?;

    cargo("kubernetes", test)
        .args(["--", options.words.as_deref().unwrap_or_default()])
        .env("PROXY", &options.proxy)
        .env("WEFT_TEST_KUBERNETES", folder)
        .env("WEFT_TEST_HELPER", nextest::build_program("netns")?)
        .env("WEFT_TEST_PODMAN", engines::podman()?)
        .run()
}

/// Prepares the folder that `tests/kubernetes/kube.sh` works in, with links to all programs in `bin`.
fn prepare_folder() -> Result<PathBuf, String> {
    install_packages(&[
        ("conntrack", "conntrack"),
        ("openssl", "openssl"),
        ("socat", "socat"),
        ("python3", "python3"),
    ])?;
    let folder = debian::cache("cluster")?;
    let kubernetes = conda::programs(
        "kubernetes",
        &["kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "etcd"],
    )?;
    debian::unpack("bookworm", &["containernetworking-plugins"], &folder.join("plugins"))?;
    // Docker 28 comes with containerd 2.
    let containerd = docker_release("28")?.join("usr/bin");
    let kubernetes_names =
        ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet", "kubectl"];
    let mut programs = kubernetes_names.map(|name| kubernetes.join(name)).to_vec();
    programs.extend(["containerd", "containerd-shim-runc-v2", "ctr"].map(|name| containerd.join(name)));

    let bin = folder.join("bin");
    let _ = fs::remove_dir_all(&bin);
    fs::create_dir(&bin).map_err(failed_at(&bin))?;
    programs.push(conda::programs("coredns", &["coredns"])?.join("coredns"));
    programs.push(chart::helm()?);
    for program in programs {
        symlink(&program, bin.join(program.file_name().unwrap_or_default())).map_err(failed_at(&bin))?;
    }
    Ok(folder)
}
