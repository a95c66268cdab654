//! Checks of an origin.

use meridian_config::origin::Origin;

use crate::violations::rows::check;

pub(crate) const ORIGIN: &str = r#"
name = "origin-1"
region = "iad"
listen = "127.0.0.1:8070"
admin = "127.0.0.1:9070"
[content]
sample = true
"#;

#[test]
fn origins_have_one_kind_of_content() {
    let not_sample = |settings: &str| format!("{settings} & content.sample = false");
    check::<Origin>(
        ORIGIN,
        &[
            ("", ""),
            (&not_sample("content.folder = 'site'"), ""),
            (&not_sample("content.trace = 't.csv'"), ""),
            (&not_sample("content.default_size = '1GiB' & content.trace = 't.csv'"), ""),
            (
                &not_sample("content.default_size = '1025MiB' & content.trace = 't.csv'"),
                "must be at most 1GiB",
            ),
            (
                "content.sample = false",
                "content: must have exactly one of folder, trace and sample, not none",
            ),
            (
                "content.folder = 'site' & content.trace = 't.csv'",
                "content: must have exactly one of folder, trace and sample, not folder and trace \
                 and sample",
            ),
            ("content.default_size = '1KiB'", "requires content.trace"),
            (&not_sample("content.folder = ''"), "must be a non-empty path without NUL characters"),
            (
                &not_sample("content.trace = \"a\\u0000\""),
                "must be a non-empty path without NUL characters",
            ),
            ("content-", "content: is required"),
        ],
    );
}

#[test]
fn checks_where_traces_go() {
    check::<Origin>(
        ORIGIN,
        &[
            ("telemetry.endpoint = 'http://127.0.0.1:4318'", ""),
            (
                "telemetry.endpoint = '127.0.0.1:4318'",
                "must be http:// or https:// and a host, such as 'http://127.0.0.1:4318'",
            ),
            ("telemetry.max_client_traces = 1000001", "must be at most 1000000"),
            ("telemetry.service = ''", "must be 1-255 bytes of text without control characters"),
            (
                "telemetry.headers = { 'a b' = 'x' }",
                "telemetry.headers.'a b': must be a header name",
            ),
            (
                "telemetry.headers = { key = \"sec\\nret\" }",
                "telemetry.headers.key: must be visible ASCII characters, and not empty",
            ),
            (
                "telemetry.header_files = { key = '' }",
                "telemetry.header_files.key = '': must be a non-empty path without NUL characters",
            ),
        ],
    );
}

#[test]
fn checks_origin_listeners() {
    check::<Origin>(
        ORIGIN,
        &[
            ("admin = '0.0.0.0:1'", "must be a loopback address unless a [[token]] is configured"),
            (
                "admin = '127.0.0.1:8070'",
                "admin = '127.0.0.1:8070': must not be the port of listen = '127.0.0.1:8070'",
            ),
        ],
    );
}

#[test]
fn checks_header_fields_of_rules() {
    let field = "must be visible ASCII characters, with spaces only between them";
    check::<Origin>(
        ORIGIN,
        &[
            ("rule[0] = { path = '*.css', cache_control = 'max-age=60, public' }", ""),
            ("rule[0] = { path = '/a', surrogate_key = 'a b' }", ""),
            (
                "rule[0] = { path = '/a' }",
                "rule[0]: sets nothing: give it cache_control, surrogate_key or both",
            ),
            ("rule[0].cache_control = \"a\\tb\" & rule[0].path = '/a'", field),
            ("rule[0].cache_control = 'é' & rule[0].path = '/a'", field),
            ("rule[0].surrogate_key = ' a' & rule[0].path = '/a'", field),
            ("rule[0].surrogate_key = '' & rule[0].path = '/a'", field),
            (
                "rule[0].path = 'a' & rule[0].cache_control = 'no-store'",
                "must start with '/' or '*', such as '/img/*' or '*.css'",
            ),
        ],
    );
}

#[test]
fn checks_limits() {
    check::<Origin>(
        ORIGIN,
        &[
            ("limits.max_connections = 1000000", ""),
            ("limits.max_connections = 1000001", "must be at most 1000000"),
            ("limits.max_header_size = '8KiB'", ""),
            ("limits.max_header_size = '8191B'", "must be at least 8KiB"),
            ("limits.header_timeout = '9ms'", "must be at least 10ms"),
            ("limits.drain_timeout = '1h'", ""),
            ("limits.drain_timeout = '3601s'", "must be at most 1h"),
        ],
    );
}
