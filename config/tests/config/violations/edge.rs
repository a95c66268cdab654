//! Checks of an edge.

use meridian_config::edge::Edge;

use crate::violations::rows::{check, violations};

pub(crate) const EDGE: &str = r#"
name = "fra-1"
region = "fra"
listen = "127.0.0.1:8081"
admin = "127.0.0.1:9081"
[peers]
control-1 = "127.0.0.1:8090"
origin-1 = "127.0.0.1:8070"
[[origin]]
name = "origin-1"
[[site]]
name = "shop"
hosts = ["shop.example"]
origins = ["origin-1"]
"#;

const FOLLOWS: &str = "control = { replicas = ['control-1'], token_file = 't' }";

#[test]
fn nan_is_in_no_range() {
    for key in ["origin[0].adaptive.factor", "origin[0].retry.budget_floor"] {
        let found = violations::<Edge>(EDGE, &format!("{key} = nan"));
        assert!(matches!(&found[..], [one] if one.contains("must be at least")), "{found:?}");
    }
}

#[test]
fn a_single_edge_refuses_dns_challenges() {
    let acme = "tls.listen = '127.0.0.1:3' & acme.contact = 'a@b' & site[0].certificate = 'acme'";
    let wildcard = "site[0].hosts = ['a.example', '*.a.example']";
    let rows = [
        ("acme.challenge = 'dns-01'", "acme.challenge = 'dns-01': needs a control plane"),
        ("site[0].challenge = 'dns-01'", "site[0].challenge = 'dns-01': needs a control plane"),
        ("site[0].challenge = 'tls-alpn-01'", "must equal acme.challenge"),
        (wildcard, "'*.a.example': a wildcard certificate by ACME needs a control plane"),
    ];
    for (setting, want) in rows {
        let found = violations::<Edge>(EDGE, &format!("{setting} & {acme}"));
        assert!(matches!(&found[..], [one] if one.contains(want)), "{found:?}");
    }
    check::<Edge>(EDGE, &[(&format!("{wildcard} & site[0].challenge = 'http-01' & {acme}"), "")]);
}

#[test]
fn checks_listeners() {
    let token = "token = [{ name = 't', scopes = ['operate'], file = 't' }]";
    let guarded = format!("admin = '0.0.0.0:9081' & {token}");
    check::<Edge>(
        EDGE,
        &[
            ("", ""),
            ("listen = '0.0.0.0:80'", ""), // clients may come from anywhere
            ("admin = '127.0.0.2:8081'", ""),
            ("admin = '[::1]:8081'", ""),
            ("admin = '127.0.0.1:0' & listen = '127.0.0.1:0'", ""), // two free ports
            (
                "admin = '127.0.0.1:8081'",
                "admin = '127.0.0.1:8081': must not be the port of listen = '127.0.0.1:8081'",
            ),
            (
                "admin = '[::1]:8081' & listen = '[::]:8081'",
                "admin = '[::1]:8081': must not be the port of listen = '[::]:8081'",
            ),
            ("admin = '127.255.0.1:9081'", ""),
            ("admin = '[::ffff:127.0.0.1]:9081'", ""),
            ("admin = '0.0.0.0:9081'", ""),
            ("admin = '[::]:9081'", ""),
            (&guarded, ""),
        ],
    );
}

#[test]
fn edges_with_a_control_plane_need_a_location() {
    let row = |settings: &str| format!("{settings} & {FOLLOWS}");
    let range = "must be a latitude from -90 to 90 and a longitude from -180 to 180";
    check::<Edge>(
        EDGE,
        &[
            (FOLLOWS, ""),
            ("region = 'atlantis'", ""), // without a control plane the location does not matter
            (
                &row("region = 'atlantis'"),
                "region = 'atlantis': is not in the table of places: steering clients to this edge \
                 also needs location = [latitude, longitude]",
            ),
            (&row("region = 'atlantis' & location = [35, -25]"), ""),
            ("location = [90, 180]", ""),
            ("location = [-90.0, -180.0]", ""),
            ("location = [90.1, 0.0]", range),
            ("location = [0, -181]", range),
            ("location = [nan, 0]", range),
            ("location = [1]", "must be an array of latitude and longitude, not 1 elements"),
            ("location = [1, 2, 3]", "must have at most 2 elements"),
            ("city = ''", "must be 1-100 bytes of text without control characters"),
        ],
    );
}

