//! TLS handshake errors, with messages that an operator can act on.

use std::io;
use std::time::Duration;

use meridian_config::timestamp;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// Why a TLS handshake failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The peer's certificate is rejected.
    #[error("its certificate {0}")]
    Certificate(String),
    /// The peer sent an alert.
    #[error("it refused the connection: {0}")]
    Alert(String),
    /// The peer does not speak TLS, or has no parameters in common with this node.
    #[error("{0}")]
    Protocol(String),
}

impl HandshakeError {
    /// Classifies the `error` of a failed handshake.
    pub(crate) fn from_io(error: &io::Error) -> Self {
        let protocol = |text: &str| Self::Protocol(text.to_owned());
        match rustls_error(error) {
            Some(Error::InvalidCertificate(why)) => {
                Self::Certificate(describe_certificate_error(why))
            }
            Some(Error::AlertReceived(alert)) => Self::Alert(describe_alert(*alert)),
            Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
                protocol("it does not speak TLS on this port: is this the HTTP port?")
            }
            Some(Error::PeerIncompatible(why)) => {
                Self::Protocol(format!("it supports neither TLS 1.2 nor 1.3: {why:?}"))
            }
            Some(other) => Self::Protocol(other.to_string()),
            None if error.kind() == io::ErrorKind::UnexpectedEof => {
                protocol("it closed the connection during the handshake")
            }
            None => Self::Protocol(error.to_string()),
        }
    }

    /// Detects in `error` that the peer has rejected the client certificate. With TLS 1.3 that
    /// alert arrives only after the handshake, but before the peer has read any request.
    pub fn from_late_alert(error: &io::Error) -> Option<Self> {
        match rustls_error(error)? {
            Error::AlertReceived(alert) if is_client_cert_alert(*alert) => {
                Some(Self::Alert(describe_alert(*alert)))
            }
            _ => None,
        }
    }
}

fn rustls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Describes a certificate error, as a phrase that follows the words "its certificate".
fn describe_certificate_error(why: &CertificateError) -> String {
    match why {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!(
                "expired on {}",
                timestamp::format_date(Duration::from_secs(not_after.as_secs()))
            )
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            let from = timestamp::format_date(Duration::from_secs(not_before.as_secs()));
            format!("is valid only from {from} on: is the clock of this machine right?")
        }
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "names no host (it has no subject alternative names)".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<&str> = presented.iter().map(|name| unwrap_name(name)).collect();
            let names = names.join(", ");
            let expected = expected.to_str();
            format!("is for {names}, not for {expected}: set `name` to a name in the certificate")
        }
        CertificateError::UnknownIssuer => {
            "is signed by an unknown CA: add the CA certificate as `roots`, or have the server \
                                            send the whole chain"
                .to_owned()
        }
        CertificateError::BadSignature => {
            "was not signed by the key of the CA with that name in `roots`: was the CA recreated?"
                .to_owned()
        }
        // webpki's error for a CA certificate that is used as a leaf.
        CertificateError::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => {
            "is self-signed: add its file as `roots`".to_owned()
        }
        other => format!("is refused: {other}"),
    }
}

/// Extracts the name from debug output such as `DnsName("shop.example")`.
fn unwrap_name(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_kind, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"')
}

fn is_client_cert_alert(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::NoCertificate
            | AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateRequired
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
    )
}

fn describe_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
            "it requires a client certificate: set `identity`".to_owned()
        }
        AlertDescription::AccessDenied => {
            "it has no certificate for this name (`name`), or rejects the client certificate in \
                                           `identity`"
                .to_owned()
        }
        alert if is_client_cert_alert(alert) => {
            format!("it rejects the client certificate in `identity` ({alert:?})")
        }
        AlertDescription::UnrecognisedName => {
            "it has no certificate for this name: set `name`".to_owned()
        }
        AlertDescription::HandshakeFailure => "it has no cipher in common with this node, or \
                                               requires a client certificate: set `identity`"
            .to_owned(),
        alert => format!("{alert:?}"),
    }
}
