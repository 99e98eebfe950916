//! Access to the kernel's routing and link tables.
//!
//! A [`Netlink`] stays bound to the network namespace in which its socket was opened. Invariant: every kernel error is
//! returned with the attempted action and, if there is one, a remedy.

use std::io;
use std::sync::Arc;

use futures_util::{StreamExt, TryStream, TryStreamExt};
use nix::errno::Errno;
use rtnetlink::packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use thiserror::Error;
use tokio::sync::Mutex;

/// A netlink socket. Clones share it; it closes with the last one.
///
/// A request that names a link fails with [`NetlinkError::NoLink`] if there is no such link.
#[derive(Debug, Clone)]
pub struct Netlink {
    handle: rtnetlink::Handle,
    /// A lock held during a dump, because the kernel refuses a second dump on the same socket with `EBUSY`.
    dumping: Arc<Mutex<()>>,
}

/// The reason why a netlink request failed.
#[derive(Debug, Error)]
pub enum NetlinkError {
    /// The socket cannot be opened.
    #[error("cannot open a netlink socket: {0}")]
    Open(#[source] io::Error),
    /// No link has this name.
    #[error("there is no link {0:?}")]
    NoLink(String),
    /// The name is not valid for a link.
    #[error("{0:?} cannot name a link: use 1 to 15 bytes, without space, slash or colon")]
    BadName(String),
    /// The kernel refused the request.
    #[error("cannot {action}: {}{}", .errno.desc(), remedy(*.errno))]
    Refused {
        /// The attempted action, worded to follow "cannot".
        action: String,
        /// The kernel's error number.
        errno: Errno,
    },
    /// The kernel's reply was missing or not understood.
    #[error("cannot {action}: {source}")]
    BadReply {
        /// The attempted action, worded to follow "cannot".
        action: String,
        /// The netlink library's error.
        source: rtnetlink::Error,
    },
}

impl Netlink {
    /// Opens a socket in the network namespace of this thread. It is served by a task on the current
    /// tokio runtime, so there must be one.
    pub fn new() -> Result<Self, NetlinkError> {
        let (connection, handle, _) = rtnetlink::new_connection().map_err(NetlinkError::Open)?;
        tokio::spawn(connection);
        let dumping = Arc::default();
        Ok(Self { handle, dumping })
    }

    pub(crate) fn handle(&self) -> &rtnetlink::Handle {
        &self.handle
    }

    /// Returns all entries of one of the kernel's tables. `request` is called once no other dump is running on this
    /// socket.
    pub(crate) async fn dump<S: TryStream>(
        &self,
        request: impl FnOnce(&rtnetlink::Handle) -> S,
    ) -> Result<Vec<S::Ok>, S::Error> {
        let _turn = self.dumping.lock().await;
        request(&self.handle).try_collect().await
    }

    /// Sends a request that `rtnetlink` has no builder for. Returns the kernel's first reply, or `None` if the kernel
    /// only acknowledges the request.
    pub(crate) async fn request(
        &self,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> Result<Option<RouteNetlinkMessage>, rtnetlink::Error> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | flags;
        let mut replies = self.handle.clone().request(request)?;
        while let Some(reply) = replies.next().await {
            if let NetlinkPayload::InnerMessage(message) = reply.payload {
                return Ok(Some(message));
            } else if let NetlinkPayload::Error(error) = reply.payload {
                return Err(rtnetlink::Error::NetlinkError(error));
            }
        }
        Ok(None)
    }
}

impl NetlinkError {
    /// Returns the kernel's error number, if there is one.
    pub fn errno(&self) -> Option<Errno> {
        match self {
            Self::Refused { errno, .. } => Some(*errno),
            Self::NoLink(_) => Some(Errno::ENODEV),
            Self::Open(_) | Self::BadName(_) | Self::BadReply { .. } => None,
        }
    }
}

/// Adds the attempted action to kernel errors, and treats some errors as success.
pub(crate) trait NetlinkResultExt<T> {
    /// Adds the action to an error.
    fn to(self, action: impl FnOnce() -> String) -> Result<T, NetlinkError>;

