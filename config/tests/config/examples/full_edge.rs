//! An edge with every key, and its sites. Without `..`, so that new fields must be added here.

use std::num::{NonZeroU16, NonZeroU32};

use meridian_config::control_loss::ControlLoss;
use meridian_config::edge::access_log::AccessLog;
use meridian_config::edge::compression::{Coding, Compression, Compressor};
use meridian_config::edge::disk::Disk;
use meridian_config::edge::functions::Functions;
use meridian_config::edge::geoip::GeoIp;
use meridian_config::edge::memory::Memory;
use meridian_config::edge::metrics::Metrics;
use meridian_config::edge::origin_tls::{OriginTls, Scheme};
use meridian_config::edge::password_checks::PasswordChecks;
use meridian_config::edge::purge::Purge;
use meridian_config::edge::resilience::{self, Adaptive, Breaker, FirstByte, Retry};
use meridian_config::edge::seeding::Seeding;
use meridian_config::edge::shield::Shield;
use meridian_config::edge::traffic::Traffic;
use meridian_config::edge::{
    Accept, Cache, ControlPlane, Edge, Profile, RangeFill, Site, Upstream,
};
use meridian_config::identity::IdentityConfig;
use meridian_config::network::ProxyProtocol;
use meridian_config::query::Query;
use meridian_config::shared::traces::{ClientTraces, Traces};
use meridian_config::shared::{Location, Log, Scope, Token};
use meridian_config::site_rule::basic_auth::BasicAuth;
use meridian_config::site_rule::cookies::Cookies;
use meridian_config::site_rule::cors::Cors;
use meridian_config::site_rule::networks::Networks;
use meridian_config::site_rule::rate_limits::{LimitKey, RateLimit};
use meridian_config::site_rule::redirect::Redirect;
use meridian_config::site_rule::security_headers::SecurityHeaders;
use meridian_config::site_rule::signed::Signed;
use meridian_config::site_rule::{FieldTest, Form, ResponseKind, SetCookie, SiteRule, When};
use meridian_config::tls::{CertificateFiles, CertificateSource, ClearText, Tls, TlsVersion};
use meridian_config::units::{ByteSize, HumanDuration, Ratio};

use crate::examples::site_function;

pub(crate) fn some(n: u32) -> NonZeroU32 {
    NonZeroU32::new(n).unwrap()
}

pub(crate) fn tokens() -> Vec<Token> {
    let sites = Some(vec!["shop".parse().unwrap()]);
    vec![Token { name: "t".to_owned(), scopes: vec![Scope::Purge], sites, file: "t".into() }]
}

pub(crate) fn full_identity() -> Option<IdentityConfig> {
    Some(IdentityConfig { own: "i".into(), authority: "a".into(), strict: true })
}

pub(crate) fn full_traces() -> Traces {
    Traces {
        endpoint: Some("http://c:1".to_owned()),
        sample: Some(Ratio::new(0.5)),
        clients: ClientTraces::Link,
        max_client_traces: some(1),
        service: Some("s".to_owned()),
        headers: [("h".to_owned(), "v".to_owned())].into(),
        header_files: [("h".to_owned(), "f".into())].into(),
    }
}

