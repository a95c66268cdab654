//! Exporter settings: from the configuration, with environment variables as the fallback.
//!
//! # Invariants
//! - No error shows the value of a header, which may be a secret.

use std::path::{Path, PathBuf};

use http::header::{HOST, HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use meridian_config::shared::traces::{Endpoint, Traces};
use meridian_config::text::{TextError, read_text_file};
use meridian_control_tls::error::TlsError;
use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;

/// Default sampling rate of new traces: enough to see what is slow, and cheap.
const DEFAULT_SAMPLE_RATE: f64 = 0.01;

/// Max size of a file with a header value, in bytes.
const MAX_FILE: u64 = 16_384;

const EXPORTER: &str = "OTEL_TRACES_EXPORTER";

/// Pairs of environment variables: the trace-specific one, then the general one that it overrides.
const ENDPOINT: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
const PROTOCOL: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"];
const HEADERS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"];

/// Identifies a process in its traces.
#[derive(Debug, Clone, Copy)]
pub struct ProcessInfo<'a> {
    /// `service.name`, unless something else is configured.
    pub service: &'a str,
    /// The name of the node, if it is one.
    pub node: Option<&'a str>,
    /// The node's region, if it has one.
    pub region: Option<&'a str>,
    /// The version of the program.
    pub version: &'a str,
}

/// Why traces cannot be recorded.
#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    /// The file with a header value cannot be used.
    #[error("telemetry.header_files.{name}: {}: {why}", file.display())]
    HeaderFile {
        /// The name of the header.
        name: String,
        /// The file with the header's value.
        file: PathBuf,
        /// The error, without the value.
        why: String,
    },
    /// An environment variable is invalid.
    #[error("{name}: {why}")]
    Variable {
        /// The name of the variable.
        name: &'static str,
        /// The rule that it violates.
        why: String,
    },
    /// TLS to the collector cannot be set up.
    #[error("telemetry.endpoint: {0}")]
    Tls(#[from] TlsError),
    /// The exporter failed to start.
    #[error("cannot start to export traces: {0}")]
    Exporter(String),
}

impl TracesError {
    /// Whether the cause is the environment rather than the configuration. Variables may be meant
    /// for other programs.
    pub fn is_env_error(&self) -> bool {
        matches!(self, Self::Variable { .. })
    }
}

/// The resolved settings of the exporter.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) endpoint: Endpoint,
    /// Headers of each request to the collector.
    pub(super) headers: HeaderMap,
    pub(super) sample: f64,
    pub(super) resource: Resource,
}

impl Settings {
    /// Resolves the settings from the configuration and the environment. `None` if tracing is off.
    pub(super) fn resolve(
        config: &Traces,
        process: &ProcessInfo<'_>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, TracesError> {
        let is = |name, want| variable(name).is_some_and(|value| value.eq_ignore_ascii_case(want));
        if is("OTEL_SDK_DISABLED", "true") || is(EXPORTER, "none") {
            if config.endpoint.is_some() {
                tracing::warn!("traces are off: OTEL_SDK_DISABLED or {EXPORTER} disables them");
            }
            return Ok(None);
        }
        let Some(endpoint) = resolve_endpoint(config, &variable)? else { return Ok(None) };
        let mut headers = default_headers(&endpoint, process);
        if config.headers.is_empty() && config.header_files.is_empty() {
            add_env_headers(&mut headers, &variable)?;
        }
        for (name, value) in &config.headers {
            insert_header(&mut headers, name, value); // checked with the configuration
        }
        for (name, file) in &config.header_files {
            let value = read_header_value(file).map_err(|why| TracesError::HeaderFile {
                name: name.clone(),
                file: file.clone(),
                why,
            })?;
            insert_header(&mut headers, name, &value);
        }
        let service = config.service.clone().or_else(|| variable("OTEL_SERVICE_NAME"));
        let service = service.unwrap_or_else(|| process.service.to_owned());
        let sample = match config.sample {
            Some(sample) => sample.get(),
            None => env_sample_rate(&variable)?,
        };
        Ok(Some(Self { endpoint, headers, sample, resource: build_resource(service, process) }))
    }
}

