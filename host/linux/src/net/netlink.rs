//! Access to the kernel's routing and link tables.
//!
//! A [`Netlink`] stays bound to the network namespace in which its socket was opened. Invariant: every kernel error is
//! returned with the attempted action and, if there is one, a remedy.

use std::sync::Arc;

use futures_util::StreamExt;
use nix::errno::Errno;
use nix::libc::NETLINK_ROUTE;
use rtnetlink::packet_core::{
    ErrorMessage, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage,
    NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::proto::{self, ConnectionHandle, NetlinkProtoError, NetlinkResponseStream};
use rtnetlink::sys::SocketAddr;
use thiserror::Error;
use tokio::sync::Mutex;
use tracing::debug;

/// A netlink socket. Clones share it; it closes with the last one.
///
/// A request that names a link fails with [`NetlinkError::NoLink`] if there is no such link.
#[derive(Debug, Clone)]
pub struct Netlink {
    /// `rtnetlink::Handle` would give up a dump whenever the table changes meanwhile, as it does on a busy host.
    handle: ConnectionHandle<RouteNetlinkMessage>,
    /// A lock held during a dump, because the kernel refuses a second dump on the same socket with `EBUSY`.
    dumping: Arc<Mutex<()>>,
}

/// The reason why a netlink request failed.
#[derive(Debug, Error)]
pub enum NetlinkError {
    /// The socket cannot be opened.
    #[error("cannot open a netlink socket: {0}")]
    Open(#[source] NetlinkProtoError),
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
        let (connection, handle, _) = proto::new_connection(NETLINK_ROUTE).map_err(NetlinkError::Open)?;
        tokio::spawn(connection);
        let dumping = Arc::default();
        Ok(Self { handle, dumping })
    }

    /// Adds an object to one of the kernel's tables. The kernel refuses with `EEXIST` if it is there already.
    pub(crate) async fn create(&self, object: RouteNetlinkMessage) -> Result<(), rtnetlink::Error> {
        self.request(object, NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL).await.map(drop)
    }

    /// Adds an object, or replaces the one that is there.
    pub(crate) async fn replace(&self, object: RouteNetlinkMessage) -> Result<(), rtnetlink::Error> {
        self.request(object, NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE).await.map(drop)
    }

    /// Changes or deletes an object that exists.
    pub(crate) async fn modify(&self, change: RouteNetlinkMessage) -> Result<(), rtnetlink::Error> {
        self.request(change, NLM_F_ACK).await.map(drop)
    }

    /// Returns the entries of one of the kernel's tables that `select` takes from the replies; see [`reply`]. An entry
    /// that the library cannot parse is left out, so that another program's exotic link or route does not stop weft.
    pub(crate) async fn dump<T>(
        &self,
        query: RouteNetlinkMessage,
        select: impl Fn(RouteNetlinkMessage) -> Option<T>,
    ) -> Result<Vec<T>, rtnetlink::Error> {
        let _turn = self.dumping.lock().await;
        let mut replies = self.send(query, NLM_F_DUMP)?;
        let mut entries = Vec::new();
        while let Some(reply) = replies.next().await {
            if let Err(NetlinkProtoError::MalformedMessage { error, .. }) = reply {
                debug!(%error, "cannot parse an entry of a kernel table");
            } else {
                entries.extend(content_of(reply)?.and_then(&select));
            }
        }
        Ok(entries)
    }

    /// Returns the kernel's first reply to a request, or `None` if the kernel only acknowledges it.
    pub(crate) async fn request(
        &self,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> Result<Option<RouteNetlinkMessage>, rtnetlink::Error> {
        self.send(message, flags)?.next().await.map_or(Ok(None), content_of)
    }

    fn send(
        &self,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> Result<NetlinkResponseStream<RouteNetlinkMessage>, rtnetlink::Error> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | flags;
        let kernel = SocketAddr::new(0, 0);
        self.handle.request(request, kernel).map_err(rtnetlink::Error::NetlinkProtoError)
    }
}

/// Returns the message in a reply, or the error that it reports. The end of a dump has no message.
fn content_of(
    reply: Result<NetlinkMessage<RouteNetlinkMessage>, NetlinkProtoError>,
) -> Result<Option<RouteNetlinkMessage>, rtnetlink::Error> {
    match reply.map_err(rtnetlink::Error::NetlinkProtoError)?.payload {
        NetlinkPayload::InnerMessage(message) => Ok(Some(message)),
        NetlinkPayload::Error(error) => Err(rtnetlink::Error::NetlinkError(error)),
        NetlinkPayload::Done(done) if let Some(code @ ..0) = done.code => {
            Err(rtnetlink::Error::NetlinkError(ErrorMessage::new(code, Vec::new(), done.extended_ack)))
        }
        NetlinkPayload::Done(_) | NetlinkPayload::Noop | NetlinkPayload::Overrun(_) | _ => Ok(None),
    }
}

/// Evaluates to a function that returns the content of a reply of this kind, and `None` for any other.
macro_rules! reply {
    ($kind:ident) => {
        |reply| {
            if let rtnetlink::packet_route::RouteNetlinkMessage::$kind(content) = reply { Some(content) } else { None }
        }
    };
}
pub(crate) use reply;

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
    Some(Errno::from_raw(message.code.wrapping_neg()))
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
    fn links_are_listed_while_others_come_and_go() {
        testing::in_namespace(async |netlink, _| {
            for number in 0..100 {
                netlink.add_bridge(&format!("b{number}")).await.unwrap();
            }
            // Each new link makes the kernel mark a dump that is under way as interrupted.
            let adder = std::thread::spawn(|| {
                testing::runtime().block_on(async {
                    let other = Netlink::new().unwrap();
                    for number in 0..100 {
                        other.add_veth(&format!("one{number}"), &format!("other{number}")).await.unwrap();
                    }
                });
            });
            while !adder.is_finished() {
                assert!(netlink.all_links().await.unwrap().len() > 100);
            }
            adder.join().unwrap();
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
