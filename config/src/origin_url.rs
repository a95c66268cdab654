//! How a site refers to an origin: by its name, by a URL such as `http://127.0.0.1:8000/v2`, or by
//! a directory such as `./public`.
//!
//! # Invariants
//! - Only an [`OriginRef`] parses as a directory. So no `[[origin]]` of an edge is one, which a
//!   site from the control plane could name.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::units::{Host, NodeName, serde_as_text};
use crate::violation::redact_password;

/// The longest path of a Unix socket on Linux.
const MAX_SOCKET_PATH: usize = 107;

/// How an origin is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// `http://`
    Http,
    /// `https://`
    Https,
    /// `h2c://`
    H2c,
    /// `unix:`, or a directory
    Unix,
    /// `s3://`
    S3,
}

/// The URL of an origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginUrl {
    text: String,
    /// The transport that the scheme selects.
    pub transport: Transport,
    /// `host:port`, the path of the socket or directory, or the name of the bucket.
    pub address: String,
    /// The prefix of all request paths, without a trailing slash. May be empty.
    pub base_path: String,
    is_directory: bool,
}

impl OriginUrl {
    /// The files below `path`. Edges reach their server over an unnamed Unix socket.
    fn from_directory(path: &Path) -> Self {
        // The leading `./` of a relative path tells it from a name or a host.
        let path: PathBuf = Path::new(".").join(path).components().collect();
        let text = path.to_string_lossy().into_owned();
        Self {
            address: text.clone(),
            text,
            transport: Transport::Unix,
            base_path: String::new(),
            is_directory: true,
        }
    }

    /// The path, if this is a directory.
    pub fn as_directory(&self) -> Option<&Path> {
        self.is_directory.then(|| Path::new(&self.address))
    }

    /// The URL as written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether this is an `s3://` URL.
    pub fn is_bucket(&self) -> bool {
        self.transport == Transport::S3
    }

    /// Whether this is an `http://` or `https://` URL without a path.
    pub fn is_web_origin(&self) -> bool {
        matches!(self.transport, Transport::Http | Transport::Https) && self.base_path.is_empty()
    }

    /// The host. `None` for a Unix socket or a bucket.
    pub fn host(&self) -> Option<&str> {
        self.address.rsplit_once(':').map(|(host, _)| host)
    }

    /// The port. `None` for a Unix socket or a bucket.
    pub fn port(&self) -> Option<u16> {
        self.address.rsplit_once(':')?.1.parse().ok()
    }

    /// The host, if it is an IP address.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host()?.trim_matches(['[', ']']).parse().ok()
    }

    /// Whether the host is a domain name. Such a server usually expects that name in `Host`.
    pub fn has_domain(&self) -> bool {
        self.ip().is_none() && self.host().is_some_and(|host| host.contains('.'))
    }
}

impl FromStr for OriginUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let (transport, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (Transport::Http, 80),
            "https" => (Transport::Https, 443),
            "h2c" => (Transport::H2c, 80),
            "unix" => (Transport::Unix, 0),
            "s3" => (Transport::S3, 0),
            _ if text.starts_with(['/', '.']) => {
                return Err("must be a URL: only a site or a rule can name a directory".to_owned());
            }
            _ if !text.contains("://") => {
                return Err(format!("must be a URL: write http://{}", redact_password(text)));
            }
            _ => return Err("must start with http://, https://, h2c://, s3:// or unix:".to_owned()),
        };
        let (address, path) = if transport == Transport::Unix {
            split_socket(rest)?
        } else {
            let rest = rest.strip_prefix("//").ok_or("must have // after the scheme")?;
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            if transport != Transport::S3 {
                (parse_authority(authority, default_port)?, path)
            } else if is_bucket_name(authority) && !path.contains('%') {
                (authority.to_owned(), path)
            } else {
                let rule =
                    "must be s3://BUCKET or s3://BUCKET/PREFIX, without a server, key or '%'";
                return Err(rule.to_owned());
            }
        };
        let base_path = parse_base_path(path)?;
        Ok(Self { text: text.to_owned(), transport, address, base_path, is_directory: false })
    }
}

/// Allows more than Amazon S3 does for new buckets, because other object stores do.
pub(crate) fn is_bucket_name(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Splits `/run/app.sock:/v2` into the socket path and the base path.
fn split_socket(rest: &str) -> Result<(String, &str), String> {
    let rest = rest.strip_prefix("//").unwrap_or(rest);
    let (socket, path) = rest.split_once(':').unwrap_or((rest, ""));
    let is_plain = socket.starts_with('/')
        && socket.len() <= MAX_SOCKET_PATH
        && !socket.contains(char::is_control)
        && !socket.split('/').any(|segment| segment == "..");
    if is_plain {
        return Ok((socket.to_owned(), path));
    }
    Err(format!(
        "must be an absolute path of at most {MAX_SOCKET_PATH} bytes without '..', such as \
         unix:/run/app.sock"
    ))
}

fn parse_authority(authority: &str, default_port: u16) -> Result<String, String> {
    if authority.contains('@') {
        return Err("must have no user or password: send Authorization with request_set".to_owned());
    } else if authority.starts_with("unix:") {
        return Err("must be written without http://, such as unix:/run/app.sock".to_owned());
    }
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)),
        None => (authority, Some(default_port)),
    };
    let port: u16 = port.ok_or("must have a port from 1 to 65535")?;
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.contains([':', '[', ']']),
    };
    let host = host.parse::<Host>().ok().filter(|_| is_valid);
    Ok(format!("{}:{port}", host.ok_or("must have a host name or an IP address")?))
}

