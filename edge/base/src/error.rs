//! Errors of the edge, one enum per boundary.
//!
//! The variants of [`FetchError`] have the names of RFC 9209 §2.3 (`TlsHandshake` has three), so `token()` serves
//! `Proxy-Status`, the metric label and the log. Absent on purpose: the text for clients
//! (`meridian_edge_proxy::respond`).

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use http::StatusCode;
use meridian_control_node::identity::IdentityError;
use meridian_control_node::tokens::TokenError;
use meridian_control_tls::error::{EncryptionError, TlsError};
use meridian_control_tls::handshake::HandshakeError;
use meridian_edge_http::http2::client::state::StreamError;

/// Why the next hop gave no usable response.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// No connection within the limit.
    #[error("{upstream} did not accept a connection within {limit:?}")]
    ConnectionTimeout { upstream: String, limit: Duration },
    /// No process listens at the address, or the network is unreachable.
    #[error("{upstream} refused the connection")]
    ConnectionRefused { upstream: String, source: io::Error },
    #[error("{upstream} has no address: {source}")]
    DnsError { upstream: String, source: io::Error },
    /// The TLS handshake failed.
    #[error("TLS with {upstream} failed: {source}")]
    TlsHandshake { upstream: String, source: HandshakeError },
    /// The connection or stream closed before the response head arrived. `is_unprocessed`: the next
    /// hop has certainly not taken the request.
    #[error("{upstream} closed the connection or stream before it answered: {source}")]
    ConnectionTerminated { upstream: String, source: io::Error, is_unprocessed: bool },
    /// The next hop stopped reading the request for longer than the limit.
    #[error("{upstream} did not read the request for {limit:?}")]
    ConnectionWriteTimeout { upstream: String, limit: Duration },
    /// No response head within the limit.
    #[error("{upstream} did not answer within {limit:?}")]
    HttpResponseTimeout { upstream: String, limit: Duration },
    /// The response body was cut off or arrived too slowly.
    #[error("{upstream} sent an incomplete response: {source}")]
    HttpResponseIncomplete { upstream: String, source: BodyError },
    /// The response head exceeds the limits.
    #[error(
        "{upstream} sent more than origin.max_headers ({fields}) or origin.max_header_size ({bytes} bytes)"
    )]
    HttpResponseHeaderSectionSize { upstream: String, fields: usize, bytes: usize },
    /// All connections to this origin are in use, and its queue is full.
    #[error(
        "{upstream} has no free slot: see origin.max_requests ({limit}), max_queue and upload_share"
    )]
    ConnectionLimitReached { upstream: String, limit: u32 },
    /// Slow downloads leave no memory for the buffers of another.
    #[error("no memory for another large response from {upstream}: see memory.limit")]
    MemoryLimitReached { upstream: String },
    /// The origin's circuit breaker is open after too many failures.
    #[error("{upstream} is unavailable: its breaker is open")]
    DestinationUnavailable { upstream: String, retry_after: Duration },
    /// An owner or a shield has declined the request, and sent nothing upstream.
    #[error("{upstream} has another version of the site")]
    SiteMismatch { upstream: String },
    /// The response is invalid for this request.
    #[error("{upstream} violated the protocol: {reason}")]
    HttpProtocolError { upstream: String, reason: &'static str },
    /// An S3 bucket rejects the edge's access key or settings.
    #[error("the bucket {upstream} answered {cause}")]
    BucketRejected { upstream: String, cause: String },
    /// The request body exceeded `accept.body_size` while it was forwarded.
    #[error("the request body is larger than {limit} bytes")]
    RequestTooLarge { limit: u64 },
    /// A body without a length cannot be given one.
    #[error("the request body cannot be buffered: {}", .0.as_str())]
    UploadNotBuffered(UploadLimit),
    /// The origin wants a proxy to send a file in place of its response.
    #[error("{upstream} sent X-Accel-Redirect, which needs nginx between it and the edge")]
    InternalRedirect { upstream: String },
    /// The request cannot be written for the next hop, or exceeds its limits.
    #[error("the request cannot be forwarded: {reason}")]
    HttpRequestError { reason: &'static str },
    /// This request was collapsed with another one, whose fetch failed.
    #[error("{upstream} answered {status} to the request that this one waited for")]
    SharedFailure { upstream: String, status: StatusCode },
    /// The edge itself failed: it is stopping, or one of its tasks ended early.
    #[error("the edge stopped before the response arrived")]
    ProxyInternalError,
    /// No client was waiting for the response any more.
    #[error("the fetch was cancelled, since no client was waiting")]
    Cancelled,
}

/// Why an upload finds no room on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadLimit {
    /// It would never fit.
    Share,
    /// Other uploads have taken the room.
    Total,
    KeepFree,
    WriteError,
}

