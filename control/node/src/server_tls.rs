//! The TLS configuration of a listener, and its handshake limits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;

/// The TLS configuration and handshake limits of a listener.
#[derive(Clone)]
pub struct Tls {
    config: Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>,
    /// Max duration of a handshake, from its first byte.
    pub handshake_timeout: Duration,
    /// Max concurrent handshakes; further ones wait.
    pub max_handshakes: usize,
}

impl Tls {
    /// Uses the default limits. `config` is called for each handshake.
    pub fn new(config: impl Fn() -> Arc<ServerConfig> + Send + Sync + 'static) -> Self {
        let config = Arc::new(config);
        Self { config, handshake_timeout: Duration::from_secs(10), max_handshakes: 256 }
    }

    /// The configuration for a handshake that begins now.
    pub fn config(&self) -> Arc<ServerConfig> {
        (self.config)()
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("handshake_timeout", &self.handshake_timeout)
            .field("max_handshakes", &self.max_handshakes)
            .finish_non_exhaustive()
    }
}
