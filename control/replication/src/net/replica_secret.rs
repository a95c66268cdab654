//! Authenticates requests of other replicas.

use std::net::IpAddr;
use std::sync::Once;

use http::HeaderMap;
use http::header::ORIGIN;
use meridian_control_node::tokens::{Fingerprint, parse_bearer};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::TOO_OLD;
use meridian_control_wire::problem::ErrorCode;

use crate::net::replica_client::RECIPIENT;

/// Accepts a request with the shared secret of the replicas; without a configured secret, one from
/// this machine. Refuses replicas before 0.7.0, which do not name the recipient.
pub fn authenticate_replica(
    secret: Option<&Fingerprint>,
    headers: &HeaderMap,
    client_ip: IpAddr,
) -> Result<(), ApiError> {
    let detail = match secret {
        Some(secret) if !secret.matches_secret(parse_bearer(headers)?) => {
            "wrong secret for the replicas of this cluster"
        }
        None if !client_ip.to_canonical().is_loopback() => {
            "without raft.secret, replicas must run on one machine"
        }
        // Browsers add `Origin` to every POST, and a web page could reach this listener.
        None if headers.contains_key(ORIGIN) => "requests from browsers are not allowed",
        Some(_) | None if headers.contains_key(RECIPIENT) => return Ok(()),
        Some(_) | None => {
            static LOGGED: Once = Once::new(); // the replica repeats its messages
            LOGGED.call_once(|| {
                tracing::error!(peer = %client_ip, reason = TOO_OLD, "messages of a replica refused");
            });
            TOO_OLD
        }
    };
    Err(ApiError::new(ErrorCode::Forbidden, detail))
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};
    use meridian_control_node::tokens::Fingerprint;

    use super::authenticate_replica;

    #[test]
    fn accepts_the_secret_or_local_programs() {
        let secret = Fingerprint::from_secret("0123456789abcdef");
        let shown = ("authorization", "Bearer 0123456789abcdef");
        let page = ("origin", "http://127.0.0.1:8090");
        let rows: [(Option<&Fingerprint>, &str, &[_], bool); 7] = [
            (None, "127.0.0.1", &[], true),
            (None, "::ffff:127.0.0.1", &[], true),
            (None, "10.0.0.1", &[], false),
            (None, "127.0.0.1", &[page], false),
            (None, "127.0.0.1", &[page, shown], false),
            (Some(&secret), "10.0.0.1", &[shown], true),
            (Some(&secret), "127.0.0.1", &[], false),
        ];
        for (secret, from, fields, want) in rows {
            let fields = fields.iter().map(|(name, value)| {
                (HeaderName::from_static(name), HeaderValue::from_static(value))
            });
            let fields = fields.chain([(super::RECIPIENT, HeaderValue::from_static("a"))]);
            let got = authenticate_replica(secret, &fields.collect(), from.parse().unwrap());
            assert_eq!(got.is_ok(), want, "{from}: {got:?}");
        }
    }
}