/// An edge with every key. Without `..`, so that new fields must be added here.
pub(crate) fn full_edge() -> Edge {
    Edge {
        require_read_token: true,
        name: "e".parse().unwrap(),
        region: "fra".parse().unwrap(),
        watch: true,
        include: vec!["i".into()],
        metrics: Some(Metrics::default()),
        traffic: Some(Traffic::default()),
        memory: Memory { limit: Some(ByteSize::mib(100)) },
        city: Some("F".to_owned()),
        location: Some(Location(1.5, 2.0)),
        listen: "127.0.0.1:1".parse().unwrap(),
        admin: "[::1]:2".parse().unwrap(),
        public_url: Some("http://a".to_owned()),
        admin_url: Some("http://b".to_owned()),
        site_url: Some("http://s".to_owned()),
        admin_connections: some(3),
        cores: NonZeroU16::new(2),
        tls: Some(full_tls()),
        certificate: vec![CertificateFiles { chain: "c".into(), key: "k".into() }],
        acme: toml::from_str(
            "contact = 'a@b'\nroots = 'r'\nexternal_account = { key_id = 'k', hmac_key_file = 'h' }",
        )
        .ok(),
        accept: Accept { proxy_protocol: ProxyProtocol::Off, max_connections: Some(some(9)), max_tunnels: Some(some(3)), body_disk: Some(ByteSize::mib(2)), ..Accept::default() },
        geoip: GeoIp { header: Some("a".to_owned()), file: Some("f".into()) },
        cache: Cache::default(),
        disk: Some(Disk {
            purge_sync_timeout: Some(HumanDuration::secs(2)),
            min_uses: 3.try_into().ok(),
            ..Disk::new("d".into())
        }),
        compression: Compressor::default(),
        purge: Purge::default(),
        password_checks: PasswordChecks::default(),
        seeding: Seeding::default(),
        functions: Functions { max_waiting: Some(some(2)), max_streams: Some(some(3)), ..Functions::default() },
        control: Some(ControlPlane {
            replicas: vec!["c".parse().unwrap()],
            token_file: "t".into(),
            heartbeat_interval: HumanDuration::millis(1),
            lag_timeout: HumanDuration::millis(150),
            ready_after: HumanDuration::millis(160),
            state: Some("s".into()),
            encryption_key_file: Some("s".into()),
            origin_networks: vec!["public".parse().unwrap()],
            max_origins: 1,
            initial_site: Some("s".parse().unwrap()),
        }),
        peers: [("c".parse().unwrap(), "c:1".parse().unwrap())].into(),
        origin: vec![full_upstream()],
        shield: Some(Shield {
            nodes: vec!["i".parse().unwrap()],
            region_cache: true,
            announce: true,
            peer_url: Some("http://p:1".into()),
            secret_file: "n".into(),
            catch_up: HumanDuration::millis(3),
            probe_timeout: HumanDuration::millis(31),
            handover_timeout: Some(HumanDuration::secs(19)),
        }),
        identity: full_identity(),
        site: vec![full_site()],
        token: tokens(),
        log: Log::default(),
        access_log: Some(full_access_log()),
        telemetry: full_traces(),
    }
}

fn full_access_log() -> AccessLog {
    let (to, format) = ("a/b".parse().unwrap(), "{client} {{{path}".parse().unwrap());
    AccessLog {
        to,
        format,
        rotate_size: Some("1MiB".parse().unwrap()),
        rotate_keep: Some(2.try_into().unwrap()),
        ..AccessLog::default()
    }
}

pub(crate) fn full_upstream() -> Upstream {
    Upstream {
        name: "o".parse().unwrap(),
        url: Some("http://o:1/a".parse().unwrap()),
        weight: NonZeroU16::new(2),
        authority: Some("o:1".parse().unwrap()),
        map_cookie_paths: Some(true),
        connect_timeout: HumanDuration::secs(1),
        first_byte_timeout: Some(FirstByte::Fixed(HumanDuration::secs(2))),
        between_bytes_timeout: HumanDuration::secs(3),
        event_stream_timeout: HumanDuration::secs(6),
        total_timeout: Some(HumanDuration::secs(4)),
        min_rate: ByteSize::bytes(4),
        rate_grace: HumanDuration::secs(5),
        max_requests: Some(some(5)),
        max_slow_requests: Some(some(15)),
        max_queue: Some(some(6)),
        max_idle: some(7),
        always_reuse: false,
        idle_timeout: HumanDuration::secs(8),
        max_header_size: ByteSize::kib(10),
        max_headers: NonZeroU16::new(11).unwrap(),
        retry_buffer: ByteSize::kib(9),
        buffer_uploads: Some(true),
        queue_timeout: HumanDuration::secs(9),
        client_reserve: Ratio::new(0.5),
        upload_share: Ratio::new(0.75),
        adaptive_limit: true,
        deadline_header: Some("f".to_owned()),
        h2c: false,
        adaptive: Adaptive::default(),
        retry: Retry {
            enabled: Some(true),
            idempotency_keys: true,
            wait_for_restart: Some(HumanDuration::secs(1)),
            ..Retry::default()
        },
        breaker: Breaker { enabled: Some(true), refuse_after_errors: true, slow_share: Some(Ratio::new(0.5)), probe_timeout: Some(HumanDuration::secs(2)), ..Breaker::default() },
        health: resilience::Health {
            path: Some("/".to_owned()),
            host: Some("h".parse().unwrap()),
            ..resilience::Health::default()
        },
s3: toml::from_str("endpoint = 'http://e'\nbucket = 'b'\nprefix = 'p'\nindex = 'i'\nkey_file = 'f'\nkey = 'k'").ok(),
        tls: Some(OriginTls {
            name: Some("o".parse().unwrap()),
            identity: Some("i".into()),
            roots_pem: Some("p".to_owned()),
            spare_connection: true,
            client_scheme: Some(Scheme::Https),
            ..OriginTls::default()
        }),
    }
}

