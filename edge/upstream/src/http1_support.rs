//! Recognises a TLS origin that speaks only HTTP/2, as gRPC servers do. Otherwise any GET would fail
//! there, and open the circuit breaker for its calls.
//!
//! # Invariants
//! - The first evidence decides: an origin that has once accepted HTTP/1.1 keeps it.

use std::sync::OnceLock;

use meridian_control_tls::config::HTTP11;
use meridian_control_tls::connect::ClientTlsStream;
use meridian_control_tls::handshake::HandshakeError;
use meridian_edge_http::http1::limits::ParseError;

use crate::http1::ExchangeError;

#[derive(Debug, Default)]
pub(crate) struct Http1Support(OnceLock<bool>);

impl Http1Support {
    pub(crate) fn is_missing(&self) -> bool {
        self.0.get() == Some(&false)
    }

    /// A handshake that selects no protocol shows nothing: both kinds of servers do that.
    pub(crate) fn record_handshake<S>(&self, result: &Result<ClientTlsStream<S>, HandshakeError>) {
        let is_supported = match result {
            Ok(stream) if stream.get_ref().1.alpn_protocol() == Some(HTTP11) => true,
            Err(HandshakeError::Alert(alert)) if alert.contains("NoApplicationProtocol") => false,
            Ok(_) | Err(_) => return,
        };
        self.0.get_or_init(|| is_supported);
    }

    pub(crate) fn record_exchange<T>(&self, result: &Result<T, ExchangeError>) {
        let is_supported = match result {
            Ok(_) => true,
            Err(ExchangeError::Closed(error))
                if HandshakeError::from_late_alert(error).is_none() =>
            {
                false
            }
            Err(ExchangeError::Invalid(ParseError::Malformed(_))) => false,
            Err(_) => return,
        };
        self.0.get_or_init(|| is_supported);
    }
}