#[test]
fn checks_urls_and_cores() {
    let base = "must be http:// or https:// and a host, such as 'http://fra-1:80'";
    let reported = |setting: &str| format!("{setting}: {base}");
    check::<Edge>(
        EDGE,
        &[
            ("cores = 1024", ""),
            ("cores = 1025", "must be at most 1024"),
            ("cores = 0", "must be a whole number from 1 to 65535"),
            ("public_url = 'https://cdn.example'", ""),
            ("public_url = 'http://[::1]:80/'", ""),
            ("admin_url = 'http://10.0.0.1:9081'", ""),
            ("public_url = 'cdn.example'", &reported("public_url = 'cdn.example'")),
            ("public_url = 'http://'", &reported("public_url = 'http://'")),
            ("public_url = 'http://a:x'", &reported("public_url = 'http://a:x'")),
            ("admin_url = 'http://a/b'", &reported("admin_url = 'http://a/b'")),
            ("admin_url = 'http://u@a'", &reported("admin_url = 'http://u@a'")),
        ],
    );
}

#[test]
fn checks_addresses_of_replicas() {
    let row = |settings: &str| format!("{settings} & control.token_file = 't'");
    let beat = |value: &str| format!("{FOLLOWS} & control.heartbeat_interval = '{value}'");
    check::<Edge>(
        EDGE,
        &[
            (&beat("10ms"), ""),
            (&beat("9ms"), "control.heartbeat_interval = '9ms': must be at least 10ms"),
            (&beat("60s"), ""),
            (&beat("61s"), "control.heartbeat_interval = '61s': must be at most 1m"),
            (&row("control.replicas = []"), "must name at least one control replica"),
            (
                &row("control.replicas = ['control-1', 'control-1']"),
                "control.replicas[1] = 'control-1': duplicates the entry at index 0",
            ),
            (
                &row("control.replicas = ['control-2']"),
                "control.replicas[0] = 'control-2': has no address in [peers]: \
                 add control-2 = 'host:port' there",
            ),
            (
                "control.token_file = '' & control.replicas = ['control-1']",
                "must be a non-empty path without NUL characters",
            ),
        ],
    );
}

#[test]
fn checks_tls_to_origins() {
    let name = "must be a host name or an IP address, without a port";
    check::<Edge>(
        EDGE,
        &[
            ("origin[0].tls = {}", ""),
            (
                "origin[0].tls = {} & origin[0].h2c = true",
                "origin[0].h2c = true: must be false with TLS: use tls.http2",
            ),
            ("origin[0].tls = { name = 'shop.example', roots = 'ca.pem', identity = 'edge' }", ""),
            ("origin[0].tls.name = '::1'", ""),
            ("origin[0].tls.name = 'shop.example:443'", name),
            (
                "origin[0].tls.name = 'https://shop.example'",
                "must be a host name without scheme, port and path",
            ),
            ("origin[0].tls.roots = ''", "must be a non-empty path without NUL characters"),
            ("origin[0].tls.client_scheme = 'https'", ""),
            ("origin[0].tls.http2 = true", ""),
        ],
    );
}