fn parse_base_path(path: &str) -> Result<String, String> {
    let is_allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!&'()+,;=:@".contains(&byte);
    let path = path.trim_end_matches('/');
    let is_plain = path.is_empty()
        || path.starts_with('/')
            && path.bytes().all(is_allowed)
            && path.split('/').skip(1).all(|segment| !["", ".", ".."].contains(&segment));
    if is_plain {
        return Ok(path.to_owned());
    }
    Err("must have a plain, URL-encoded path without a query or variables: see rewrite".to_owned())
}

impl fmt::Display for OriginUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// An origin in a site or rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OriginRef {
    /// An `[[upstream]]` of the site, or else an `[[origin]]` of the edge.
    Name(NodeName),
    /// A server with default settings, or a directory.
    Url(OriginUrl),
}

impl OriginRef {
    pub(crate) fn from_directory(path: &Path) -> Self {
        Self::Url(OriginUrl::from_directory(path))
    }

    /// The path, if this is a directory.
    pub fn as_directory(&self) -> Option<&Path> {
        match self {
            Self::Name(_) => None,
            Self::Url(url) => url.as_directory(),
        }
    }

    /// The name or URL as written.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Name(name) => name.as_str(),
            Self::Url(url) => url.as_str(),
        }
    }
}

impl FromStr for OriginRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if matches!(text.split('/').next(), Some("" | "." | "..")) && !text.is_empty() {
            parse_directory(text)
        } else if text.contains([':', '/', '.']) {
            text.parse().map(Self::Url)
        } else {
            text.parse().map(Self::Name)
        }
    }
}

fn parse_directory(text: &str) -> Result<OriginRef, String> {
    if text.starts_with("//") {
        Err(format!("must be a URL: write http:{}", redact_password(text)))
    } else if text.contains(['$', '*']) || text.contains(char::is_control) {
        Err("must be a directory without variables or wildcards: see rewrite".to_owned())
    } else if Path::new(text).file_name().is_none() {
        Err("would publish the configuration too: name a directory such as ./public".to_owned())
    } else {
        Ok(OriginRef::from_directory(Path::new(text)))
    }
}

impl fmt::Display for OriginRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

serde_as_text! {
    OriginUrl: "a URL such as \"http://127.0.0.1:8000\"",
    OriginRef: "a URL such as \"http://127.0.0.1:8000\", or the name of an origin",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_urls_as_people_write_them() {
        let rows = [
            ("http://app", "app:80", ""),
            ("HTTP://App.Example.:8000/", "app.example:8000", ""),
            ("https://bücher.example/v2/", "xn--bcher-kva.example:443", "/v2"),
            ("h2c://[::1]:50051", "[::1]:50051", ""),
            ("https://[::1]", "[::1]:443", ""),
            ("unix:/run/app.sock", "/run/app.sock", ""),
            ("unix:///run/app.sock:/v2", "/run/app.sock", "/v2"),
        ];
        for (text, address, base_path) in rows {
            let url: OriginUrl = text.parse().unwrap();
            assert_eq!((&*url.address, &*url.base_path), (address, base_path), "{text}");
        }
    }

    #[test]
    fn only_a_reference_can_be_a_directory() {
        let rows = [("./public/", "./public"), ("../a", "./../a"), ("/srv//www", "/srv/www")];
        for (text, want) in rows {
            let origin: OriginRef = text.parse().unwrap();
            assert_eq!((origin.as_str(), origin.as_directory()), (want, Some(Path::new(want))));
            assert_eq!(want.parse(), Ok(origin));
            assert!(text.parse::<OriginUrl>().is_err(), "{text}");
        }
    }

    #[test]
    fn names_what_is_wrong() {
        let rows = [
            ("127.0.0.1:8000", "write http://127.0.0.1:8000"),
            ("app.example", "write http://app.example"),
            ("ftp://a", "must start with"),
            ("http:/a", "//"),
            ("http://", "host name"),
            ("http://::1", "host name"),
            ("http://a:0", "port"),
            ("http://u:p@a", "request_set"),
            ("http://unix:/run/a.sock", "without http://"),
            ("http://a/$1", "rewrite"),
            ("http://a/b?c", "query"),
            ("http://a/b/../c", "plain"),
            ("unix:app.sock", "absolute"),
            ("unix:/run/a/../docker.sock", "'..'"),
            (".", "./public"),
            ("../", "./public"),
            ("/", "./public"),
            ("./sites/$host", "rewrite"),
            ("//app.example", "write http://app.example"),
        ];
        for (text, want) in rows {
            let error = text.parse::<OriginRef>().unwrap_err();
            assert!(error.contains(want), "{text}: {error}");
        }
    }
}
