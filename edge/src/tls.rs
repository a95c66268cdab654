//! HTTPS for clients: certificates by name, session tickets, and how handshakes have ended.
//!
//! Certificates and tickets are those of [`ClientTls`], which front doors have, too.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::tls::Tls as TlsConfig;
use meridian_control_node::http3::offer::Http3;
use meridian_control_node::sys;
use meridian_control_tls::client_roots::ClientRoots;
use meridian_control_tls::client_tls::ClientTls;
use meridian_control_tls::names::Names;
use rustls::ServerConfig;

use crate::error::RunError;

/// What all cores need for HTTPS.
pub(crate) struct Tls {
    /// Its limits.
    pub(crate) limits: TlsConfig,
    /// Certificates by name.
    pub(crate) names: Arc<Names>,
    /// All that clients get.
    pub(crate) shown: ClientTls,
    /// In the order of [`Ending::ALL`].
    pub(crate) endings: [AtomicU64; Ending::ALL.len()],
    /// Open connections.
    pub(crate) connections: AtomicU64,
    /// HTTP/3, if that is offered.
    pub(crate) http3: Option<Arc<Http3>>,
}

impl Tls {
    /// Reads certificates and secrets. `None`: the edge has no `[tls]`.
    ///
    /// # Errors
    /// If a certificate cannot be used.
    pub(crate) fn new(config: &EdgeConfig, now: SystemTime) -> Result<Option<Arc<Self>>, RunError> {
        let Some(tls) = &config.tls else { return Ok(None) };
        let state = config.control.as_ref().and_then(|control| control.state.as_deref());
        let now = since_1970(now);
        let shown = ClientTls::read(tls, &config.certificate, state, now, sys::wall)?;
        let port = tls.public_port.map_or(tls.listen.port(), NonZeroU16::get);
        Ok(Some(Arc::new(Self {
            limits: tls.clone(),
            names: Arc::clone(&shown.names),
            endings: Default::default(),
            connections: AtomicU64::new(0),
            http3: Http3::new(tls, &shown, port)?,
            shown,
        })))
    }

    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.shown.config)
    }

    /// Counts a handshake.
    pub(crate) fn count(&self, ending: Ending) {
        let counted = Ending::ALL.iter().zip(&self.endings).find(|(one, _)| **one == ending);
        if let Some((_, count)) = counted {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a connection until the guard is dropped.
    pub(crate) fn open(self: &Arc<Self>) -> Open {
        self.connections.fetch_add(1, Ordering::Relaxed);
        Open(Arc::clone(self))
    }
}

/// The CAs of a site that requires client certificates.
///
/// # Errors
/// If it has none that can be used: the site must not be served without the check.
pub(crate) fn read_client_roots(site: &SiteConfig) -> Result<Option<Arc<ClientRoots>>, RunError> {
    let Some(table) = &site.client_certificates else { return Ok(None) };
    let roots = ClientRoots::from_pem(table.roots_pem.as_deref().unwrap_or_default());
    roots.map(|roots| Some(Arc::new(roots))).map_err(|error| RunError::Config {
        key: format!("site {}: client_certificates", site.name),
        value: error.to_string(),
        rule: "needs the certificate of a CA in PEM format",
    })
}

/// An open connection.
pub(crate) struct Open(Arc<Tls>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(crate) fn since_1970(now: SystemTime) -> Duration {
    now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// How a handshake has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// A new session.
    Full,
    /// A session goes on.
    Resumed,
    /// `tls.handshake_timeout` was over.
    Late,
    /// The client sent something else, or refuses what it got.
    Failed,
    /// There is no certificate for the name that the client asked for.
    NoCertificate,
    /// The client spoke HTTP without TLS.
    ClearText,
    /// The client left, as port scanners and some load balancers do.
    Gone,
}

impl Ending {
    pub(crate) const ALL: [Self; 7] = [
        Self::Full,
        Self::Resumed,
        Self::Late,
        Self::Failed,
        Self::NoCertificate,
        Self::ClearText,
        Self::Gone,
    ];

    /// Its name in metrics.
    pub(crate) const fn token(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Resumed => "resumed",
            Self::Late => "handshake_timeout",
            Self::Failed => "failed",
            Self::NoCertificate => "no_certificate",
            Self::ClearText => "clear_text",
            Self::Gone => "client_left",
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
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, ClientConnection, HandshakeKind, ServerConnection};

    use super::*;
    use crate::sys::clock::{Clock, SystemClock};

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
        let now = since_1970(SystemClock.now().wall);
        let authority = Authority::new("test", Scope::Everything, now).unwrap();
        let identity = authority.issue(&["a.example"], Duration::from_secs(86_400), now).unwrap();
        let file = folder.path().join("both.pem");
        fs::write(&file, identity.chain + &identity.key).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        let roots = roots::only(authority.certificate.as_bytes()).unwrap();
        let state = format!("state = {:?}", folder.path());
        for (state, after_restart) in
            [(state.as_str(), HandshakeKind::Resumed), ("", HandshakeKind::Full)]
        {
            let client = Arc::new(for_origins(Arc::clone(&roots), None, false).unwrap());
            let before = edge(folder.path(), state);
            assert_eq!(shake(&client, &before), HandshakeKind::Full);
            assert_eq!(shake(&client, &before), HandshakeKind::Resumed);
            before.shown.renew(since_1970(SystemClock.now().wall));
            assert_eq!(shake(&client, &edge(folder.path(), state)), after_restart, "{state}");
        }
    }
}