#[test]
fn checks_limits_for_clients() {
    check::<Edge>(
        EDGE,
        &[
            ("admin_connections = 1", ""),
            ("admin_connections = 0", "must be a whole number from 1 to 4294967295"),
            ("admin_connections = 1000001", "must be at most 1000000"),
            ("accept.max_connections = 1", ""),
            ("accept.max_connections = 1000000", ""),
            ("accept.max_connections = 1000001", "must be at most 1000000"),
            ("accept.max_requests = 0", "must be a whole number from 1 to 4294967295"),
            ("accept.max_streams = 65536", ""),
            ("accept.max_streams = 65537", "must be at most 65536"),
            ("accept.max_header_size = '8KiB'", ""),
            ("accept.max_header_size = '8191B'", "must be at least 8KiB"),
            ("accept.max_header_size = '1MiB'", ""),
            ("accept.max_header_size = '1025KiB'", "must be at most 1MiB"),
            ("accept.max_tunnels = 1000001", "must be at most 1000000"),
            ("accept.tunnel_idle_timeout = '1d'", ""),
            ("accept.tunnel_idle_timeout = '86401s'", "must be at most 1d"),
            ("accept.target_size = '1KiB'", ""),
            ("accept.target_size = '1023B'", "must be at least 1KiB"),
            ("accept.target_size = '63KiB'", ""),
            ("accept.target_size = '64KiB'", "must be at most 63KiB"),
            ("accept.trusted_proxies = ['10.0.0.0/8', '::1']", ""),
            ("accept.max_headers = 4096", ""),
            ("accept.max_headers = 4097", "must be at most 4096"),
            ("accept.max_ranges = 1024", ""),
            ("accept.max_ranges = 1025", "must be at most 1024"),
            ("accept.header_timeout = '10ms'", ""),
            ("accept.header_timeout = '9ms'", "must be at least 10ms"),
            ("accept.header_timeout = '5m'", ""),
            ("accept.header_timeout = '301s'", "must be at most 5m"),
            ("accept.idle_timeout = '1h'", ""),
            ("accept.idle_timeout = '3601s'", "must be at most 1h"),
            ("accept.send_timeout = '1h'", ""),
            ("accept.send_timeout = '3601s'", "must be at most 1h"),
            ("accept.min_rate = '0B'", ""), // no limit
            ("accept.min_rate = '1MiB'", ""),
            ("accept.min_rate = '1025KiB'", "must be at most 1MiB"),
            ("accept.rate_grace = '10ms'", ""),
            ("accept.rate_grace = '9ms'", "must be at least 10ms"),
            ("accept.rate_grace = '1h'", ""),
            ("accept.rate_grace = '3601s'", "must be at most 1h"),
            ("accept.body_size = '0B'", ""), // an edge without request bodies
            ("accept.drain_timeout = '0s'", ""), // an edge that does not wait
            ("accept.drain_timeout = '3601s'", "must be at most 1h"),
        ],
    );
}

#[test]
fn checks_store_sizes() {
    check::<Edge>(
        EDGE,
        &[
            ("cache.capacity = '1MiB' & cache.max_body = '1MiB'", ""),
            ("cache.capacity = '1023KiB' & cache.max_body = '1KiB'", "must be at least 1MiB"),
            ("cache.capacity = '1TiB'", ""),
            ("cache.capacity = '1025GiB'", "must be at most 1024GiB"),
            (
                "cache.capacity = '1MiB'",
                "cache.max_body = '64MiB' (default): must be at most cache.capacity = '1MiB'",
            ),
            ("cache.max_body = '256MiB'", ""),
            (
                "cache.max_body = '257MiB'",
                "cache.max_body = '257MiB': must be at most cache.capacity = '256MiB'",
            ),
            ("memory.limit = '64MiB'", ""),
            ("memory.limit = '63MiB'", "must be at least 64MiB"),
            ("metrics.max_label_values = 1000001", "must be at most 1000000"),
            ("cache.in_flight = '64KiB'", ""),
            ("cache.in_flight = '63KiB'", "must be at least 64KiB"),
            ("cache.in_flight = '2TiB'", "must be at most 1024GiB"),
            ("cache.max_variants = 1024", ""),
            ("cache.max_variants = 1025", "must be at most 1024"),
            ("cache.max_background = 65536", ""),
            ("cache.max_background = 65537", "must be at most 65536"),
            ("cache.uncacheable_for = '0s'", ""),
            ("cache.uncacheable_for = '1d'", ""),
            ("cache.uncacheable_for = '86401s'", "must be at most 1d"),
        ],
    );
}

