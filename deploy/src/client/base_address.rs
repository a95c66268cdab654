//! Parses the base URL of a listener.

/// The address of a listener: `http://host:port`, or the same with `https`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BaseAddress {
    pub(super) authority: String,
    pub(super) host_port: String,
    pub(super) is_https: bool,
}

impl BaseAddress {
    /// Parses the URL of a listener.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let uri: http::Uri = url.parse().map_err(|error| format!("is not a URL: {error}"))?;
        let is_https = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err("must be http://host:port".to_owned()),
        };
        if uri.path() != "/" || uri.query().is_some() {
            return Err("must be http://host:port, without a path".to_owned());
        }
        let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
        if authority.contains('@') || uri.host().is_none_or(str::is_empty) {
            return Err("must be http://host:port, without a user".to_owned());
        }
        let host = uri.host().unwrap_or_default();
        let host_port =
            format!("{host}:{}", uri.port_u16().unwrap_or(if is_https { 443 } else { 80 }));
        Ok(Self { authority, host_port, is_https })
    }

    pub(crate) fn is_https(&self) -> bool {
        self.is_https
    }

    /// `host:port` for the connection.
    pub(crate) fn address(&self) -> &str {
        &self.host_port
    }
}

#[cfg(test)]
mod tests {
    use super::BaseAddress;

    #[test]
    fn accepts_only_listeners() {
        let rows = [
            ("http://127.0.0.1:8082", Ok("127.0.0.1:8082")),
            ("http://127.0.0.1:8082/", Ok("127.0.0.1:8082")),
            ("http://control", Ok("control:80")),
            ("http://[::1]:80", Ok("[::1]:80")),
            ("https://control", Ok("control:443")),
            ("https://control:8082", Ok("control:8082")),
            ("http://control/v1", Err("must be http://host:port, without a path")),
            ("http://user@control", Err("must be http://host:port, without a user")),
            ("control:8082", Err("must be http://host:port")),
        ];
        for (url, want) in rows {
            let base = BaseAddress::parse(url);
            let got = base.as_ref().map(BaseAddress::address).map_err(String::as_str);
            assert_eq!(got, want, "{url}");
        }
    }
}
