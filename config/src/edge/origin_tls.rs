//! TLS to an origin.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::check_path;
use crate::role::resolve;
use crate::units::Host;
use crate::violation::{KeyPath, Violation};

/// The value of `roots` that selects the system's trusted CAs.
const SYSTEM: &str = "system";

/// The scheme of a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Scheme {
    /// Cleartext HTTP.
    Http,
    /// HTTP over TLS.
    Https,
}

impl Scheme {
    /// The scheme as written in a URL.
    pub const fn token(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

/// HTTPS to this origin. Without this table its connections are cleartext. Certificate verification
/// cannot be turned off: for a self-signed certificate, use `roots`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct OriginTls {
    /// With `false`, the table is ignored. This lets an environment variable turn TLS on or off.
    pub enabled: bool,
    /// The name that the origin's certificate must have. It is also sent as SNI.
    /// Default: the host of `origin.authority`.
    /// Example: `"shop.example"`
    pub name: Option<Host>,
    /// The trusted CAs: `"system"` for those of this machine (or Mozilla's, if it has none), or a
    /// PEM file. A self-signed certificate is its own CA.
    pub roots: PathBuf,
    /// The content of such a PEM file, in place of `roots`.
    /// Example: `"-----BEGIN CERTIFICATE-----..."`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roots_pem: Option<String>,
    /// A client certificate for an origin that requires mTLS: `NAME` for the files `NAME.pem` and
    /// `NAME.key`. Only the edge's user may read the key.
    /// Example: `"to-origin"`
    pub identity: Option<PathBuf>,
    /// Offers HTTP/2 for all requests, not only for gRPC. That saves handshakes with a distant
    /// origin, but if the origin closes a connection because of one request, others fail too. Set
    /// it for an origin that speaks only HTTP/2.
    pub http2: bool,
    /// After a POST over HTTP/1.1, each core keeps an unused connection ready for a minute, so that
    /// the next one needs no handshake. Only for servers such as nginx and Node.js: in gunicorn or
    /// Cheroot, each would occupy a thread.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub spare_connection: bool,
    /// The scheme that is reported to the origin for all clients, in `X-Forwarded-Proto`
    /// and `Origin`. Use it for an application that insists on HTTPS behind an edge
    /// that serves cleartext.
    /// Default: the scheme that each client uses.
    /// Example: `"https"`
    pub client_scheme: Option<Scheme>,
}

impl Default for OriginTls {
    fn default() -> Self {
        Self {
            enabled: true,
            name: None,
            roots: SYSTEM.into(),
            roots_pem: None,
            identity: None,
            http2: false,
            spare_connection: false,
            client_scheme: None,
        }
    }
}

impl OriginTls {
    /// The file with the trusted CAs; `None`: use the system's.
    pub fn roots_file(&self) -> Option<&Path> {
        (self.roots.as_os_str() != SYSTEM).then_some(&self.roots)
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Some(name) = &self.name
            && name.as_str().contains([':', '[', ']'])
            && name.as_str().trim_matches(['[', ']']).parse::<IpAddr>().is_err()
        {
            let rule = "must be a host name or an IP address, without a port";
            errors.push(at.key("name").invalid(name, rule));
        }
        check_path(&at.key("roots"), &self.roots, errors);
        if self.roots_pem.is_some() && self.roots_file().is_some() {
            errors.push(at.key("roots_pem").error("cannot be combined with roots"));
        }
        if let Some(identity) = &self.identity {
            check_path(&at.key("identity"), identity, errors);
        }
    }

    /// Resolves relative paths against `dir`.
    pub fn resolve(&mut self, dir: &Path) {
        if self.roots_file().is_some() {
            resolve(&mut self.roots, dir);
        }
        if let Some(identity) = &mut self.identity {
            resolve(identity, dir);
        }
    }
}