#[test]
fn checks_deadlines_of_origins() {
    check::<Edge>(
        EDGE,
        &[
            // A limit that is not set yields to one that is.
            ("origin[0].total_timeout = '2s'", ""),
            ("origin[0].retry.wait_for_restart = '61s'", "must be at most 1m"),
            (
                "origin[0].total_timeout = '9s' & origin[0].retry.wait_for_restart = '10s'",
                "origin[0].total_timeout = '9s': must be at least retry.wait_for_restart = '10s'",
            ),
            ("origin[0].first_byte_timeout = '1h'", ""),
            ("origin[0].total_timeout = '15s' & origin[0].first_byte_timeout = '15s'", ""),
            (
                "origin[0].total_timeout = '14s' & origin[0].first_byte_timeout = '15s'",
                "origin[0].total_timeout = '14s': must be at least first_byte_timeout = '15s'",
            ),
            (
                "origin[0].total_timeout = '14s' & origin[0].first_byte_timeout = 'adaptive'",
                "origin[0].total_timeout = '14s': must be at least adaptive.ceiling = '15s'",
            ),
            ("origin[0].total_timeout = '2s' & origin[0].first_byte_timeout = '1s'", ""),
            (
                "origin[0].total_timeout = '1s' & origin[0].first_byte_timeout = '1s'",
                "origin[0].total_timeout = '1s': must be at least connect_timeout = '2s'",
            ),
            ("origin[0].connect_timeout = '60s' & origin[0].total_timeout = '60s'", ""),
            (
                "origin[0].connect_timeout = '61s' & origin[0].total_timeout = '61s'",
                "must be at most 1m",
            ),
            ("origin[0].connect_timeout = '9ms'", "must be at least 10ms"),
            ("origin[0].first_byte_timeout = '9ms'", "must be at least 10ms"),
            ("origin[0].between_bytes_timeout = '9ms'", "must be at least 10ms"),
            ("origin[0].h2c = true", ""),
            ("origin[0].buffer_uploads = true", ""),
            ("origin[0].retry_buffer = '0B' & origin[0].buffer_uploads = true", ""),
            ("site[0].origin_aliases = ['http://localhost', 'https://[::1]:8443']", ""),
            (
                "site[0].origin_aliases = ['http://localhost/app']",
                "site[0].origin_aliases[0] = 'http://localhost/app': must be an http:// or https:// URL without a path",
            ),
            ("origin[0].event_stream_timeout = '9ms'", "must be at least 10ms"),
            ("origin[0].event_stream_timeout = '1d'", ""),
            ("origin[0].event_stream_timeout = '86401s'", "must be at most 1d"),
            ("origin[0].total_timeout = '3601s'", "must be at most 1h"),
            ("origin[0].min_rate = '0B'", ""),
            ("origin[0].min_rate = '1MiB'", ""),
            ("origin[0].min_rate = '1048577B'", "must be at most 1MiB"),
            ("origin[0].rate_grace = '9ms'", "must be at least 10ms"),
            ("origin[0].rate_grace = '3601s'", "must be at most 1h"),
            ("origin[0].idle_timeout = '3601s'", "must be at most 1h"),
            ("origin[0].max_header_size = '8KiB'", ""),
            ("origin[0].max_header_size = '8191B'", "must be at least 8KiB"),
            ("origin[0].max_header_size = '1MiB'", ""),
            ("origin[0].max_header_size = '1025KiB'", "must be at most 1MiB"),
            ("origin[0].max_headers = 1024", ""),
            ("origin[0].max_headers = 1025", "must be at most 1024"),
            ("origin[0].max_slow_requests = 65537", "must be at most 65536"),
            ("origin[0].max_requests = 65536", ""),
            ("origin[0].max_requests = 65537", "must be at most 65536"),
            ("origin[0].max_idle = 65536", ""),
            ("origin[0].max_idle = 65537", "must be at most 65536"),
            ("origin[0].max_queue = 1000000", ""),
            ("origin[0].max_queue = 1000001", "must be at most 1000000"),
        ],
    );
}

#[test]
fn origins_are_unique_and_have_addresses() {
    let address = "must be host:port, such as 127.0.0.1:8080 or origin:80";
    check::<Edge>(
        EDGE,
        &[
            ("origin[1].name = 'origin-1'", "duplicates the entry at index 0"),
            (
                "peers.origin-1-",
                "origin[0].name = 'origin-1': has no address in [peers]: \
                 add origin-1 = 'host:port' there",
            ),
            ("peers.origin-1 = 'origin'", address),
            ("peers.origin-1 = 'a:0'", address),
            ("peers.origin-1 = 'a:65536'", address),
            ("peers.origin-1 = '::1:80'", address),
            ("peers.origin-1 = '[::1]:80'", ""),
            ("origin[0].authority = 'u@a:1'", address),
            ("peers.Origin = 'a:1'", "must be 1-63 of a-z, 0-9 and '-', with no '-' at either end"),
        ],
    );
}