    /// Adds the action to an error, but turns the error `ignored` into success with a default value.
    fn to_unless(self, ignored: Errno, action: impl FnOnce() -> String) -> Result<T, NetlinkError>
    where
        T: Default;
}

impl<T> NetlinkResultExt<T> for Result<T, rtnetlink::Error> {
    fn to(self, action: impl FnOnce() -> String) -> Result<T, NetlinkError> {
        self.map_err(|source| match errno(&source) {
            Some(errno) => NetlinkError::Refused { action: action(), errno },
            None => NetlinkError::BadReply { action: action(), source },
        })
    }

    fn to_unless(self, ignored: Errno, action: impl FnOnce() -> String) -> Result<T, NetlinkError>
    where
        T: Default,
    {
        match self {
            Err(error) if errno(&error) == Some(ignored) => Ok(T::default()),
            other => other.to(action),
        }
    }
}

/// Finds the first attribute of a netlink message that matches a pattern, and evaluates to `Some(value)` for it.
macro_rules! attribute {
    ($attributes:expr, $pattern:pat => $value:expr) => {
        $attributes.iter().find_map(|attribute| if let $pattern = attribute { Some($value) } else { None })
    };
}
pub(crate) use attribute;

fn errno(error: &rtnetlink::Error) -> Option<Errno> {
    let rtnetlink::Error::NetlinkError(message) = error else {
        return None;
    };
    message.code.map(|code| Errno::from_raw(code.get().wrapping_neg()))
}

/// Returns the advice that is appended to the message of an error; empty if there is none.
fn remedy(errno: Errno) -> &'static str {
    if errno == Errno::EPERM {
        "; weft needs the capability CAP_NET_ADMIN: run it as root, or its container with `--cap-add NET_ADMIN`"
    } else if errno == Errno::EACCES {
        "; IPv6 is switched off there: run `sysctl -w net.ipv6.conf.LINK.disable_ipv6=0`"
    } else if errno == Errno::EOPNOTSUPP {
        "; the kernel lacks what this needs: try `modprobe -a bridge veth tun`"
    } else if errno == Errno::EXFULL {
        "; a Linux bridge has 1,023 ports, which leaves at most 1,021 for containers on a host's default network: detach one, or use another host"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn a_refusal_names_the_action_and_the_remedy() {
        let error = NetlinkError::Refused { action: "add the link weft".to_owned(), errno: Errno::EPERM };
        let text = error.to_string();
        assert!(text.starts_with("cannot add the link weft: Operation not permitted; "));
        assert!(text.contains("CAP_NET_ADMIN"), "{text}");
    }

    #[test]
    #[ignore = "needs root"]
    fn tasks_that_share_a_socket_list_tables_at_the_same_time() {
        testing::in_namespace(async |netlink, _| {
            // So many links that the dump takes several reads.
            for number in 0..100 {
                netlink.add_bridge(&format!("b{number}")).await.unwrap();
            }
            // The second dump starts after the first request is sent, and before its reply is read.
            let other = netlink.clone();
            let second = async { tokio::spawn(async move { other.all_routes(true).await }).await };
            let (links, routes) = tokio::join!(netlink.all_links(), second);
            assert!(links.unwrap().len() > 100);
            routes.unwrap().unwrap();
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_socket_stays_in_the_namespace_it_was_opened_in() {
        testing::in_namespace(async |inside, _| {
            inside.add_bridge("weft").await.unwrap();
            let thread = std::thread::spawn(|| {
                // A thread inherits the namespace of the thread that started it.
                let runtime = testing::runtime();
                runtime.block_on(async { Netlink::new().unwrap().exists("weft").await.unwrap() })
            });
            assert!(thread.join().unwrap());
            assert!(!testing::in_empty_namespace(async |outside| outside.exists("weft").await.unwrap()));
        });
    }
}
