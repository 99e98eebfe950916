//! What the tests of this crate share: fresh network namespaces to work in.
//!
//! A namespace made here has no name, so it is gone with the test, whatever the test did.

use std::pin::Pin;

use tokio::runtime::Runtime;

use crate::Netlink;
use crate::net::netns::{NetNs, run_in};

pub(crate) fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap()
}

/// Runs a test on a thread in a fresh namespace, with loopback up.
///
/// That needs root, so the test must be ignored with the reason "needs root".
pub(crate) fn in_namespace(test: impl AsyncFnOnce(Netlink, NetNs) + Send) {
    run_boxed(Box::new(|netlink, ns| Box::pin(test(netlink, ns))));
}

/// Boxed, so that what runs it is compiled once instead of for each test.
type Test<'a> = Box<dyn FnOnce(Netlink, NetNs) -> Pin<Box<dyn Future<Output = ()> + 'a>> + Send + 'a>;

fn run_boxed(test: Test<'_>) {
    assert!(crate::has_net_admin(), "this test needs root");
    let ns = NetNs::create().unwrap();
    let inside = || {
        runtime().block_on(async {
            let netlink = Netlink::new().unwrap();
            netlink.set_up("lo").await.unwrap();
            test(netlink, NetNs::current().unwrap()).await;
        });
    };
    run_in(&ns, inside).unwrap();
}

/// Runs something in a namespace with nothing in it.
pub(crate) fn outside<T: Send>(f: impl AsyncFnOnce(Netlink) -> T + Send) -> T {
    let ns = NetNs::create().unwrap();
    run_in(&ns, || runtime().block_on(async { f(Netlink::new().unwrap()).await })).unwrap()
}