pub(crate) fn full_tls() -> Tls {
    Tls {
        listen: "127.0.0.1:3".parse().unwrap(),
        public_port: NonZeroU16::new(443),
        min_version: TlsVersion::Tls13,
        http3: true,
        handshake_timeout: HumanDuration::secs(1),
        max_handshakes: some(1),
        local_authority: Some("a".into()),
    }
}

pub(crate) fn full_site() -> Site {
    Site {
        name: "s".parse().unwrap(),
        hosts: vec!["h".parse().unwrap()],
        default: true,
        profile: Profile::Rfc,
        https: ClearText::Only,
        hsts: HumanDuration::secs(1),
        client_certificates: toml::from_str("roots = 'r'\nroots_pem = 'p'").ok(),
        certificate: CertificateSource::Files,
        challenge: Some(meridian_config::control::acme::Challenge::Http01),
        origin: Some("unix:/o".parse().unwrap()),
        fallback_origin: Some("unix:/f".parse().unwrap()),
        try_files: vec!["$path.html".to_owned()],
        origins: vec!["o".parse().unwrap()],
        backup_origins: vec![],
        shielded: false,
        spread: true,
        affinity_cookie: Some("a".to_owned()),
        body_size: Some(ByteSize::mib(1)),
        upstream: vec![full_upstream()],
        s3: full_upstream().s3,
        panic_threshold: Ratio::new(0.1),
        resilience: Some(true),
        total_timeout: Some(HumanDuration::secs(1)),
        failure_ttl: Some(HumanDuration::secs(1)),
        serve_stale_after: Some(HumanDuration::secs(1)),
        preserve_host: true,
        default_host: Some("h:1".parse().unwrap()),
        origin_aliases: vec!["http://h:2".parse().unwrap()],
        default_ttl: Some(HumanDuration::secs(1)),
        harmless_cookies: vec!["_ga*".to_owned()],
        heuristic_max: Some(HumanDuration::secs(1)),
        store_set_cookie: Some(true),
        store_provoked_errors: Some(true),
        honour_client_directives: Some(true),
        stale_if_error: Some(HumanDuration::secs(1)),
        stale_max: Some(HumanDuration::secs(1)),
        heuristic_fraction: Some(Ratio::new(0.5)),
        stale_if_disconnected: Some(HumanDuration::secs(1)),
        stale_with_s_maxage: Some(true),
        obey_cdn_cache_control: Some(true),
        obey_surrogate_control: Some(true),
        store_post: Some(true),
        language_order: Some(true),
        match_content_language: Some(true),
        languages: vec!["de-CH".parse().unwrap()],
        negative: Some([("5xx".parse().unwrap(), HumanDuration::secs(1))].into()),
        upgrade: vec!["websocket".parse().unwrap()],
        interim_responses: Some(true),
        range_fill: Some(RangeFill::Auto),
        slice_size: ByteSize::mib(2),
        slice_above: Some(ByteSize::mib(8)),
        slice_run: Some(ByteSize::mib(8)),
        range_skip: ByteSize::mib(2),
        store_short_parts: Some(true),
        control_loss: ControlLoss::Revalidate,
        max_control_lag: HumanDuration::millis(260),
        disk: Some(false),
        preset: Some("spa".parse().unwrap()),
        store_with_cookies: Some(false),
        serve_with_cookies: Some(true),
        tag_headers: vec!["Cache-Tags".to_owned()],
        purge_allow: vec!["10.0.0.7".parse().unwrap()].into(),
        expose_surrogate_headers: true,
        compression: build_compression(),
        query: full_query(),
        cache_status: false,
        cache_status_key: true,
        rule: vec![full_rule()],
        function: Some(site_function::full(full_when())),
    }
}

pub(crate) fn full_query() -> Query {
    Query { keep: Some(vec!["k".to_owned()]), drop: vec!["d".to_owned()], sort: true }
}