impl UploadLimit {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Share => "it exceeds half of accept.body_disk",
            Self::Total => "other uploads use accept.body_disk",
            Self::KeepFree => "the disk has little more than disk.keep_free left",
            Self::WriteError => "the disk is full or cannot be written",
        }
    }
}

impl FetchError {
    /// The name in RFC 9209 §2.3, for `Proxy-Status`, metrics and logs.
    pub const fn token(&self) -> &'static str {
        match self {
            Self::ConnectionTimeout { .. } => "connection_timeout",
            Self::ConnectionRefused { .. } => "connection_refused",
            Self::DnsError { .. } => "dns_error",
            Self::TlsHandshake { source: HandshakeError::Certificate(_), .. } => {
                "tls_certificate_error"
            }
            Self::TlsHandshake { source: HandshakeError::Alert(_), .. } => "tls_alert_received",
            Self::TlsHandshake { source: HandshakeError::Protocol(_), .. } => "tls_protocol_error",
            Self::ConnectionTerminated { .. } => "connection_terminated",
            Self::ConnectionWriteTimeout { .. } => "connection_write_timeout",
            Self::HttpResponseTimeout { .. } => "http_response_timeout",
            Self::HttpResponseHeaderSectionSize { .. } => "http_response_header_section_size",
            Self::HttpResponseIncomplete { .. } => "http_response_incomplete",
            Self::ConnectionLimitReached { .. } | Self::MemoryLimitReached { .. } => {
                "connection_limit_reached"
            }
            Self::DestinationUnavailable { .. } | Self::SiteMismatch { .. } => {
                "destination_unavailable"
            }
            Self::BucketRejected { .. }
            | Self::HttpProtocolError { .. }
            | Self::InternalRedirect { .. } => "http_protocol_error",
            Self::RequestTooLarge { .. }
            | Self::UploadNotBuffered(_)
            | Self::HttpRequestError { .. } => "http_request_error",
            Self::SharedFailure { .. } => "destination_unavailable",
            Self::ProxyInternalError | Self::Cancelled => "proxy_internal_error",
        }
    }

    /// All names, for metrics that start at zero.
    pub const TOKENS: [&'static str; 16] = [
        "connection_timeout",
        "connection_refused",
        "dns_error",
        "tls_certificate_error",
        "tls_alert_received",
        "tls_protocol_error",
        "connection_terminated",
        "connection_write_timeout",
        "http_response_timeout",
        "http_response_incomplete",
        "http_response_header_section_size",
        "connection_limit_reached",
        "destination_unavailable",
        "http_protocol_error",
        "http_request_error",
        "proxy_internal_error",
    ];

    /// The status for the client: 504 for timeouts, 503 for shed requests, 502 for other upstream
    /// errors.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::ConnectionTimeout { .. }
            | Self::ConnectionWriteTimeout { .. }
            | Self::HttpResponseTimeout { .. } => StatusCode::GATEWAY_TIMEOUT,
            Self::ConnectionLimitReached { .. }
            | Self::MemoryLimitReached { .. }
            | Self::DestinationUnavailable { .. }
            | Self::SiteMismatch { .. }
            | Self::ProxyInternalError
            | Self::UploadNotBuffered(
                UploadLimit::Total | UploadLimit::KeepFree | UploadLimit::WriteError,
            )
            | Self::Cancelled => StatusCode::SERVICE_UNAVAILABLE,
            Self::RequestTooLarge { .. } | Self::UploadNotBuffered(UploadLimit::Share) => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            Self::HttpRequestError { .. } => StatusCode::BAD_REQUEST,
            Self::SharedFailure { status, .. } => *status,
            Self::ConnectionRefused { .. }
            | Self::DnsError { .. }
            | Self::TlsHandshake { .. }
            | Self::HttpProtocolError { .. }
            | Self::BucketRejected { .. }
            | Self::InternalRedirect { .. }
            | Self::HttpResponseHeaderSectionSize { .. }
            | Self::HttpResponseIncomplete { .. }
            | Self::ConnectionTerminated { .. } => StatusCode::BAD_GATEWAY,
        }
    }

    /// Whether the next request would very likely fail the same way.
    pub const fn is_persistent(&self) -> bool {
        match self {
            Self::ConnectionTimeout { .. }
            | Self::ConnectionRefused { .. }
            | Self::DnsError { .. }
            | Self::TlsHandshake { .. }
            | Self::HttpResponseTimeout { .. } => true,
            // The next request may succeed after a broken connection.
            Self::ConnectionTerminated { .. }
            | Self::ConnectionWriteTimeout { .. }
            | Self::HttpResponseIncomplete { .. }
            | Self::HttpResponseHeaderSectionSize { .. }
            | Self::HttpProtocolError { .. }
            | Self::BucketRejected { .. }
            | Self::InternalRedirect { .. }
            | Self::ConnectionLimitReached { .. }
            | Self::MemoryLimitReached { .. }
            | Self::DestinationUnavailable { .. }
            | Self::SiteMismatch { .. }
            | Self::RequestTooLarge { .. }
            | Self::UploadNotBuffered(_)
            | Self::HttpRequestError { .. }
            | Self::SharedFailure { .. }
            | Self::ProxyInternalError
            | Self::Cancelled => false,
        }
    }

    /// When to retry, if known.
    pub const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::DestinationUnavailable { retry_after, .. } => Some(*retry_after),
            Self::UploadNotBuffered(
                UploadLimit::Total | UploadLimit::KeepFree | UploadLimit::WriteError,
            ) => Some(Duration::from_secs(1)),
            Self::SiteMismatch { .. }
            | Self::ConnectionTimeout { .. }
            | Self::ConnectionRefused { .. }
            | Self::DnsError { .. }
            | Self::TlsHandshake { .. }
            | Self::ConnectionTerminated { .. }
            | Self::ConnectionWriteTimeout { .. }
            | Self::HttpResponseTimeout { .. }
            | Self::HttpResponseHeaderSectionSize { .. }
            | Self::HttpResponseIncomplete { .. }
            | Self::ConnectionLimitReached { .. }
            | Self::MemoryLimitReached { .. }
            | Self::HttpProtocolError { .. }
            | Self::BucketRejected { .. }
            | Self::InternalRedirect { .. }
            | Self::RequestTooLarge { .. }
            | Self::UploadNotBuffered(_)
            | Self::HttpRequestError { .. }
            | Self::SharedFailure { .. }
            | Self::ProxyInternalError
            | Self::Cancelled => None,
        }
    }

    /// The next hop that caused the error, if any.
    pub fn next_hop(&self) -> Option<&str> {
        match self {
            Self::ConnectionTimeout { upstream, .. }
            | Self::ConnectionRefused { upstream, .. }
            | Self::DnsError { upstream, .. }
            | Self::TlsHandshake { upstream, .. }
            | Self::ConnectionTerminated { upstream, .. }
            | Self::ConnectionWriteTimeout { upstream, .. }
            | Self::HttpResponseTimeout { upstream, .. }
            | Self::HttpResponseHeaderSectionSize { upstream, .. }
            | Self::HttpResponseIncomplete { upstream, .. }
            | Self::ConnectionLimitReached { upstream, .. }
            | Self::MemoryLimitReached { upstream }
            | Self::DestinationUnavailable { upstream, .. }
            | Self::SiteMismatch { upstream }
            | Self::InternalRedirect { upstream }
            | Self::HttpProtocolError { upstream, .. }
            | Self::BucketRejected { upstream, .. }
            | Self::SharedFailure { upstream, .. } => Some(upstream),
            Self::RequestTooLarge { .. }
            | Self::UploadNotBuffered(_)
            | Self::HttpRequestError { .. }
            | Self::ProxyInternalError
            | Self::Cancelled => None,
        }
    }

    /// Details that clients may see: limits and reasons of this edge, never a message from the
    /// system or an origin.
    pub fn details(&self) -> Option<String> {
        match self {
            Self::ConnectionTimeout { limit, .. } => {
                Some(format!("no connection within {limit:?}"))
            }
            Self::ConnectionWriteTimeout { limit, .. } => {
                Some(format!("the request was not read for {limit:?}"))
            }
            Self::HttpResponseTimeout { limit, .. } => {
                Some(format!("no response within {limit:?}"))
            }
            Self::HttpResponseHeaderSectionSize { fields, bytes, .. } => {
                Some(format!("over origin.max_headers ({fields}) or max_header_size ({bytes})"))
            }
            Self::MemoryLimitReached { .. } => Some("memory.limit is reached".to_owned()),
            Self::ConnectionLimitReached { limit, .. } => {
                Some(format!("see origin.max_requests ({limit}), max_queue and upload_share"))
            }
            Self::HttpProtocolError { reason, .. } | Self::HttpRequestError { reason } => {
                Some((*reason).to_owned())
            }
            Self::BucketRejected { .. } => {
                Some("the bucket refused the edge: see its log".to_owned())
            }
            Self::RequestTooLarge { limit } => Some(format!("over accept.body_size ({limit})")),
            Self::UploadNotBuffered(limit) => Some(limit.as_str().to_owned()),
            Self::InternalRedirect { .. } => Some("X-Accel-Redirect needs nginx".to_owned()),
            Self::DestinationUnavailable { .. } => Some("its breaker is open".to_owned()),
            Self::SiteMismatch { .. } => Some("it has another version of the site".to_owned()),
            Self::SharedFailure { .. } => {
                Some("the request that this one waited for failed".to_owned())
            }
            Self::ProxyInternalError | Self::Cancelled => {
                Some("the edge is stopping, or a task of its own ended early".to_owned())
            }
            Self::ConnectionRefused { .. }
            | Self::DnsError { .. }
            | Self::TlsHandshake { .. }
            | Self::HttpResponseIncomplete { .. }
            | Self::ConnectionTerminated { .. } => None,
        }
    }

    /// The status of the next hop, if the client gets a different one.
    pub fn received_status(&self) -> Option<StatusCode> {
        match self {
            Self::SharedFailure { status, .. } => Some(*status),
            Self::ConnectionTimeout { .. }
            | Self::ConnectionRefused { .. }
            | Self::DnsError { .. }
            | Self::TlsHandshake { .. }
            | Self::ConnectionTerminated { .. }
            | Self::ConnectionWriteTimeout { .. }
            | Self::HttpResponseTimeout { .. }
            | Self::HttpResponseHeaderSectionSize { .. }
            | Self::HttpResponseIncomplete { .. }
            | Self::ConnectionLimitReached { .. }
            | Self::MemoryLimitReached { .. }
            | Self::DestinationUnavailable { .. }
            | Self::SiteMismatch { .. }
            | Self::HttpProtocolError { .. }
            | Self::BucketRejected { .. }
            | Self::InternalRedirect { .. }
            | Self::RequestTooLarge { .. }
            | Self::UploadNotBuffered(_)
            | Self::HttpRequestError { .. }
            | Self::ProxyInternalError
            | Self::Cancelled => None,
        }
    }

    /// Whether connecting failed, in which case the request was not the cause.
    pub const fn is_connect_error(&self) -> bool {
        matches!(
            self,
            Self::ConnectionRefused { .. }
                | Self::ConnectionTimeout { .. }
                | Self::DnsError { .. }
                | Self::TlsHandshake { .. }
        )
    }

    /// Whether the client's request caused the error, not the next hop.
    pub const fn is_client_error(&self) -> bool {
        matches!(
            self,
            Self::RequestTooLarge { .. }
                | Self::UploadNotBuffered(_)
                | Self::HttpRequestError { .. }
        )
    }

    /// Whether the origin works, and has only given this request no usable response. gRPC servers
    /// reset the stream of every GET.
    pub fn is_answer(&self) -> bool {
        if let Self::ConnectionTerminated { source, .. } = self {
            let cause = source.get_ref().and_then(|cause| cause.downcast_ref());
            return matches!(cause, Some(StreamError::Reset(_)));
        }
        matches!(self, Self::InternalRedirect { .. })
    }

    /// Whether the next hop certainly processed nothing, so that the request can go to another one.
    pub const fn nothing_was_sent(&self) -> bool {
        matches!(
            self,
            Self::ConnectionTimeout { .. }
                | Self::ConnectionRefused { .. }
                | Self::DnsError { .. }
                | Self::TlsHandshake { .. }
                | Self::ConnectionTerminated { is_unprocessed: true, .. }
                | Self::ConnectionLimitReached { .. }
                | Self::DestinationUnavailable { .. }
                | Self::SiteMismatch { .. }
        )
    }
}

