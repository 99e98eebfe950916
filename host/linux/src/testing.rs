//! Shared test support: runs tests in fresh network namespaces.
//!
//! A namespace created here has no name, so it disappears with the test, whatever the test did.

use std::pin::Pin;

use tokio::runtime::Runtime;

use crate::Netlink;
use crate::net::netns::{NetNs, run_in};

pub(crate) fn runtime() -> Runtime {
    crate::system::executor::new().unwrap()
}

/// Runs a test on a thread in a fresh namespace, with loopback up.
///
/// Creating a namespace needs root, so the test must be ignored with the reason "needs root".
pub(crate) fn in_namespace(test: impl AsyncFnOnce(Netlink, NetNs) + Send) {
    run_boxed(Box::new(|netlink, ns| Box::pin(test(netlink, ns))));
}

/// The body of a test. It is boxed so that [`run_boxed`] is compiled once instead of for each test.
type Test<'a> = Box<dyn FnOnce(Netlink, NetNs) -> Pin<Box<dyn Future<Output = ()> + 'a>> + Send + 'a>;

fn run_boxed(test: Test<'_>) {
    assert!(crate::has_net_admin(), "this test needs root");
    let ns = NetNs::create().unwrap();
    run_in(&ns, || {
        runtime().block_on(async {
            let netlink = Netlink::new().unwrap();
            netlink.set_up("lo").await.unwrap();
            test(netlink, NetNs::current().unwrap()).await;
        });
    })
    .unwrap();
}

/// Runs `f` in a fresh, empty namespace and returns its result.
pub(crate) fn in_empty_namespace<T: Send>(f: impl AsyncFnOnce(Netlink) -> T + Send) -> T {
    let ns = NetNs::create().unwrap();
    run_in(&ns, || runtime().block_on(async { f(Netlink::new().unwrap()).await })).unwrap()
}