pub(crate) fn full_when() -> When {
    let test = || {
        let some = Some("v".to_owned());
        let (equals, matches) = (some.clone(), some);
        vec![FieldTest {
            name: "n".to_owned(),
            present: Some(true),
            equals,
            matches,
            one_of: Some(vec!["v".to_owned()]),
            regex: Some("v+".parse().unwrap()),
            ignore_case: true,
        }]
    };
    let one = |text: &str| vec![text.to_owned()];
    When {
        path: vec!["/a*".parse().unwrap()],
        path_regex: vec!["^/a".parse().unwrap()],
        ignore_case: true,
        cookie: one("c"),
        network: vec!["10.0.0.0/8".parse().unwrap()].into(),
        country: one("DE"),
        host: vec!["h".parse().unwrap()],
        method: one("GET"),
        header: test(),
        query: test(),
        status: one("404"),
        kind: vec![ResponseKind::Page],
        response_header: test(),
        form: Form::default(),
    }
}

pub(crate) fn full_rule() -> SiteRule {
    let one = |text: &str| vec![text.to_owned()];
    SiteRule {
        name: "r".parse().unwrap(),
        when: full_when(),
        unless: Some(full_when()),
        bypass: Some(true),
        origin: Some("o".parse().unwrap()),
        fallback_origin: Some("unix:/f".parse().unwrap()),
        try_files: Some(vec!["$path.html".to_owned()]),
        query: Some(full_query()),
        key_headers: one("h"),
        key_cookies: one("c"),
        ttl: Some(HumanDuration::secs(1)),
        override_no_store: true,
        browser_ttl: Some(HumanDuration::secs(1)),
        stale_while_revalidate: Some(HumanDuration::secs(1)),
        stale_if_error: Some(HumanDuration::secs(1)),
        last_resort: Some(HumanDuration::secs(1)),
        control_loss: Some(ControlLoss::FailClosed),
        max_control_lag: Some(HumanDuration::millis(270)),
        disk: Some(false),
        set_cookie: Some(SetCookie::Strip),
        default_ttl: Some(HumanDuration::secs(1)),
        store_with_cookies: Some(true),
        request_set: one("a: b").into(),
        request_remove: one("a"),
        variables: Some(false),
        cookies: Some(Cookies { keep: one("a"), remove: one("b") }),
        body_size: Some(ByteSize::mib(1)),
        forward_auth: toml::from_str(FORWARD_AUTH).ok(),
        respond: toml::from_str("status = 200\nbody = 'ok'\ncontent_type = 'text/plain'").ok(),
        redirects_file: Some("r".into()),
        redirects: Some("/a,/b".parse().unwrap()),
        response_set: one("a: b"),
        response_remove: one("a"),
        redirect: Some(Redirect { to: "/".to_owned(), status: 308 }),
        rewrite: Some("/".to_owned()),
        networks: Some(Networks {
            is_blank: false,
            allow: vec!["10.0.0.0/8".parse().unwrap()].into(),
            deny: vec!["10.1.0.0/16".parse().unwrap()].into(),
            allow_countries: one("DE"),
            deny_countries: one("FR"),
        }),
        cors: Some(Cors {
            origins: one("https://a"),
            methods: one("PUT"),
            headers: one("a"),
            expose: one("a"),
            credentials: true,
            max_age: HumanDuration::secs(1),
        }),
        security_headers: Some(SecurityHeaders::Usual(true)),
        error_pages: Some([("5xx".to_owned(), "/".to_owned())].into()),
        basic_auth: Some(BasicAuth {
            is_blank: false,
            realm: "r".to_owned(),
            users: [("u".to_owned(), "h".to_owned())].into(),
            htpasswd: "v:h".to_owned(),
            htpasswd_file: Some("h".into()),
        }),
        image_types: Some(one("image/webp")),
        delta: Some("/assets/$1-*.js".to_owned()),
        signed: Some(Signed {
            is_blank: false,
            keys: one("k"),
            parameter: "p".to_owned(),
            cookie: Some("c".to_owned()),
            leeway: HumanDuration::secs(1),
        }),
        rate_limits: Some(vec![full_limit()]),
    }
}

pub(crate) fn full_limit() -> RateLimit {
    RateLimit {
        by: LimitKey::Path,
        rate: Some("1/s".parse().unwrap()),
        burst: Some(some(1)),
        in_flight: Some(some(1)),
        count_hits: false,
        headers: true,
        region: true,
        ipv4_prefix: 24,
        ipv6_prefix: 48,
        per_address: some(1),
        max_counters: some(1),
    }
}

const FORWARD_AUTH: &str =
    "url = 'http://a'\nurl_header = 'X-Original-URL'\ncopy_headers = ['A']\non_401 = '/'";

fn build_compression() -> Compression {
    Compression {
        codings: Some(vec![Coding::Zstd]),
        uncacheable: true,
        max_deltas: Some(8),
        ..Compression::default()
    }
}
