//! An external web server as the origin of `up`: its URL, its TLS settings, and a reachability
//! check.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, absolute};
use std::time::Duration;

use meridian_config::edge::origin_tls::{OriginTls, Scheme};
use meridian_config::units::Address;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::handshake::HandshakeError;
use meridian_control_tls::roots;
use meridian_control_wire::base_url::BaseUrl;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout of the reachability check.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Max time for the first bytes of the home page.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebServer {
    pub address: Address,
    /// The TLS settings, for an `https://` URL.
    pub tls: Option<OriginTls>,
    /// Whether the URL is `h2c://`.
    pub h2c: bool,
}

impl WebServer {
    /// Parses a URL without a path.
    ///
    /// # Errors
    /// Why the URL is invalid.
    pub fn parse(url: &str) -> Result<Self, String> {
        let h2c = url.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("h2c"));
        let url = h2c.map_or_else(|| url.to_owned(), |(_, rest)| format!("http://{rest}"));
        let base: BaseUrl = url.parse().map_err(|rule| format!("the URL of a site {rule}"))?;
        let mut server = Self { address: base.address().parse()?, tls: None, h2c: h2c.is_some() };
        if base.is_https() {
            server.enable_tls(OriginTls::default());
        }
        Ok(server)
    }

    /// Its port.
    pub fn port(&self) -> Option<u16> {
        self.address.as_str().rsplit_once(':')?.1.parse().ok()
    }

    /// Whether its URL points to `listener`.
    pub fn is_at(&self, listener: SocketAddr) -> bool {
        let host = self.address.as_str().rsplit_once(':').map_or("", |(host, _port)| host);
        let is_same_host = host == "localhost" || host.parse::<IpAddr>() == Ok(listener.ip());
        is_same_host && self.port() == Some(listener.port())
    }

    /// Enables TLS to the server. By default, edges then report the client's scheme as HTTPS;
    /// otherwise the server would redirect plain HTTP clients to an address without the CDN, or in
    /// a loop.
    pub fn enable_tls(&mut self, tls: OriginTls) {
        let client_scheme = tls.client_scheme.or(Some(Scheme::Https));
        self.tls = Some(OriginTls { client_scheme, ..tls });
    }

    /// Trusts only the CAs in `file`.
    ///
    /// # Errors
    /// If the file has none.
    pub fn set_ca_file(&mut self, file: &Path) -> Result<(), String> {
        let invalid =
            |reason: &dyn fmt::Display| format!("--origin-ca {}: {reason}", file.display());
        let Some(tls) = &mut self.tls else {
            return Err(invalid(&"needs an https:// URL as SITE"));
        };
        roots::from_file(file).map_err(|error| invalid(&error))?;
        tls.roots = absolute(file).map_err(|error| invalid(&error))?; // nodes run in other directories
        Ok(())
    }

    /// Whether the server accepts no connection in time.
    pub async fn is_unreachable(&self) -> bool {
        !matches!(
            timeout(CONNECT_TIMEOUT, TcpStream::connect(self.address.as_str())).await,
            Ok(Ok(_))
        )
    }

    /// Whether `/` gets a server error, or no response in time. A failed handshake does not count:
    /// a site file may have TLS settings of its own.
    pub async fn is_failing(&self) -> bool {
        let address = self.address.as_str();
        let probe = async {
            let Ok(stream) = TcpStream::connect(address).await else { return true };
            let Some(tls) = &self.tls else {
                return !self.h2c && has_failing_home_page(stream, address).await;
            };
            let Ok(connector) = build_connector(tls, address) else { return false };
            let Ok(stream) = connector.connect(stream).await else { return false };
            has_failing_home_page(stream, address).await
        };
        timeout(PROBE_TIMEOUT, probe).await.unwrap_or(true)
    }

    /// Returns a warning if the server is unreachable. That is not an error, because it may be
    /// started after `up`.
    pub async fn check_reachable(&self) -> Option<String> {
        let address = self.address.as_str();
        let no_response = |reason: String| {
            format!("warning: cannot connect to the origin {self} ({reason}). Is it running?")
        };
        let connect = async {
            let stream = TcpStream::connect(address).await;
            let stream = stream.map_err(|error| no_response(error.to_string()))?;
            let Some(tls) = &self.tls else { return Ok(()) };
            let unusable = |reason: &dyn fmt::Display| {
                format!("warning: cannot connect to the origin {self} over TLS: {reason}")
            };
            let connector = build_connector(tls, address).map_err(|error| unusable(&error))?;
            match connector.connect(stream).await {
                Ok(_stream) => Ok(()),
                Err(reason @ HandshakeError::Certificate(_)) => {
                    Err(format!("{}; with `up`, use --origin-ca FILE", unusable(&reason)))
                }
                Err(reason) => Err(unusable(&reason)),
            }
        };
        match timeout(CONNECT_TIMEOUT, connect).await {
            Ok(result) => result.err(),
            Err(_elapsed) => {
                Some(no_response(format!("no connection within {} s", CONNECT_TIMEOUT.as_secs())))
            }
        }
    }
}

