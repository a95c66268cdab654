//! A web server as the origin of `up`: its URL, how it proves who it is, and whether it answers.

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
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::base::Base;

/// How long it is waited for before people are told.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WebServer {
    pub(crate) address: Address,
    /// For `https://`.
    pub(crate) tls: Option<OriginTls>,
    /// For `h2c://`.
    pub(crate) h2c: bool,
}

impl WebServer {
    /// Reads a URL without a path.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let h2c = url.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("h2c"));
        let url = h2c.map_or_else(|| url.to_owned(), |(_, rest)| format!("http://{rest}"));
        let base = Base::parse(&url).map_err(|rule| format!("the URL of a site {rule}"))?;
        let mut server = Self { address: base.address().parse()?, tls: None, h2c: h2c.is_some() };
        if base.is_https() {
            server.secure(OriginTls { http2: true, ..OriginTls::default() });
        }
        Ok(server)
    }

    /// Its port.
    pub(crate) fn port(&self) -> Option<u16> {
        self.address.as_str().rsplit_once(':')?.1.parse().ok()
    }

    /// Whether its URL leads to this `listener`.
    pub(crate) fn is_at(&self, listener: SocketAddr) -> bool {
        let host = self.address.as_str().rsplit_once(':').map_or("", |(host, _port)| host);
        let is_here = host == "localhost" || host.parse::<IpAddr>() == Ok(listener.ip());
        is_here && self.port() == Some(listener.port())
    }

    /// Reaches it over TLS. It is told that all clients use https, as it would otherwise send those in clear text
    /// to an address without it, or to itself.
    pub(crate) fn secure(&mut self, tls: OriginTls) {
        let client_scheme = tls.client_scheme.or(Some(Scheme::Https));
        self.tls = Some(OriginTls { client_scheme, ..tls });
    }

    /// Trusts only the authorities in `file`.
    ///
    /// # Errors
    /// If there are none.
    pub(crate) fn trust(&mut self, file: &Path) -> Result<(), String> {
        let named = |why: &dyn fmt::Display| format!("--origin-ca {}: {why}", file.display());
        let Some(tls) = &mut self.tls else { return Err(named(&"needs an https:// URL as SITE")) };
        roots::from_file(file).map_err(|error| named(&error))?;
        tls.roots = absolute(file).map_err(|error| named(&error))?; // nodes run in other folders
        Ok(())
    }

    /// What to tell people if it does not answer: they start the two in any order.
    pub(crate) async fn complaint(&self) -> Option<String> {
        let address = self.address.as_str();
        let silent = |why: String| {
            format!("nothing answers at {self} yet ({why}): is the web server running?")
        };
        let greeting = async {
            let stream = TcpStream::connect(address).await;
            let stream = stream.map_err(|error| silent(error.to_string()))?;
            let Some(tls) = &self.tls else { return Ok(()) };
            let refused = |why: &dyn fmt::Display| format!("{self} cannot be used yet: {why}");
            let connector = connector(tls, address).map_err(|error| refused(&error))?;
            match connector.connect(stream).await {
                Ok(_secured) => Ok(()),
                Err(why @ HandshakeError::Certificate(_)) => {
                    Err(format!("{}; for `up`: --origin-ca FILE", refused(&why)))
                }
                Err(why) => Err(refused(&why)),
            }
        };
        match timeout(ANSWERS_WITHIN, greeting).await {
            Ok(greeted) => greeted.err(),
            Err(_elapsed) => {
                Some(silent(format!("no connection within {} s", ANSWERS_WITHIN.as_secs())))
            }
        }
    }
}

/// As the edges connect, without a certificate of their own: a server asks for that only later.
fn connector(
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
            ("https://", Err("is not a URL")),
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
