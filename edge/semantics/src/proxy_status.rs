//! How an intermediary reports an error: `Proxy-Status` (RFC 9209).
//!
//! Lists the errors and writes members; the caller chooses the error.

use std::fmt;

use http::{HeaderName, StatusCode};

use crate::cache_status::{write_string, write_token_or_string};

/// `Proxy-Status`.
pub const PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");

/// One member of `Proxy-Status`; `Display` writes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyStatus<'a> {
    /// The name of this intermediary.
    pub proxy: &'a str,
    /// An error type of RFC 9209 §2.3.
    pub error: Option<&'a str>,
    /// The next hop, by its name in the configuration.
    pub next_hop: Option<&'a str>,
    /// The next hop's status, if the client gets another one.
    pub received_status: Option<StatusCode>,
    /// For `http_request_error`: the status sent to the client.
    pub status_code: Option<StatusCode>,
    /// Further details, visible to clients.
    pub details: Option<&'a str>,
}

impl fmt::Display for ProxyStatus<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_token_or_string(f, self.proxy)?;
        if let Some(error) = self.error {
            write!(f, "; error={error}")?;
        }
        if let Some(status) = self.status_code {
            write!(f, "; status-code={}", status.as_u16())?;
        }
        if let Some(next_hop) = self.next_hop {
            f.write_str("; next-hop=")?;
            write_token_or_string(f, next_hop)?;
        }
        if let Some(status) = self.received_status {
            write!(f, "; received-status={}", status.as_u16())?;
        }
        if let Some(details) = self.details {
            f.write_str("; details=")?;
            write_string(f, details)?; // §2.1.5: a string, always
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::structured::{BareItem, Parser};

    #[test]
    fn writes_members_as_in_rfc_9209() {
        let base = ProxyStatus { proxy: "fra-1", ..ProxyStatus::default() };
        let rows = [
            (
                ProxyStatus {
                    error: Some("connection_timeout"),
                    next_hop: Some("origin-1"),
                    details: Some("no connection within 2s"),
                    ..base
                },
                "fra-1; error=connection_timeout; next-hop=origin-1; \
                 details=\"no connection within 2s\"",
            ),
            (
                ProxyStatus {
                    error: Some("http_request_error"),
                    status_code: Some(StatusCode::PAYLOAD_TOO_LARGE),
                    ..base
                },
                "fra-1; error=http_request_error; status-code=413",
            ),
            (
                ProxyStatus { received_status: Some(StatusCode::BAD_GATEWAY), ..base },
                "fra-1; received-status=502",
            ),
            (
                ProxyStatus { next_hop: Some("10.0.0.1:80"), ..base },
                "fra-1; next-hop=\"10.0.0.1:80\"",
            ),
        ];
        for (status, want) in rows {
            assert_eq!(status.to_string(), want);
        }
    }

    proptest::proptest! {
        #[test]
        fn a_member_reads_back_as_written(
            (proxy, details) in ("[ -~]{0,12}", "[ -~]{0,24}"),
            error in proptest::sample::select(vec!["dns_error", "connection_refused"]),
            next_hop in proptest::option::of("[ -~]{0,12}"),
            (received, code) in (proptest::option::of(100..999_u16), 100..999_u16),
        ) {
            let status = |code| StatusCode::from_u16(code).unwrap();
            let written = ProxyStatus {
                proxy: &proxy,
                error: Some(error),
                next_hop: next_hop.as_deref(),
                received_status: received.map(status),
                status_code: Some(status(code)),
                details: Some(&details),
            }
            .to_string();
            let mut parser = Parser { rest: written.as_bytes() };
            let text = |bare: &BareItem| match bare {
                BareItem::String(text) | BareItem::Token(text) => Some(text.clone()),
                BareItem::Integer(_) | BareItem::Boolean(_) | BareItem::Other => None,
            };
            proptest::prop_assert_eq!(parser.parse_bare_item().as_ref().and_then(text), Some(proxy));
            let parameters = parser.parse_parameters().unwrap();
            proptest::prop_assert!(parser.rest.is_empty(), "{}", written);
            let find =
                |name| parameters.iter().find(|(key, _)| key == name).map(|(_, value)| value);
            let number = |code: u16| BareItem::Integer(i64::from(code));
            proptest::prop_assert_eq!(find("error"), Some(&BareItem::Token(error.to_owned())));
            proptest::prop_assert_eq!(find("details"), Some(&BareItem::String(details)));
            proptest::prop_assert_eq!(find("next-hop").and_then(text), next_hop);
            proptest::prop_assert_eq!(find("status-code"), Some(&number(code)));
            let received = received.map(number);
            proptest::prop_assert_eq!(find("received-status"), received.as_ref());
        }
    }
}
