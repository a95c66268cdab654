//! The address of a listener: `http://host:port` or `https://host:port`.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use http::HeaderValue;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::roots;
use meridian_control_wire::base_url::BaseUrl;

/// A listener, written `http://127.0.0.1:8081`, without a path.
#[derive(Debug, Clone)]
pub struct Endpoint {
    address: String,
    /// The TLS connector, for `https`.
    tls: Option<Connector>,
    /// The `Authorization` value to send after a 401 from an admin listener.
    pub(crate) credentials: Option<Box<HeaderValue>>,
}

impl PartialEq for Endpoint {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address && self.tls.is_some() == other.tls.is_some()
    }
}

impl Eq for Endpoint {}

impl Endpoint {
    /// `host:port`, for connecting.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The `Host` that a browser sends. With a default port, it would have its own cached responses.
    pub(crate) fn host(&self) -> &str {
        let default_port = if self.tls.is_some() { ":443" } else { ":80" };
        self.address.strip_suffix(default_port).unwrap_or(&self.address)
    }

    /// Sends `token` if this admin listener requires one.
    #[must_use]
    pub fn with_token(self, token: Option<&str>) -> Self {
        let mut credentials = token.and_then(|token| format!("Bearer {token}").parse().ok());
        credentials.iter_mut().for_each(|value: &mut HeaderValue| value.set_sensitive(true));
        Self { credentials: credentials.map(Box::new), ..self }
    }

    /// Verifies an `https` server with `connector`, as for a node of a cluster.
    #[must_use]
    pub fn with_connector(self, connector: Connector) -> Self {
        Self { tls: self.tls.map(|_system| connector), ..self }
    }

    /// The TLS connector, if the scheme is `https`.
    pub(crate) fn tls(&self) -> Option<&Connector> {
        self.tls.as_ref()
    }

    /// Verifies an `https` server against the CA certificates in `file` instead of the system's.
    ///
    /// # Errors
    /// If the file has no usable certificate.
    pub fn with_ca_file(self, file: &Path) -> Result<Self, String> {
        if self.tls.is_none() {
            return Ok(self);
        }
        let tls = build_connector(&self.address, Some(file));
        let tls = tls.map_err(|error| format!("--ca {}: {error}", file.display()))?;
        Ok(Self { tls: Some(tls), ..self })
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let base: BaseUrl = text.parse().map_err(|rule| format!("{text:?} {rule}"))?;
        let address = base.address();
        let tls = base.is_https().then(|| build_connector(&address, None)).transpose();
        Ok(Self {
            tls: tls.map_err(|error| format!("{text:?}: {error}"))?,
            address,
            credentials: None,
        })
    }
}

/// Builds a TLS connector for `address` that offers HTTP/2.
fn build_connector(address: &str, ca_file: Option<&Path>) -> Result<Connector, TlsError> {
    let roots = ca_file.map_or_else(roots::system_roots, roots::from_file)?;
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    Connector::new(for_origins(roots, None, true)?, host)
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::Endpoint;

    #[test]
    fn the_host_has_no_default_port() {
        let rows = [
            ("https://edge", "edge"),
            ("http://edge:80", "edge"),
            ("http://edge:443", "edge:443"),
            ("https://[::1]:8443", "[::1]:8443"),
        ];
        for (text, want) in rows {
            assert_eq!(text.parse::<Endpoint>().unwrap().host(), want, "{text}");
        }
    }

    #[test]
    fn endpoints_are_urls_without_a_path() {
        let rows = [
            ("http://127.0.0.1:8081", Some("127.0.0.1:8081")),
            ("http://127.0.0.1:8081/", Some("127.0.0.1:8081")),
            ("http://[::1]:8081", Some("[::1]:8081")),
            ("http://edge", Some("edge:80")),
            ("https://edge", Some("edge:443")),
            ("http://edge/path", None),
            ("http://edge/?q", None),
            ("http://edge:80800", None),
            ("edge:80", None),
            ("", None),
        ];
        for (text, want) in rows {
            let parsed = text.parse::<Endpoint>().ok();
            assert_eq!(parsed.as_ref().map(Endpoint::address), want, "{text}");
        }
    }
}
