//! HTTPS for clients: certificates by name, session tickets, and handshake counters.
//!
//! Certificates and tickets come from [`ClientTls`], which front doors use, too.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::tls::Tls as TlsConfig;
use meridian_control_node::sys;
use meridian_control_tls::cert_resolver::CertResolver;
use meridian_control_tls::client_roots::ClientRoots;
use meridian_control_tls::client_tls::ClientTls;
use meridian_edge_base::error::RunError;
use meridian_edge_http::http3::shared::Http3Shared;
use rustls::ServerConfig;

/// The HTTPS state that all cores share.
pub struct Tls {
    /// Limits from the configuration.
    pub(crate) limits: TlsConfig,
    /// Certificates by name.
    pub names: Arc<CertResolver>,
    /// Certificates and session tickets for clients.
    pub client_tls: ClientTls,
    /// Handshake counters, in the order of [`TlsHandshakeOutcome::ALL`].
    pub handshakes: [AtomicU64; TlsHandshakeOutcome::ALL.len()],
    /// Open connections.
    pub connections: AtomicU64,
    /// HTTP/3, if that is offered.
    pub http3: Option<Arc<Http3Shared>>,
}

impl Tls {
    /// Reads certificates and secrets. `None`: the edge has no `[tls]`.
    ///
    /// # Errors
    /// If a certificate cannot be used.
    pub fn new(config: &EdgeConfig, now: SystemTime) -> Result<Option<Arc<Self>>, RunError> {
        let Some(tls) = &config.tls else { return Ok(None) };
        let state = config.control.as_ref().and_then(|control| control.state.as_deref());
        let now = unix_time(now);
        let client_tls = ClientTls::read(tls, &config.certificate, state, now, sys::wall)?;
        let port = tls.public_port.map_or(tls.listen.port(), NonZeroU16::get);
        Ok(Some(Arc::new(Self {
            limits: tls.clone(),
            names: Arc::clone(&client_tls.names),
            handshakes: Default::default(),
            connections: AtomicU64::new(0),
            http3: Http3Shared::new(tls, &client_tls, port)?,
            client_tls,
        })))
    }

    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.client_tls.config)
    }

    pub(crate) fn count_handshake(&self, outcome: TlsHandshakeOutcome) {
        let counter = TlsHandshakeOutcome::ALL
            .iter()
            .zip(&self.handshakes)
            .find(|(other, _)| **other == outcome);
        if let Some((_, count)) = counter {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a connection until the guard is dropped.
    pub(crate) fn track_connection(self: &Arc<Self>) -> TlsConnectionGuard {
        self.connections.fetch_add(1, Ordering::Relaxed);
        TlsConnectionGuard(Arc::clone(self))
    }
}

/// The CAs of a site that requires client certificates.
///
/// # Errors
/// If the site has no usable CA: it must not be served without the check.
pub fn read_client_roots(site: &SiteConfig) -> Result<Option<Arc<ClientRoots>>, RunError> {
    let Some(table) = &site.client_certificates else { return Ok(None) };
    let roots = ClientRoots::from_pem(table.roots_pem.as_deref().unwrap_or_default());
    roots.map(|roots| Some(Arc::new(roots))).map_err(|error| RunError::Config {
        key: format!("site {}: client_certificates", site.name),
        value: error.to_string(),
        rule: "needs the certificate of a CA in PEM format",
    })
}

/// Counts a TLS connection as open until it is dropped.
pub(crate) struct TlsConnectionGuard(Arc<Tls>);

impl Drop for TlsConnectionGuard {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

pub fn unix_time(now: SystemTime) -> Duration {
    now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsHandshakeOutcome {
    /// A new session.
    Full,
    /// A resumed session.
    Resumed,
    /// `tls.handshake_timeout` expired.
    TimedOut,
    /// The client sent invalid data, or rejected the handshake.
    Failed,
    /// There is no certificate for the requested server name.
    NoCertificate,
    /// The client spoke HTTP without TLS.
    ClearText,
    /// The client closed the connection, as port scanners and some load balancers do.
    ClientClosed,
}

impl TlsHandshakeOutcome {
    pub const ALL: [Self; 7] = [
        Self::Full,
        Self::Resumed,
        Self::TimedOut,
        Self::Failed,
        Self::NoCertificate,
        Self::ClearText,
        Self::ClientClosed,
    ];

    /// The label used in metrics.
    pub const fn token(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Resumed => "resumed",
            Self::TimedOut => "handshake_timeout",
            Self::Failed => "failed",
            Self::NoCertificate => "no_certificate",
            Self::ClearText => "clear_text",
            Self::ClientClosed => "client_left",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use meridian_control_tls::authority::{Authority, Scope};
    use meridian_control_tls::config::for_origins;
    use meridian_control_tls::roots;
    use meridian_edge_base::sys::clock::Clock;
    use meridian_edge_http::clock::SystemClock;
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, ClientConnection, HandshakeKind, ServerConnection};

    use super::*;

    fn edge(folder: &Path, state: &str) -> Arc<Tls> {
        let text = format!(
            "name = \"e\"\nregion = \"fra\"\nlisten = \"127.0.0.1:1\"\nadmin = \"127.0.0.1:2\"\n\
             [tls]\nlisten = \"127.0.0.1:3\"\n[[certificate]]\nchain = {:?}\nkey = {0:?}\n\
             [control]\nreplicas = [\"c\"]\ntoken_file = \"t\"\n{state}",
            folder.join("both.pem")
        );
        Tls::new(&toml::from_str(&text).unwrap(), SystemClock.now().wall).unwrap().unwrap()
    }

    /// Makes a handshake in memory.
    fn shake(client: &Arc<ClientConfig>, tls: &Tls) -> HandshakeKind {
        let name = ServerName::try_from("a.example").unwrap();
        let mut client = ClientConnection::new(Arc::clone(client), name).unwrap();
        let mut server = ServerConnection::new(tls.config()).unwrap();
        while client.wants_write() || server.wants_write() {
            let (mut asked, mut said) = (Vec::new(), Vec::new());
            client.write_tls(&mut asked).unwrap();
            let mut asked = &asked[..];
            while !asked.is_empty() {
                server.read_tls(&mut asked).unwrap();
                server.process_new_packets().unwrap();
            }
            server.write_tls(&mut said).unwrap();
            let mut said = &said[..];
            while !said.is_empty() {
                client.read_tls(&mut said).unwrap();
                client.process_new_packets().unwrap();
            }
        }
        server.handshake_kind().unwrap()
    }

    #[test]
    fn sessions_resume_after_a_restart_if_there_is_a_folder_for_secrets() {
        let folder = tempfile::tempdir().unwrap();
        let now = unix_time(SystemClock.now().wall);
        let authority = Authority::new("test", Scope::Everything, now).unwrap();
        let identity = authority.issue(&["a.example"], Duration::from_hours(24), now).unwrap();
        let file = folder.path().join("both.pem");
        fs::write(&file, identity.chain + &identity.key).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        let roots = roots::from_pem(authority.certificate.as_bytes()).unwrap();
        let state = format!("state = {:?}", folder.path());
        for (state, after_restart) in
            [(state.as_str(), HandshakeKind::Resumed), ("", HandshakeKind::Full)]
        {
            let client = Arc::new(for_origins(Arc::clone(&roots), None, false).unwrap());
            let before = edge(folder.path(), state);
            assert_eq!(shake(&client, &before), HandshakeKind::Full);
            assert_eq!(shake(&client, &before), HandshakeKind::Resumed);
            before.client_tls.renew(unix_time(SystemClock.now().wall));
            assert_eq!(shake(&client, &edge(folder.path(), state)), after_restart, "{state}");
        }
    }
}