#[test]
fn hosts_belong_to_one_site() {
    let second = |settings: &str| {
        format!("{settings} & site[1].name = 'b' & site[1].origins = ['origin-1']")
    };
    check::<Edge>(
        EDGE,
        &[
            (&second("site[1].hosts = ['b.example']"), ""),
            (
                "site[1].name = 'shop' & site[1].origins = ['origin-1'] & site[1].default = true",
                "duplicates the entry at index 0",
            ),
            (
                &second("site[1].hosts = ['b.example', 'SHOP.example.']"),
                "site[1].hosts[1] = 'SHOP.example.': already belongs to site shop",
            ),
            (
                &second("site[1].hosts = []"),
                "site[1].hosts = []: must name a host, or the site must be the default one \
                 (default = true)",
            ),
            (&second("site[1].default = true"), ""),
            (
                &second("site[1].default = true & site[0].default = true"),
                "only one site can be the default, and site shop already is",
            ),
            (
                "site[0].hosts = ['a/b']",
                "site[0].hosts[0] = 'a/b': must be a host name without scheme, port and path",
            ),
            (
                "site[0].origins = []",
                "site[0].origins = []: must name at least one origin, \
                 or the site must have origin = 'http://...'",
            ),
            (
                "site[0].origins = ['origin-2']",
                "site[0].origins[0] = 'origin-2': names no [[origin]]: add one with \
                 name = 'origin-2'",
            ),
            (
                "site[0].origins = ['origin-1', 'origin-1']",
                "site[0].origins[1] = 'origin-1': duplicates the entry at index 0",
            ),
        ],
    );
}

#[test]
fn checks_site_policies() {
    let name = "must be a parameter name, optionally ending in '*'";
    let reported = |key: &str| format!("{key}: {name}");
    check::<Edge>(
        EDGE,
        &[
            ("site[0].default_ttl = '365d'", ""),
            ("site[0].default_ttl = '366d'", "must be at most 365d"),
            ("site[0].heuristic_max = '365d'", ""),
            ("site[0].heuristic_max = '366d'", "must be at most 365d"),
            ("site[0].stale_max = '365d'", ""),
            ("site[0].stale_max = '366d'", "must be at most 365d"),
            ("site[0].stale_if_error = '0s'", ""),
            ("site[0].stale_if_error = '366d'", "must be at most 365d"),
            ("site[0].stale_if_disconnected = '366d'", "must be at most 365d"),
            ("site[0].heuristic_fraction = 0.0", ""),
            ("site[0].heuristic_fraction = 1.0", ""),
            ("site[0].heuristic_fraction = 1.1", "must be between 0 and 1"),
            ("site[0].heuristic_fraction = nan", "must be between 0 and 1"),
            ("site[0].negative = { 404 = '0s', 5xx = '365d' }", ""),
            (
                "site[0].negative = { 404 = '366d' }",
                "site[0].negative.404 = '366d': must be at most 365d",
            ),
            (
                "site[0].negative = { 1xx = '1s' }",
                "site[0].negative.1xx = '1s': must be a final status such as 404, or a class such \
                 as 5xx",
            ),
            ("site[0].languages = ['en', 'de-CH', 'zh-Hant']", ""),
            (
                "site[0].languages = ['e_n']",
                "site[0].languages[0] = 'e_n': must be a language tag such as en or de-CH",
            ),
            (
                "site[0].languages = ['en', 'en']",
                "site[0].languages[1] = 'en': duplicates the entry at index 0",
            ),
            ("site[0].slice_size = '64KiB'", ""),
            ("site[0].slice_size = '65535B'", "must be at least 64KiB"),
            ("site[0].slice_size = '64MiB'", ""),
            ("site[0].slice_above = '64KiB'", ""),
            ("site[0].slice_above = '2GiB'", "must be at most 1GiB"),
            ("site[0].slice_run = '512KiB'", "must be at least 1MiB"),
            ("site[0].slice_run = '2GiB'", "must be at most 1GiB"),
            ("site[0].slice_size = '65MiB'", "must be at most 64MiB"),
            ("site[0].query.keep = ['id', 'utm_*', '*']", ""),
            ("site[0].query.drop = ['a*b']", &reported("site[0].query.drop[0] = 'a*b'")),
            ("site[0].query.drop = ['a b']", &reported("site[0].query.drop[0] = 'a b'")),
            ("site[0].query.keep = ['']", &reported("site[0].query.keep[0] = ''")),
            (
                "site[0].query.keep = ['a', 'a']",
                "site[0].query.keep[1] = 'a': duplicates the entry at index 0",
            ),
        ],
    );
}

