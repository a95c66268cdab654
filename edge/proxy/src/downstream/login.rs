//! Clients that log in with NTLM or Negotiate: which requests bypass the cache, and which may use a
//! pinned origin connection (`meridian_edge_upstream::pinned`).
//!
//! # Invariants
//! - Only a connection that carries one client gets pinned connections. On any other, the
//!   credentials apply to their own request, and the origin connection is closed afterwards.
//! - A client and a function never use each other's pinned connection: a function may log in with
//!   other credentials, or share what it fetches.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use http::{HeaderMap, Version};
use meridian_edge_http::connection_auth::{has_connection_auth, is_single_client};
use meridian_edge_http::server::connection::Connection;
use meridian_edge_upstream::pin_key::PinOwner;

/// The logins of one client connection, attached to it at the first one.
#[derive(Debug, Default)]
pub(crate) struct ConnectionLogins {
    client: OnceLock<Arc<PinOwner>>,
    function: OnceLock<Arc<PinOwner>>,
    /// A front door uses this connection for one client only.
    is_dedicated: AtomicBool,
}

/// The kind of sender of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SenderKind {
    /// A trusted proxy, a front door or another edge.
    pub(crate) is_proxy: bool,
    pub(crate) is_function: bool,
}

/// The login state of a request whose response is private to its client.
#[derive(Debug)]
pub(crate) enum Login {
    Pinned(Arc<PinOwner>),
    /// The client connection may carry other clients, so no origin connection is pinned to it.
    Unpinned,
}

impl ConnectionLogins {
    pub(crate) fn mark_dedicated(connection: &Connection) {
        connection.attach::<Self>().is_dedicated.store(true, Ordering::Relaxed);
    }

    /// Whether a request must bypass the cache. After a login, requests have no `Authorization` that would show it.
    pub(crate) fn is_private(
        connection: &Connection,
        sender: SenderKind,
        headers: &HeaderMap,
    ) -> bool {
        let logins = connection.find_attachment::<Self>();
        (logins.is_some_and(|logins| logins.client.get().is_some()) && !sender.is_function)
            || has_connection_auth(headers)
    }

    /// The login of a request, if it is private.
    pub(crate) fn find_login(
        connection: &Connection,
        sender: SenderKind,
        version: Version,
        headers: &HeaderMap,
    ) -> Option<Login> {
        if !Self::is_private(connection, sender, headers) {
            return None;
        }
        let logins = connection.attach::<Self>();
        let is_direct = !sender.is_proxy && is_single_client(version, headers);
        if !is_direct && !logins.is_dedicated.load(Ordering::Relaxed) {
            return Some(Login::Unpinned);
        }
        let owner = if sender.is_function { &logins.function } else { &logins.client };
        Some(Login::Pinned(Arc::clone(owner.get_or_init(Arc::default))))
    }
}
