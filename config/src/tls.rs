//! HTTPS for clients: `[tls]` and `[[certificate]]` of edges and front doors, and the TLS settings
//! of a site.
//!
//! Checks paths, not files: the node that serves a certificate checks whether it is usable.

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, check_port_conflict, check_range, check_timeout};
use crate::role::resolve;
use crate::units::{HumanDuration, deserialize_listen};
use crate::violation::{KeyPath, Violation};

/// HTTPS for clients, on a listener of its own: TLS 1.2 and 1.3, with HTTP/1.1 and HTTP/2. It needs
/// a source of certificates: `[[certificate]]`, `local_authority`, an edge's `[acme]`, or an
/// `encryption_key_file` for those that the control plane orders. Without this table there is no
/// HTTPS.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Tls {
    /// The listener for HTTPS. Port 0 selects a free port.
    /// Example: `"127.0.0.1:8443"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub listen: SocketAddr,
    /// The port that clients connect to, if it differs from that of `listen`, as with containers.
    /// Redirects use it.
    /// Default: the port of `listen`.
    /// Example: `443`
    #[serde(default)]
    pub public_port: Option<NonZeroU16>,
    /// The oldest TLS version that clients may use.
    #[serde(default)]
    pub min_version: TlsVersion,
    /// Serves HTTP/3 over UDP, on the port of `listen`. HTTPS responses announce it in `Alt-Svc`.
    #[serde(default)]
    pub http3: bool,
    /// Timeout for a TLS handshake, from the start of the connection.
    /// Range: 10ms to 5m.
    #[serde(default = "default_handshake_timeout")]
    pub handshake_timeout: HumanDuration,
    /// Maximum number of concurrent handshakes, per core on an edge and per listener on a front
    /// door. Further ones wait.
    /// Range: 1 to 65536.
    #[serde(default = "default_max_handshakes")]
    pub max_handshakes: NonZeroU32,
    /// The directory of a local CA, like that of `meridian up`, which issues certificates on
    /// demand: for `localhost` and its subdomains, and for the hosts of sites with
    /// `certificate = "local"`.
    /// Example: `"ca"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_authority: Option<PathBuf>,
}

fn default_handshake_timeout() -> HumanDuration {
    HumanDuration::secs(10) // same as for request headers
}

fn default_max_handshakes() -> NonZeroU32 {
    NonZeroU32::new(256).unwrap_or(NonZeroU32::MIN) // 0.1 s of CPU time, which bounds the delay for other requests
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
pub enum TlsVersion {
    /// TLS 1.2.
    #[default]
    #[serde(rename = "1.2")]
    Tls12,
    /// TLS 1.3.
    #[serde(rename = "1.3")]
    Tls13,
}

/// A certificate from files, which is served for the names that it contains. There may be any
/// number. The files are checked every 10 seconds, and a change takes effect once they are complete
/// and valid. Requires `[tls]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct CertificateFiles {
    /// The PEM file with the certificate, followed by its intermediate certificates.
    /// Example: `"shop.pem"`
    pub chain: PathBuf,
    /// The PEM file with its private key, without a passphrase. Only the node's user may read it,
    /// or also its group if root owns it. Files in `/run/secrets` may have any mode.
    /// Example: `"shop.key"`
    pub key: PathBuf,
}

/// What a site does with cleartext requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClearText {
    /// Serve them.
    #[default]
    Allow,
    /// Redirect to the same URL over HTTPS (308).
    Redirect,
    /// Reject them (403).
    Only,
}

/// Where the certificate of a site comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateSource {
    /// A `[[certificate]]` of the node.
    #[default]
    Files,
    /// One is ordered for the site's hosts, for example from Let's Encrypt. A single edge needs
    /// `[acme]`. A control plane needs it at the replicas, and must have the site
    /// (`meridian config put site/NAME`).
    Acme,
    /// The CA in `tls.local_authority` issues one for each host.
    Local,
}

/// Checks `[tls]` and `[[certificate]]` of a node. `listeners` are its other listeners, by
/// configuration key. `has_encryption_key` is true if it also receives certificates from the
/// control plane. `encryption_key_file` is the name of the setting that enables that, for error
/// messages.
pub(crate) fn check(
    at: &KeyPath<'_>,
    tls: Option<&Tls>,
    certificates: &[CertificateFiles],
    listeners: &[(&str, SocketAddr)],
    encryption_key_file: &str,
    has_encryption_key: bool,
    errors: &mut Vec<Violation>,
) {
    for (index, certificate) in certificates.iter().enumerate() {
        let here = at.key("certificate").index(index);
        check_path(&here.key("chain"), &certificate.chain, errors);
        check_path(&here.key("key"), &certificate.key, errors);
        if tls.is_none() {
            let rule = "needs a [tls] with listen, the address for HTTPS";
            errors.push(here.error(rule).with(&at.key("tls")));
        }
    }
    let Some(tls) = tls else { return };
    let here = at.key("tls");
    if let Some(dir) = &tls.local_authority {
        check_path(&here.key("local_authority"), dir, errors);
    } else if certificates.is_empty() && !has_encryption_key {
        let rule = format!(
            "needs a [[certificate]] with chain and key, or {encryption_key_file} for certificates \
             that the control plane orders"
        );
        errors.push(here.error(rule).with(&at.key("certificate")));
    }
    for (key, address) in listeners {
        check_port_conflict(&here.key("listen"), tls.listen, &at.key(key), *address, errors);
    }
    check_timeout(
        &here.key("handshake_timeout"),
        tls.handshake_timeout,
        HumanDuration::secs(300),
        errors,
    );
    let max = NonZeroU32::new(65_536).unwrap_or(NonZeroU32::MAX);
    check_range(&here.key("max_handshakes"), tls.max_handshakes, NonZeroU32::MIN, max, errors);
}

/// Resolves relative paths against `dir`.
pub(crate) fn resolve_files(
    tls: Option<&mut Tls>,
    certificates: &mut [CertificateFiles],
    dir: &Path,
) {
    if let Some(authority) = tls.and_then(|tls| tls.local_authority.as_mut()) {
        resolve(authority, dir);
    }
    for CertificateFiles { chain, key } in certificates {
        resolve(chain, dir);
        resolve(key, dir);
    }
}
