//! HTTPS of a front door: the same certificates, session tickets and HTTP/3 as at edges.
//!
//! All client listeners accept both TLS and plain HTTP, and detect TLS by the first byte.

use std::sync::Arc;

use meridian_config::control::Front;
use meridian_control_node::server_tls::Tls;
use meridian_control_node::stream::Handshake;
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::client_tls::ClientTls;
use meridian_control_tls::error::TlsError;
use meridian_control_wire::problem::ErrorCode;

/// The TLS state that all client listeners share.
#[derive(Debug)]
pub(crate) struct FrontTlsState {
    listener: Tls,
    /// The certificates and session ticket keys.
    pub(crate) certs: ClientTls,
}

impl FrontTlsState {
    /// Reads the certificates. `None`: there is no `[tls]`.
    pub(crate) fn read(config: &Front) -> Result<Option<Self>, TlsError> {
        let Some(tls) = &config.tls else { return Ok(None) };
        let files = &config.certificate;
        let state = config.state.as_deref();
        let certs = ClientTls::read(tls, files, state, sys::wall(), sys::wall)?;
        let server = Arc::clone(&certs.config);
        let mut listener = Tls::new(move || Arc::clone(&server));
        listener.handshake_timeout = tls.handshake_timeout.get();
        listener.max_handshakes = usize::try_from(tls.max_handshakes.get()).unwrap_or(usize::MAX);
        Ok(Some(Self { listener, certs }))
    }

    /// The TLS settings for a listener.
    pub(crate) fn listener(&self) -> Tls {
        self.listener.clone()
    }

    /// Rejects a request whose host is not covered by the certificate of its connection (RFC 9113
    /// §9.1.1).
    pub(crate) fn check_host(
        &self,
        host: Option<String>,
        handshake: &Handshake,
    ) -> Result<(), ApiError> {
        let server_name = handshake.server_name.as_deref();
        if host.is_none_or(|host| self.certs.names.covers(server_name, &host)) {
            return Ok(());
        }
        let detail =
            "this connection was opened for a host with another certificate: open a new one";
        Err(ApiError::new(ErrorCode::Misdirected, detail))
    }
}
