//! Network namespaces that stand for hosts and containers.

use std::future::Future;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::pin::Pin;

use tempfile::TempDir;
use weft_api::Cidr;
use weft_linux::Netlink;
use weft_linux::net::netns::{NetNs, run_in};

use crate::Target;

/// Runs a test in a fresh namespace that stands for the host, with a bridge `weft` in it.
///
/// Creating a namespace needs root, so the test must be ignored with the reason "needs root".
pub fn on_a_host<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send) {
    run_boxed(Box::new(|| Box::pin(test())));
}

/// An asynchronous test, boxed so that its runner is compiled once instead of for each test.
type Test<'a> = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()> + 'a>> + Send + 'a>;

fn run_boxed(test: Test<'_>) {
    assert!(weft_linux::has_net_admin(), "this test needs root");
    let host = NetNs::create().unwrap();
    run_in(&host, || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(async {
            let links = Netlink::new().unwrap();
            links.add_bridge("weft").await.unwrap();
            links.set_up("weft").await.unwrap();
            test().await;
        });
    })
    .unwrap();
}

/// A test container: a network namespace that is reachable by a path.
pub struct Netns {
    pub ns: NetNs,
    pub target: Target,
    path: PathBuf,
    _dir: TempDir,
}

/// Creates a test container, which lasts until [`Netns::end`] is called or it is dropped.
pub fn container() -> Netns {
    let ns = NetNs::create().unwrap();
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("c1");
    let fd = format!("/proc/self/fd/{}", ns.as_fd().as_raw_fd());
    symlink(fd, &path).unwrap();
    Netns { ns, target: Target::NetNs(path.clone()), path, _dir: dir }
}

impl Netns {
    /// Removes the namespace's path, as happens when a container stops.
    pub fn end(&self) {
        std::fs::remove_file(&self.path).unwrap();
    }
}

/// Returns the addresses of a container's weft interface; `None` if it has no such interface.
pub async fn on_interface(ns: &NetNs) -> Option<Vec<Cidr>> {
    let views = weft_linux::container::attach::inspect(ns, "ethwe").await.unwrap();
    let view = views.into_iter().next()?;
    Some(view.addresses)
}

/// A sleeping process in a given network namespace, which is killed on drop.
pub struct Sleeper(std::process::Child);

impl Sleeper {
    pub fn in_namespace(ns: &NetNs) -> Self {
        Self(run_in(ns, || std::process::Command::new("sleep").arg("60").spawn()).unwrap().unwrap())
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Sleeper {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}