async fn has_failing_home_page(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
) -> bool {
    let request = format!("GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
    let mut start = [0; "HTTP/1.1 5".len()];
    stream.write_all(request.as_bytes()).await.is_err()
        || stream.read_exact(&mut start).await.is_err()
        || start.ends_with(b" 5")
}

/// A connector like that of the edges, but without a client certificate, which a server only checks
/// later.
fn build_connector(
    tls: &OriginTls,
    address: &str,
) -> Result<Connector, meridian_control_tls::error::TlsError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    let roots = tls.roots_file().map_or_else(roots::system_roots, roots::from_file)?;
    let name = tls.name.as_ref().map_or(host, |name| name.as_str());
    Connector::new(for_origins(roots, None, false)?, name)
}

/// Its URL, without the default port of `https`.
impl fmt::Display for WebServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.address.as_str();
        match &self.tls {
            None if self.h2c => write!(f, "h2c://{address}"),
            None => write!(f, "http://{address}"),
            Some(_) => write!(f, "https://{}", address.strip_suffix(":443").unwrap_or(address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WebServer;

    #[test]
    fn notices_its_own_listener() {
        let rows = [
            ("http://localhost:8080", true),
            ("http://127.0.0.1:8080", true),
            ("https://localhost:8080", true),
            ("http://localhost:8081", false),
            ("http://192.0.2.1:8080", false),
            ("http://[::1]:8080", false),
            ("http://shop.example:8080", false),
        ];
        let listener = "127.0.0.1:8080".parse().unwrap();
        for (url, want) in rows {
            assert_eq!(WebServer::parse(url).unwrap().is_at(listener), want, "{url}");
        }
    }

    #[test]
    fn reads_urls_as_people_type_them() {
        let rows = [
            ("http://a", Ok(("a:80", "http://a:80"))),
            ("http://a:81/", Ok(("a:81", "http://a:81"))),
            ("https://shop.example", Ok(("shop.example:443", "https://shop.example"))),
            ("HTTPS://shop.example/", Ok(("shop.example:443", "https://shop.example"))),
            ("https://localhost:5173", Ok(("localhost:5173", "https://localhost:5173"))),
            ("H2C://localhost:50051", Ok(("localhost:50051", "h2c://localhost:50051"))),
            ("https://[::1]", Ok(("[::1]:443", "https://[::1]"))),
            ("https://a/index.html", Err("without a path")),
            ("https://", Err("must be http://")),
            ("ftp://a", Err("must be http://")),
        ];
        for (url, want) in rows {
            let read = WebServer::parse(url);
            match want {
                Ok((address, shown)) => {
                    let server = read.unwrap();
                    assert_eq!((server.address.as_str(), &*server.to_string()), (address, shown));
                    assert_eq!(server.tls.is_some(), shown.starts_with("https"), "{url}");
                }
                Err(part) => {
                    assert!(read.as_ref().is_err_and(|rule| rule.contains(part)), "{read:?}")
                }
            }
        }
    }
}