/// Why a body ended after its head was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The upstream closed or reset the connection early.
    #[error("the upstream sent an incomplete response")]
    Incomplete,
    /// The upstream sent nothing for too long.
    #[error("the upstream sent nothing for {0:?}")]
    Stalled(Duration),
    /// The upstream sent fewer bytes per second than this, measured over this waiting time.
    #[error("the upstream sent less than {0} bytes a second for {1:?}")]
    TooSlow(u64, Duration),
    /// The request body exceeds the limit.
    #[error("the request body is larger than {0} bytes")]
    TooLarge(u64),
    /// The client closed the connection within its request body.
    #[error("the client sent an incomplete request")]
    ClientGone,
    /// The origin changed the representation while it was being sent.
    #[error("the representation changed during the transfer")]
    Changed,
    /// No client was waiting for the rest.
    #[error("fetch cancelled: no client was waiting")]
    Abandoned,
}

impl BodyError {
    /// Whether the upstream caused the incomplete body.
    pub const fn is_upstream_error(self) -> bool {
        match self {
            Self::Incomplete | Self::Stalled(_) | Self::TooSlow(..) => true,
            Self::TooLarge(_) | Self::ClientGone | Self::Changed | Self::Abandoned => false,
        }
    }
}

impl From<TokenError> for RunError {
    fn from(TokenError { file, why, .. }: TokenError) -> Self {
        Self::Token { path: file, reason: why }
    }
}