/// The collector's endpoint, if one is configured.
fn resolve_endpoint(
    config: &Traces,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<Endpoint>, TracesError> {
    let invalid = |name, why: &str| TracesError::Variable { name, why: why.to_owned() };
    if let Some(endpoint) = &config.endpoint {
        return Ok(endpoint.parse().ok()); // checked with the configuration
    }
    let Some((name, text)) = find_variable(ENDPOINT, &variable) else { return Ok(None) };
    let has_otlp = |list: &str| list.split(',').any(|one| one.trim().eq_ignore_ascii_case("otlp"));
    if variable(EXPORTER).is_some_and(|list| !has_otlp(&list)) {
        return Err(invalid(EXPORTER, "must be otlp or none"));
    }
    if let Some((name, protocol)) = find_variable(PROTOCOL, &variable)
        && protocol != "http/protobuf"
    {
        return Err(invalid(name, "must be http/protobuf, the only protocol that is supported"));
    }
    let mut endpoint: Endpoint = text.parse().map_err(|rule| invalid(name, rule))?;
    if name == ENDPOINT[0] {
        // The trace-specific variable is the full URL, not a base for `/v1/traces`.
        endpoint.path = format!("/{}", text.splitn(4, '/').nth(3).unwrap_or_default());
    }
    Ok(Some(endpoint))
}

/// The first of `names` that is set, with its value.
fn find_variable(
    names: [&'static str; 2],
    variable: impl Fn(&str) -> Option<String>,
) -> Option<(&'static str, String)> {
    names.into_iter().find_map(|name| Some((name, variable(name)?)))
}

/// The sampling rate from `OTEL_TRACES_SAMPLER` and its argument. Every sampler follows the
/// decision of a parent span, with or without the `parentbased_` prefix.
fn env_sample_rate(variable: impl Fn(&str) -> Option<String>) -> Result<f64, TracesError> {
    const NAME: &str = "OTEL_TRACES_SAMPLER_ARG";
    let sampler = variable("OTEL_TRACES_SAMPLER").map(|name| name.to_ascii_lowercase());
    let default = match sampler.as_deref().map(|name| name.trim_start_matches("parentbased_")) {
        Some("always_on") => return Ok(1.0),
        Some("always_off") => return Ok(0.0),
        Some("traceidratio") => 1.0,
        Some(sampler) => {
            tracing::warn!(sampler, "ignored OTEL_TRACES_SAMPLER: this sampler is not supported");
            DEFAULT_SAMPLE_RATE
        }
        None => DEFAULT_SAMPLE_RATE,
    };
    let Some(text) = variable(NAME) else { return Ok(default) };
    let share = text.trim().parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share));
    let why = || format!("{text}: must be a number from 0 to 1");
    share.ok_or_else(|| TracesError::Variable { name: NAME, why: why() })
}

/// The resource attributes of this process, in addition to `OTEL_RESOURCE_ATTRIBUTES`.
fn build_resource(service: String, process: &ProcessInfo<'_>) -> Resource {
    let node = process.node.map(|node| KeyValue::new("service.instance.id", node.to_owned()));
    let region = process.region.map(|region| KeyValue::new("meridian.region", region.to_owned()));
    let version = KeyValue::new("service.version", process.version.to_owned());
    let attributes = node.into_iter().chain(region).chain([version]);
    Resource::builder().with_service_name(service).with_attributes(attributes).build()
}

fn default_headers(endpoint: &Endpoint, process: &ProcessInfo<'_>) -> HeaderMap {
    let Endpoint { host, port, is_https, .. } = endpoint;
    let default_port = if *is_https { 443 } else { 80 };
    let host = if *port == default_port { host.clone() } else { format!("{host}:{port}") };
    let defaults = [(HOST, host), (USER_AGENT, format!("meridian/{}", process.version))];
    defaults
        .into_iter()
        .filter_map(|(name, value)| Some((name, HeaderValue::try_from(value).ok()?)))
        .collect()
}

/// Inserts a header as sensitive, so that no log shows it. `false`: it is not a valid header.
fn insert_header(headers: &mut HeaderMap, name: &str, value: &str) -> bool {
    let name = HeaderName::from_bytes(name.as_bytes()).ok();
    let Some((name, mut value)) = name.zip(HeaderValue::from_bytes(value.as_bytes()).ok()) else {
        return false;
    };
    value.set_sensitive(true);
    headers.insert(name, value);
    true
}

