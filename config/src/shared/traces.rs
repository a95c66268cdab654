//! `[telemetry]`: which requests are traced, and the collector that receives the spans.
//!
//! Settings that are not in the file may come from environment variables, which the node reads
//! itself.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, check_range, is_header_value, is_token};
use crate::role::resolve;
use crate::units::Ratio;
use crate::violation::{KeyPath, Violation};

/// Tracing with OpenTelemetry, by OTLP over HTTP. Nothing is recorded without an endpoint.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Traces {
    /// The URL of the collector.
    /// Default: `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT`, or else `OTEL_EXPORTER_OTLP_ENDPOINT`.
    /// Example: `"http://127.0.0.1:4318"`
    pub endpoint: Option<String>,
    /// The fraction of traces started on this node that are recorded.
    /// Default: `OTEL_TRACES_SAMPLER` and `OTEL_TRACES_SAMPLER_ARG`, or else 0.01.
    /// Example: `0.01`
    pub sample: Option<Ratio>,
    /// What to do with the `traceparent` header of a client.
    pub clients: ClientTraces,
    /// Maximum number of traces per second that are recorded because a client's `traceparent`
    /// requests it.
    /// Range: 1 to 1000000.
    pub max_client_traces: NonZeroU32,
    /// The `service.name` in traces.
    /// Default: `OTEL_SERVICE_NAME`, or else `meridian-` and the role, such as `meridian-edge`.
    /// Example: `"cdn"`
    pub service: Option<String>,
    /// Headers for requests to the collector. If this and `header_files` are empty,
    /// `OTEL_EXPORTER_OTLP_TRACES_HEADERS` or `OTEL_EXPORTER_OTLP_HEADERS` applies.
    /// Example: `{ x-tenant = "cdn" }`
    pub headers: BTreeMap<String, String>,
    /// Like `headers`, for secrets: each value is read from a file.
    /// Example: `{ authorization = "collector-token" }`
    pub header_files: BTreeMap<String, PathBuf>,
}

impl Default for Traces {
    fn default() -> Self {
        Self {
            endpoint: None,
            sample: None,
            clients: ClientTraces::Continue,
            // Enough for debugging, but too few for a client to flood the collector.
            max_client_traces: NonZeroU32::new(100).unwrap_or(NonZeroU32::MIN),
            service: None,
            headers: BTreeMap::new(),
            header_files: BTreeMap::new(),
        }
    }
}

/// What to do with the `traceparent` of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientTraces {
    /// Continue the client's trace.
    Continue,
    /// Start a new trace with a link to the client's.
    Link,
}

impl Traces {
    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Some(endpoint) = &self.endpoint
            && let Err(rule) = endpoint.parse::<Endpoint>()
        {
            errors.push(at.key("endpoint").invalid(endpoint, rule));
        }
        let max = NonZeroU32::new(1_000_000).unwrap_or(NonZeroU32::MAX);
        let key = at.key("max_client_traces");
        check_range(&key, self.max_client_traces, NonZeroU32::MIN, max, errors);
        if let Some(service) = &self.service
            && (service.is_empty() || service.len() > 255 || service.chars().any(char::is_control))
        {
            let rule = "must be 1-255 bytes of text without control characters";
            errors.push(at.key("service").invalid(service, rule));
        }
        for (name, value) in &self.headers {
            let here = at.key("headers").key(name);
            if !is_token(name) {
                errors.push(here.error("must be a header name"));
            } else if !is_header_value(value) {
                // Omit the value from the message: it may be a secret.
                errors.push(here.error("must be visible ASCII characters, and not empty"));
            }
        }
        for (name, file) in &self.header_files {
            let here = at.key("header_files").key(name);
            if !is_token(name) {
                errors.push(here.error("must be a header name"));
            }
            check_path(&here, file, errors);
        }
    }

    pub(crate) fn resolve(&mut self, dir: &Path) {
        for file in self.header_files.values_mut() {
            resolve(file, dir);
        }
    }
}

/// The trace endpoint of a collector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Whether the collector is reached over TLS.
    pub is_https: bool,
    /// The host, without the port.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The path for traces.
    pub path: String,
}

/// Parses the base URL of a collector, to which `/v1/traces` is added unless it ends with that.
impl FromStr for Endpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const PATH: &str = "/v1/traces";
        let rule = "must be http:// or https:// and a host, such as \"http://127.0.0.1:4318\"";
        let (is_https, rest) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            _ => return Err(rule),
        };
        if rest.contains('@') {
            return Err("must have no user or password: set an authorization header instead");
        }
        if rest.contains(['?', '#']) || !rest.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("must have no query, fragment or spaces");
        }
        let (authority, base_path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host, port.parse().map_err(|_not_a_port| rule)?)
            }
            _ => (authority, if is_https { 443 } else { 80 }),
        };
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        if host.is_empty() || !is_bracketed && host.contains([':', '[', ']']) {
            return Err(rule);
        }
        let base_path = base_path.trim_end_matches('/');
        let path = format!("{}{PATH}", base_path.strip_suffix(PATH).unwrap_or(base_path));
        Ok(Self { is_https, host: host.to_owned(), port, path })
    }
}

#[cfg(test)]
mod tests {
    use super::Endpoint;

    #[test]
    fn reads_urls_of_collectors() {
        let rows = [
            ("http://127.0.0.1:4318", Some("http 127.0.0.1 4318 /v1/traces")),
            ("http://otel/", Some("http otel 80 /v1/traces")),
            ("HTTPS://otlp.example/otlp", Some("https otlp.example 443 /otlp/v1/traces")),
            ("http://[::1]:4318/v1/traces", Some("http [::1] 4318 /v1/traces")),
            ("http://[::1]", Some("http [::1] 80 /v1/traces")),
            ("127.0.0.1:4318", None),
            ("grpc://a:4317", None),
            ("http://", None),
            ("http://:4318", None),
            ("http://a:port", None),
            ("http://a:99999", None),
            ("http://user:password@a", None),
            ("http://a/?key=1", None),
            ("http://a b", None),
        ];
        for (text, want) in rows {
            let read = text.parse().ok().map(|Endpoint { is_https, host, port, path }| {
                format!("{} {host} {port} {path}", if is_https { "https" } else { "http" })
            });
            assert_eq!(read.as_deref(), want, "{text}");
        }
    }
}
