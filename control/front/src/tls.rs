//! HTTPS of a front door: the same certificates, session tickets and HTTP/3 as at edges.
//!
//! All its addresses for clients tell TLS from clear text by the first byte, and take both.

use std::sync::Arc;

use meridian_config::control::Front;
use meridian_control_node::server_tls::Tls;
use meridian_control_node::stream::Handshake;
use meridian_control_node::sys;
use meridian_control_tls::client_tls::ClientTls;
use meridian_control_tls::error::TlsError;
use meridian_control_wire::problem::ErrorCode;

use crate::refusal::Refusal;

/// What all addresses for clients share.
#[derive(Debug)]
pub(crate) struct Secured {
    listener: Tls,
    /// What clients get.
    pub(crate) shown: ClientTls,
}

impl Secured {
    /// Reads the certificates. `None`: there is no `[tls]`.
    pub(crate) fn read(config: &Front) -> Result<Option<Self>, TlsError> {
        let Some(tls) = &config.tls else { return Ok(None) };
        let (files, state) = (&config.certificate, config.state.as_deref());
        let shown = ClientTls::read(tls, files, state, sys::wall(), sys::wall)?;
        let server = Arc::clone(&shown.config);
        let mut listener = Tls::new(move || Arc::clone(&server));
        listener.handshake_timeout = tls.handshake_timeout.get();
        listener.max_handshakes = usize::try_from(tls.max_handshakes.get()).unwrap_or(usize::MAX);
        Ok(Some(Self { listener, shown }))
    }

    /// For the limits of a listener.
    pub(crate) fn listener(&self) -> Tls {
        self.listener.clone()
    }

    /// Refuses a request for a host with another certificate than the one that its connection was opened
    /// for (RFC 9113 §9.1.1).
    pub(crate) fn refuse_other_host(
        &self,
        host: Option<String>,
        handshake: &Handshake,
    ) -> Result<(), Refusal> {
        let opened = handshake.server_name.as_deref();
        if host.is_none_or(|host| self.shown.names.covers(opened, &host)) {
            return Ok(());
        }
        let detail =
            "this connection was opened for a host with another certificate: open a new one";
        Err(Refusal::new(ErrorCode::Misdirected, detail))
    }
}