/// Adds the headers from the environment: `name=value,name=value`, with percent-encoded values.
fn add_env_headers(
    headers: &mut HeaderMap,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<(), TracesError> {
    let Some((source, text)) = find_variable(HEADERS, variable) else { return Ok(()) };
    for member in text.split(',').map(str::trim).filter(|member| !member.is_empty()) {
        let header = member.split_once('=').and_then(|(name, value)| {
            let value = percent_encoding::percent_decode_str(value.trim()).decode_utf8().ok()?;
            Some((name.trim(), value))
        });
        if !header.is_some_and(|(name, value)| insert_header(headers, name, &value)) {
            let why = "must be name=value, with commas between several".to_owned();
            return Err(TracesError::Variable { name: source, why });
        }
    }
    Ok(())
}

/// Reads a header value: the only line of `file`.
fn read_header_value(file: &Path) -> Result<String, String> {
    let rule = || "must contain one line, the header value".to_owned();
    let text = read_text_file(file, MAX_FILE).map_err(|error| match error {
        TextError::Read(error) => format!("cannot be read: {error}"),
        _ => rule(), // without the text, which may be the secret
    })?;
    let value = text.trim();
    let is_valid = !value.is_empty() && value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if is_valid { Ok(value.to_owned()) } else { Err(rule()) }
}

#[cfg(test)]
mod tests {
    use http::header::{AUTHORIZATION, HOST};
    use meridian_config::shared::traces::Traces;

    use super::{ProcessInfo, Settings, TracesError};

    const PROCESS: ProcessInfo<'_> =
        ProcessInfo { service: "meridian-edge", node: Some("e"), region: None, version: "1" };

    fn read(config: &Traces, variables: &[(&str, &str)]) -> Result<Option<Settings>, TracesError> {
        Settings::resolve(config, &PROCESS, |name| {
            let mut known = variables.iter().filter(|(known, _)| *known == name);
            known.next().map(|(_, value)| (*value).to_owned())
        })
    }

    fn service(settings: &Settings) -> String {
        settings.resource.get(&"service.name".into()).unwrap().to_string()
    }

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318");

    #[test]
    fn is_off_without_an_endpoint() {
        assert!(read(&Traces::default(), &[]).unwrap().is_none());
        let disabled = [ENDPOINT, ("OTEL_SDK_DISABLED", "true")];
        assert!(read(&Traces::default(), &disabled).unwrap().is_none());
        let none = [ENDPOINT, ("OTEL_TRACES_EXPORTER", "none")];
        assert!(read(&Traces::default(), &none).unwrap().is_none());
    }

    #[test]
    fn prefers_the_variables_for_traces() {
        for (url, path) in [("http://traces:1/a/b/", "/a/b/"), ("http://traces:1", "/")] {
            let variables = [
                ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", url),
                ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf"),
                ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "x-a=traces"),
                ("OTEL_TRACES_EXPORTER", "console, otlp"),
                ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
                ("OTEL_EXPORTER_OTLP_HEADERS", "x-a=all"),
                ENDPOINT,
            ];
            for variables in [&variables[..4], &variables] {
                let settings = read(&Traces::default(), variables).unwrap().unwrap();
                assert_eq!(settings.headers[HOST], "traces:1");
                assert_eq!(settings.headers["x-a"], "traces");
                assert_eq!(settings.endpoint.path, path);
            }
        }
    }

    #[test]
    fn follows_the_sampler_variable() {
        let rows = [
            ("always_on", "1"),
            ("parentbased_always_off", "0"),
            ("parentbased_traceidratio", "0.5"),
            ("xray", "0.5"),
        ];
        for (sampler, want) in rows {
            let variables =
                [ENDPOINT, ("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", "0.5")];
            let settings = read(&Traces::default(), &variables).unwrap().unwrap();
            assert_eq!(settings.sample.to_string(), want, "{sampler}");
        }
    }

    #[test]
    fn prefers_the_configuration_to_the_environment() {
        let variables = [
            ENDPOINT,
            ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20a, x-b = c"),
            ("OTEL_SERVICE_NAME", "shop"),
            ("OTEL_TRACES_SAMPLER_ARG", "0.5"),
        ];
        let settings = read(&Traces::default(), &variables).unwrap().unwrap();
        assert_eq!(settings.headers[HOST], "collector:4318");
        assert_eq!(settings.headers[AUTHORIZATION], "Bearer a");
        assert_eq!(settings.headers["x-b"], "c");
        assert!(!format!("{:?}", settings.headers).contains("Bearer a"));
        assert_eq!((settings.sample, service(&settings).as_str()), (0.5, "shop"));

        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        std::fs::write(&file, "Bearer d\r\n").unwrap();
        let config: Traces = Traces {
            endpoint: Some("https://other".to_owned()),
            sample: Some(meridian_config::units::Ratio::new(1.0)),
            service: Some("cdn".to_owned()),
            header_files: [("Authorization".to_owned(), file.clone())].into(),
            ..Traces::default()
        };
        let settings = read(&config, &variables).unwrap().unwrap();
        assert_eq!(settings.headers[HOST], "other");
        assert_eq!(settings.headers[AUTHORIZATION], "Bearer d");
        assert!(!settings.headers.contains_key("x-b"));
        assert_eq!((settings.sample, service(&settings).as_str()), (1.0, "cdn"));

        std::fs::write(&file, "secret\nsecret").unwrap();
        let error = read(&config, &[]).unwrap_err();
        assert!(!error.is_env_error() && !error.to_string().contains("secret"), "{error}");
    }

    #[test]
    fn names_the_variable_that_is_wrong() {
        let rows = [
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "secret"),
            ("OTEL_TRACES_SAMPLER_ARG", "2"),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "collector"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "secret"),
            ("OTEL_TRACES_EXPORTER", "zipkin"),
        ];
        for (name, value) in rows {
            let error = read(&Traces::default(), &[ENDPOINT, (name, value)]).unwrap_err();
            assert!(error.is_env_error(), "{error}");
            assert!(error.to_string().starts_with(name), "{error}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
        let wrong = [("OTEL_EXPORTER_OTLP_ENDPOINT", "collector:4317")];
        assert!(read(&Traces::default(), &wrong).unwrap_err().is_env_error());
    }
}