#[test]
fn does_not_check_rules_for_invalid_values() {
    // The site uses an origin with an invalid name: only the name is reported.
    let found = violations::<Edge>(EDGE, "origin[0].name = 'Origin'");
    let label = "must be 1-63 of a-z, 0-9 and '-', with no '-' at either end";
    assert_eq!(found, [format!("f: origin[0].name = 'Origin': {label}")]);
    // The limit of bodies would be compared with an unreadable capacity.
    let found = violations::<Edge>(EDGE, "cache.capacity = 'big' & cache.max_body = '1GiB'");
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].starts_with("f: cache.capacity = 'big': is not a size"), "{found:?}");
    // Elements after an invalid one keep their index.
    let found = violations::<Edge>(EDGE, "site[0].origins = ['Bad', 'origin-1', 'origin-9']");
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[1].starts_with("f: site[0].origins[2] = 'origin-9': names no"), "{found:?}");
}

#[test]
fn checks_compression() {
    check::<Edge>(
        EDGE,
        &[
            ("compression.workers = 256", ""),
            ("compression.workers = 257", "must be at most 256"),
            ("compression.queue = 1000001", "must be at most 1000000"),
            ("site[0].compression.codings = []", ""),
            ("site[0].compression.codings = ['zstd', 'gzip']", ""),
            (
                "site[0].compression.codings = ['br', 'br']",
                "site[0].compression.codings[1] = 'br': duplicates the entry at index 0",
            ),
            (
                "site[0].compression.types = ['text/html; charset=utf-8']",
                "site[0].compression.types[0] = 'text/html; charset=utf-8': must be a media type \
                 without parameters, such as 'text/*'",
            ),
            ("site[0].compression.min_size = '10MiB'", ""),
            (
                "site[0].compression.min_size = '11MiB'",
                "site[0].compression.min_size = '11MiB': must be at most max_size = '10MiB'",
            ),
            ("site[0].compression.max_size = '257MiB'", "must be at most 256MiB"),
            ("site[0].compression.gzip_level = 0", "must be at least 1"),
            ("site[0].compression.gzip_level = 10", "must be at most 9"),
            ("site[0].compression.br_level = 0", ""),
            ("site[0].compression.br_level = 10", "must be at most 9"),
            ("site[0].compression.zstd_level = 19", ""),
            ("site[0].compression.zstd_level = 20", "must be at most 19"),
        ],
    );
}

#[test]
fn checks_the_access_log() {
    let format = "has the unknown variable {clinet}: expected one of ";
    let found = violations::<Edge>(EDGE, "access_log.format = '{clinet}'");
    assert!(found.len() == 1 && found[0].contains(format), "{found:?}");
    check::<Edge>(
        EDGE,
        &[
            ("access_log.to = 'syslog'", ""),
            ("access_log.format = '{client} {status}' & access_log.sample = 0.01", ""),
            (
                "access_log.to = 'stdot'",
                "must be 'stdout', 'syslog', or the path of a file such as \
                 '/var/log/meridian/access.log'",
            ),
            (
                "access_log.format = 'common'",
                "must be 'combined', 'json', or a template such as '{client} {status} {path}'",
            ),
            (
                "access_log.sample = 0.0",
                "access_log.sample = 0.0: must be above 0: to turn the log off, remove [access_log]",
            ),
            ("access_log.buffer = '1KiB'", "must be at least 1MiB"),
            ("access_log.to = './access.log' & access_log.rotate_size = '1MiB'", ""),
            (
                "access_log.rotate_size = '1KiB' & access_log.to = './a.log'",
                "must be at least 1MiB",
            ),
            ("access_log.rotate_size = '1MiB' & access_log.to = 'syslog'", "needs a file in `to`"),
            ("access_log.rotate_keep = 3", "needs rotate_size"),
        ],
    );
}
