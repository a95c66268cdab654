//! HTTP/3 state shared by all cores: the TLS configuration, the `Alt-Svc` header, and counters.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::HeaderValue;
use meridian_config::tls::Tls as TlsConfig;
use meridian_control_tls::client_tls::ClientTls;
use meridian_control_tls::config::H3;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::tickets::Ticketer;
use quinn::crypto::rustls::{NoInitialCipherSuite, QuicServerConfig};
use rustls::ServerConfig;

/// Max age of `Alt-Svc`, in seconds. Clients try TCP as well, so a stale entry costs little.
const ALT_SVC_MAX_AGE: u32 = 86_400;

pub struct Http3Shared {
    /// `Alt-Svc` (RFC 7838), with the port that clients use.
    pub alt_svc: HeaderValue,
    /// The same certificates and tickets as over TCP.
    pub(super) crypto: Arc<QuicServerConfig>,
    pub(super) tickets: Arc<Ticketer>,
    pub(super) handshake_timeout: Duration,
    /// Max concurrent handshakes per core from unvalidated addresses.
    pub(super) max_handshakes: usize,
    /// Open connections.
    pub connections: AtomicU64,
    /// Connection attempts by outcome, in the order of [`HandshakeOutcome::ALL`].
    pub handshakes: [AtomicU64; HandshakeOutcome::ALL.len()],
    /// Datagrams that arrived at the wrong core, and were handed over to the right one.
    pub handed_over: AtomicU64,
    /// Datagrams that arrived at the wrong core, and were dropped because the right core's queue
    /// was full.
    pub dropped: AtomicU64,
}

impl fmt::Debug for Http3Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http3Shared").field("announcement", &self.alt_svc).finish_non_exhaustive()
    }
}

impl Http3Shared {
    /// `port` is the port that clients connect to. `None`: HTTP/3 is disabled.
    ///
    /// # Errors
    /// If the crypto library lacks what QUIC needs.
    pub fn new(
        tls: &TlsConfig,
        client_tls: &ClientTls,
        port: u16,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if !tls.http3 {
            return Ok(None);
        }
        let mut server = ServerConfig::clone(&client_tls.config);
        server.alpn_protocols = vec![H3.to_vec()];
        let no_suite =
            |no_suite: NoInitialCipherSuite| rustls::Error::General(no_suite.to_string());
        let alt_svc = HeaderValue::from_str(&format!("h3=\":{port}\"; ma={ALT_SVC_MAX_AGE}"));
        Ok(Some(Arc::new(Self {
            alt_svc: alt_svc.expect("digits and ASCII are valid in a field"),
            crypto: Arc::new(QuicServerConfig::try_from(server).map_err(no_suite)?),
            tickets: Arc::clone(&client_tls.tickets),
            handshake_timeout: tls.handshake_timeout.get(),
            max_handshakes: usize::try_from(tls.max_handshakes.get()).unwrap_or(usize::MAX),
            connections: AtomicU64::new(0),
            handshakes: Default::default(),
            handed_over: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
        })))
    }

    /// Counts an attempt to open a connection.
    pub(super) fn record_handshake(&self, outcome: HandshakeOutcome) {
        let found =
            HandshakeOutcome::ALL.iter().zip(&self.handshakes).find(|(one, _)| **one == outcome);
        if let Some((_, count)) = found {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The outcome of a connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandshakeOutcome {
    /// The connection was established.
    Open,
    /// The client had to validate its address first.
    Unvalidated,
    /// There are too many connections, or the node is stopping.
    Refused,
    /// `tls.handshake_timeout` expired.
    TimedOut,
    /// The client sent invalid data, or rejected the handshake.
    Failed,
    /// There is no certificate for the SNI name.
    NoCertificate,
    /// The client disconnected.
    ClientClosed,
}

impl HandshakeOutcome {
    /// All outcomes.
    pub const ALL: [Self; 7] = [
        Self::Open,
        Self::Unvalidated,
        Self::Refused,
        Self::TimedOut,
        Self::Failed,
        Self::NoCertificate,
        Self::ClientClosed,
    ];

    /// The label value in metrics.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Unvalidated => "address_unproven",
            Self::Refused => "refused",
            Self::TimedOut => "handshake_timeout",
            Self::Failed => "failed",
            Self::NoCertificate => "no_certificate",
            Self::ClientClosed => "client_left",
        }
    }
}