/// Why an edge could not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A listener could not be opened.
    #[error("cannot listen on {address}: {source}; is another process using the port?")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// HTTPS cannot be offered.
    #[error("cannot serve HTTPS: {0}")]
    Tls(#[from] TlsError),
    /// The encryption key for the control plane's secrets cannot be used.
    #[error("control.encryption_key_file: {0}")]
    Encryption(#[from] EncryptionError),
    /// A token file could not be used.
    #[error("cannot use the token file {}: {reason}", path.display())]
    Token {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The access log could not be opened.
    #[error("cannot open the access log (access_log.to = {to:?}): {source}")]
    AccessLog {
        /// The configured destination.
        to: String,
        /// The cause.
        source: io::Error,
    },
    /// The GeoIP database could not be used.
    #[error("geoip.file {}: {why}", file.display())]
    GeoIp {
        /// The file.
        file: PathBuf,
        /// The cause.
        why: String,
    },
    /// The certificate of this edge could not be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The configuration refers to something that does not exist.
    #[error("{key} = {value:?}: {rule}")]
    Config {
        /// The key.
        key: String,
        /// Its value.
        value: String,
        /// The rule it violates.
        rule: &'static str,
    },
    /// `[origin.tls]` cannot be used.
    #[error("[origin.tls] of {origin}: {key} = {value:?}: {source}")]
    OriginTls {
        /// The name of the origin.
        origin: String,
        /// The key.
        key: &'static str,
        /// Its value.
        value: String,
        /// The cause.
        source: Box<TlsError>,
    },
    /// The key of a bucket cannot be used.
    #[error("s3.key_file of {origin}: {why}")]
    BucketKey {
        /// The name of the origin.
        origin: String,
        /// The cause.
        why: String,
    },
    /// A thread could not be started.
    #[error("cannot start the thread {name}: {source}")]
    Thread {
        /// Its name.
        name: String,
        /// The cause.
        source: io::Error,
    },
    /// A thread or task panicked.
    #[error("{0} panicked: this is a bug, please report it with the log")]
    Panicked(String),
}

#[cfg(test)]
mod tests {
    use super::FetchError;

    /// The error types of RFC 9209 §2.3, in its order.
    const ERROR_TYPES: [&str; 32] = [
        "dns_timeout",
        "dns_error",
        "destination_not_found",
        "destination_unavailable",
        "destination_ip_prohibited",
        "destination_ip_unroutable",
        "connection_refused",
        "connection_terminated",
        "connection_timeout",
        "connection_read_timeout",
        "connection_write_timeout",
        "connection_limit_reached",
        "tls_protocol_error",
        "tls_certificate_error",
        "tls_alert_received",
        "http_request_error",
        "http_request_denied",
        "http_response_incomplete",
        "http_response_header_section_size",
        "http_response_header_size",
        "http_response_body_size",
        "http_response_trailer_section_size",
        "http_response_trailer_size",
        "http_response_transfer_coding",
        "http_response_content_coding",
        "http_response_timeout",
        "http_upgrade_failed",
        "http_protocol_error",
        "proxy_internal_response",
        "proxy_internal_error",
        "proxy_configuration_error",
        "proxy_loop_detected",
    ];

    #[test]
    fn every_error_has_a_name_of_rfc_9209() {
        for token in FetchError::TOKENS {
            assert!(ERROR_TYPES.contains(&token), "{token}");
            let same = FetchError::TOKENS.iter().filter(|other| **other == token);
            assert_eq!(same.count(), 1, "{token}");
        }
    }
}
