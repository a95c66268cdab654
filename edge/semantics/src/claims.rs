//! Request headers in which a proxy describes its client. A client that sends them could impersonate
//! another, so only a trusted proxy may.

use http::HeaderMap;

/// The edge removes these, and writes its own values for the usual ones.
const FORWARDING_HEADERS: [&str; 25] = [
    "client-ip",
    "cloudfront-forwarded-proto",
    "front-end-https",
    "proxy", // CGI exposes it as HTTP_PROXY
    "true-client-ip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-forwarded",
    "x-forwarded-by",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-path",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-forwarded-uri",
    "x-original-forwarded-host",
    "x-real-ip",
    "x-scheme",
    "x-url-scheme",
];

/// What a header says for which the edge has no value of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// The client's address, location or TLS version, which a proxy sends for everyone.
    Connection,
    /// Anything else. It may name a user, so it is a credential.
    User,
}

/// The first matching prefix applies.
const CLAIMS: [(&str, Claim); 41] = [
    ("cf-connecting-", Claim::Connection),
    ("cf-ipcountry", Claim::Connection),
    ("cf-pseudo-ipv4", Claim::Connection),
    ("cf-visitor", Claim::Connection),
    ("cloudfront-viewer-", Claim::Connection),
    ("fastly-client-ip", Claim::Connection),
    ("fly-client-ip", Claim::Connection),
    ("remote-addr", Claim::Connection),
    ("remote-host", Claim::Connection),
    ("remote-port", Claim::Connection),
    ("x-azure-clientip", Claim::Connection),
    ("x-azure-socketip", Claim::Connection),
    ("x-envoy-external-address", Claim::Connection),
    ("x-forwarded-client-ip", Claim::Connection),
    ("x-forwarded-tls-cipher", Claim::Connection),
    ("x-forwarded-tls-version", Claim::Connection),
    ("x-original-forwarded-for", Claim::Connection),
    ("x-remote-addr", Claim::Connection),
    ("x-remote-ip", Claim::Connection),
    ("x-remote-port", Claim::Connection),
    ("x-ssl-cipher", Claim::Connection),
    ("x-ssl-protocol", Claim::Connection),
    ("cf-access-authenticated-", Claim::User),
    ("client-cert", Claim::User),
    ("remote-", Claim::User),
    ("ssl-client-", Claim::User),
    ("tailscale-user-", Claim::User),
    ("x-amzn-mtls-", Claim::User),
    ("x-amzn-oidc-", Claim::User),
    ("x-appengine-user-", Claim::User),
    ("x-arr-clientcert", Claim::User),
    ("x-auth-request-", Claim::User),
    ("x-authentik-", Claim::User),
    ("x-client-cert", Claim::User),
    ("x-forwarded-", Claim::User),
    ("x-goog-authenticated-", Claim::User),
    ("x-ms-client-principal", Claim::User),
    ("x-original-forwarded-", Claim::User),
    ("x-remote-", Claim::User),
    ("x-ssl-", Claim::User),
    ("x-webauth-", Claim::User),
];

/// `None`: any client may send this header. Every request checks each of its headers, so those of
/// browsers are ruled out by their first bytes.
#[inline]
pub fn classify_claim(name: &str) -> Option<Claim> {
    let may_match = matches!(
        name.as_bytes(),
        [b'x' | b'f' | b't', ..]
            | [b'c', b'f' | b'l', ..]
            | [b's', b's', ..]
            | [b'r', b'e', b'm', ..]
    );
    if may_match { find_claim(name) } else { None }
}

#[inline]
pub fn is_client_claim(name: &str) -> bool {
    classify_claim(name).is_some()
}

#[inline]
pub fn has_client_claim(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| is_client_claim(name.as_str()))
}

#[inline(never)]
fn find_claim(name: &str) -> Option<Claim> {
    if is_forwarding_header(name) {
        return None;
    }
    CLAIMS.iter().find(|(prefix, _)| has_prefix(name, prefix)).map(|(_, claim)| *claim)
}

/// Whether a header describes the client or its connection, in any spelling.
#[inline]
pub fn is_forwarding_header(name: &str) -> bool {
    let may_match = matches!(name.as_bytes().first(), Some(b'x' | b'c' | b'f' | b'p' | b't'));
    may_match
        && FORWARDING_HEADERS
            .iter()
            .any(|known| known.len() == name.len() && has_prefix(name, known))
}

/// Gateways such as CGI and PHP read `X_Real.IP` as `X-Real-IP`.
fn has_prefix(name: &str, prefix: &str) -> bool {
    let folded = name.bytes().map(|byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' });
    prefix.bytes().eq(folded.take(prefix.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::is_credential_header;

    #[test]
    fn recognises_every_spelling() {
        for separator in ["-", "_", "."] {
            for name in FORWARDING_HEADERS.map(|name| name.replace('-', separator)) {
                assert!(is_forwarding_header(&name) && !is_client_claim(&name), "{name}");
            }
            for (prefix, claim) in CLAIMS {
                let name = format!("{prefix}a").replace('-', separator);
                assert_eq!(classify_claim(&name), Some(claim), "{name}");
            }
        }
        for name in ["x", "x-forwarded-fo", "x-forwarded-for2", "accept", "cookie"] {
            assert!(!is_forwarding_header(name), "{name}");
        }
        for name in ["referer", "remote", "cf-access-client-id", "x-auth-token"] {
            assert!(!is_client_claim(name), "{name}");
        }
    }

    #[test]
    fn what_may_name_a_user_is_a_credential() {
        let is_credential = |name: &str| is_credential_header(&name.parse().unwrap());
        for name in [
            "remote-groups",
            "remote_name",
            "x-amzn-oidc-identity",
            "x-forwarded-groups",
            "x-ms-client-principal-name",
            "x-ssl-client-s-dn",
        ] {
            assert!(is_credential(name), "{name}");
        }
        for name in
            ["cf-connecting-ip", "cloudfront-viewer-country", "remote-host", "x-forwarded-for"]
        {
            assert!(!is_credential(name), "{name}");
        }
    }
}
