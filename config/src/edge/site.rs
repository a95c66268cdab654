//! `[[site]]`: hosts, origins and caching policy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::control::acme::Challenge;
use crate::control_loss::{ControlLoss, default_max_lag};
use crate::edge::client_certificates::ClientCertificates;
use crate::edge::compression::{Coding, Compression};
use crate::edge::s3::S3;
use crate::edge::statuses::Statuses;
use crate::edge::upstream::Upstream;
use crate::host_pattern::HostPattern;
use crate::network::Network;
use crate::network_set::NetworkSet;
use crate::origin_url::{OriginRef, OriginUrl};
use crate::preset::Preset;
use crate::query::Query;
use crate::site_function::Function;
use crate::site_rule::{SiteRule, read_rules};
use crate::tls::{CertificateSource, ClearText};
use crate::units::{Address, ByteSize, HumanDuration, Language, Protocol, Ratio, SiteName};

/// A site: a set of hosts with their origins, caching policy and rules. It is a `[[site]]` table in
/// the file of an edge, or a site file for `meridian up`, `meridian edge`, `meridian site put` and
/// `include`. In a site file the keys have no `site.` prefix, and only an origin is required.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Site {
    /// Its name in metrics and logs.
    /// Example: `"shop"`
    pub name: SiteName,
    /// Its host names, without port. Each host belongs to one site. Required unless `default` is
    /// set. `*.shop.example` matches all names below that one that no other site has, and implies
    /// `preserve_host`.
    /// Example: `["shop.example", "www.shop.example"]`
    #[serde(default)]
    pub hosts: Vec<HostPattern>,
    /// Makes this the site for all hosts that no site names. Only one site can be the default.
    #[serde(default)]
    pub default: bool,
    /// The set of defaults for caching and resilience. Each of them can be overridden by its key.
    #[serde(default)]
    pub profile: Profile,
    /// Settings and rules for an application. The site's own settings take precedence, its lists are
    /// added, and its rules come last. A rule replaces the preset's rule of the same name.
    /// Example: `"wordpress"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preset: Option<Preset>,
    /// What to do with cleartext HTTP requests.
    #[serde(default)]
    pub https: ClearText,
    /// The `max-age` of `Strict-Transport-Security`: how long browsers use only HTTPS for the
    /// site's hosts. Browsers cannot be made to forget it, so start with minutes. It is never sent
    /// for `localhost` or IP addresses. `"0s"` omits the header.
    /// Range: 0s to 730d.
    #[serde(default = "default_hsts")]
    pub hsts: HumanDuration,
    /// Where the site's certificate comes from.
    #[serde(default)]
    pub certificate: CertificateSource,
    /// How the CA validates the site's hosts, with `certificate = "acme"`. Only `"dns-01"` covers
    /// wildcards. A single edge accepts only the value of its `acme.challenge`.
    /// Default: `"dns-01"` with a wildcard host, otherwise `acme.challenge`.
    /// Example: `"http-01"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub challenge: Option<Challenge>,
    /// Its origin, in place of `origins`: the name of an `[[upstream]]` or of an `[[origin]]` of the
    /// edge, or a URL. That is `http://`, `https://` or `h2c://` with an optional base path, or
    /// `unix:/run/app.sock` with an optional `:/path`, or `s3://BUCKET/PREFIX` with `[s3]`.
    /// A path such as `./public` serves the files of that directory, except in a site of the
    /// control plane.
    /// Example: `"http://127.0.0.1:8000"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<OriginRef>,
    /// The origin for requests that the site's origins answer with 404, like `@app` in nginx.
    /// Unless it is a directory or a bucket, it also gets all methods other than GET and HEAD. It
    /// is not used for requests that a rule sends to another `origin`.
    /// Example: `"http://127.0.0.1:3000"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_origin: Option<OriginRef>,
    /// Up to 8 paths to request from the origin for a GET or HEAD. The first that it does not answer
    /// with 404 is the response. Each is a fixed path, or `$path` with an optional suffix. Access
    /// rules and purges cover all of them. It is not used for requests that a rule sends to another
    /// `origin`.
    /// Example: `["$path", "$path.html", "/index.html"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub try_files: Vec<String>,
    /// Its origins, in order of preference. One that a rule names serves only that rule, unless it
    /// is the first.
    /// Example: `["origin-1"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<OriginRef>,
    /// Failover origins, which are only used while the others are unhealthy or unreachable. Rules
    /// may name them too.
    #[serde(default)]
    pub backup_origins: Vec<OriginRef>,
    /// Fetches through the shields of the edge (`shield.nodes`), if it has any.
    #[serde(default = "default_shielded")]
    pub shielded: bool,
    /// Load balancing: each request goes to the better of two random origins, by load and latency.
    /// If their `weight` differs, it alone decides. Without this the origins are used in order.
    #[serde(default)]
    pub spread: bool,
    /// Session affinity: the name of a cookie that keeps a client at one origin while that is
    /// healthy. The edge sets it on responses that are not cached.
    /// Example: `"server"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity_cookie: Option<String>,
    /// The largest request body. A larger one gets a 413.
    /// Default: `accept.body_size` of the edge.
    /// Example: `"10MiB"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_size: Option<ByteSize>,
    /// If a smaller fraction of its origins is healthy, all are treated as healthy.
    #[serde(default = "default_panic_threshold")]
    pub panic_threshold: Ratio,
    /// Turns on retries and circuit breakers for origins that do not set `enabled` themselves.
    /// Default: `true` with profile `cdn`, `false` with `rfc`.
    #[serde(default)]
    pub resilience: Option<bool>,
    /// Timeout for receiving the response headers, including queueing and retries.
    /// `origin.total_timeout` always applies as well.
    /// Range: 10ms to 1h.
    /// Example: `"30s"`
    #[serde(default)]
    pub total_timeout: Option<HumanDuration>,
    /// How long a failed fetch (a 5xx or no response) answers further requests for the same URL, so
    /// that a failing URL causes one origin request per period. After a 5xx or an incomplete body,
    /// this applies only to clients that get a stale response; the others send their own request. A
    /// refused connection costs the origin nothing, and is remembered for at most 250ms.
    /// Range: 0s to 1h.
    /// Default: `"1s"` with profile `cdn`, `"0s"` with `rfc`.
    #[serde(default)]
    pub failure_ttl: Option<HumanDuration>,
    /// How long a client waits for the origin when a stale response is available. The fetch then
    /// continues in the background. A response that never had a TTL replaces no slow one. Without
    /// this key, clients wait until the fetch has failed or, with profile `cdn`, hangs.
    ///
    /// The wait is shorter for an origin that does not respond at all. When 8 requests are waiting
    /// for it, the wait is a quarter of this, but at least three times its usual latency. After
    /// that it is 50ms until the origin responds again.
    /// Range: 0s to 1h.
    /// Example: `"1s"`
    #[serde(default)]
    pub serve_stale_after: Option<HumanDuration>,
    /// Sends the client's `Host` header to the origin. The host is then part of the cache key. An
    /// `[[upstream]]` with an `authority` gets that instead.
    #[serde(default)]
    pub preserve_host: bool,
    /// The `Host` header for requests whose response may be shared. All others (forms, logins,
    /// WebSockets) then keep the client's. Use it for applications that compare `Host` with
    /// `Origin`, or write it into links. With `preserve_host`, it is the host that seeds and
    /// `meridian explain` assume for a path.
    /// Example: `"127.0.0.1:8080"`
    #[serde(default)]
    pub default_host: Option<Address>,
    /// Further addresses by which the origin names itself in redirects, at most 16, such as its port
    /// inside a container. Links to them lead back to the client's address, as with nginx's
    /// `proxy_redirect`.
    /// Example: `["http://localhost:80"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origin_aliases: Vec<OriginUrl>,
    /// The TTL of a response that has no caching headers and no heuristic TTL. Without it, such a
    /// response is requested from the origin every time. It does not apply to errors or event streams.
    /// Range: 0s to 365d.
    /// Example: `"1m"`
    #[serde(default)]
    pub default_ttl: Option<HumanDuration>,
    /// Cookies that do not change responses, at most 64. `*` matches any characters. Those of
    /// analytics services need no entry. Any other cookie may be a login, unless a rule has it in
    /// `key_cookies`: see `store_with_cookies`.
    /// Example: `["consent*", "theme"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub harmless_cookies: Vec<String>,
    /// With `true`, the response to a request with any other cookie is shared if it has `public`,
    /// `s-maxage` or a rule's `ttl`. The same applies to `Authorization` and headers such as
    /// `X-Api-Key`. Without this key, profile `cdn` shares it only after a guest got the same, and
    /// `rfc` takes it as `true`. With `false`, not even a client's own variant is cached.
    /// Example: `true`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_with_cookies: Option<bool>,
    /// With `true`, a request with any other cookie also gets what guests have cached with a
    /// heuristic TTL or `default_ttl`, and their cached errors. Set it only if
    /// a rule with `bypass` matches all logged-in users, as in the presets for applications.
    /// Default: `false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serve_with_cookies: Option<bool>,
    /// The maximum heuristic TTL (RFC 9111 §4.2.2).
    /// Range: 0s to 365d.
    /// Default: `"2m"` with profile `cdn`, `"1d"` with `rfc`.
    #[serde(default)]
    pub heuristic_max: Option<HumanDuration>,
    /// Caches responses with `Set-Cookie`.
    /// Default: `false` with profile `cdn`, `true` with `rfc`.
    #[serde(default)]
    pub store_set_cookie: Option<bool>,
    /// Caches errors that the headers of a single request can provoke (400, 408, 411-413, 415-417,
    /// 421, 422, 425, 426, 428, 429, 431) if they state a TTL. Statuses in `negative` are cached in
    /// any case.
    /// Default: `false` with profile `cdn`, `true` with `rfc`.
    #[serde(default)]
    pub store_provoked_errors: Option<bool>,
    /// Honours `Cache-Control` in requests. Even without this, a client's `no-cache` and `max-age`
    /// apply to responses with a heuristic TTL, so that a reload gets the current file.
    /// Default: `false`.
    #[serde(default)]
    pub honour_client_directives: Option<bool>,
    /// How long a stale response may replace an error, if the response has no `stale-if-error` (RFC
    /// 5861 §4). Without a TTL, it applies only to pages and static assets, and not to every error.
    /// Range: 0s to 365d.
    /// Default: `"1d"` with profile `cdn`, `"0s"` with `rfc`.
    #[serde(default)]
    pub stale_if_error: Option<HumanDuration>,
    /// The maximum for `stale-if-error` and `stale-while-revalidate` in responses.
    /// Range: 0s to 365d.
    /// Default: `"7d"`.
    #[serde(default)]
    pub stale_max: Option<HumanDuration>,
    /// The heuristic TTL, as a fraction of the time since `Last-Modified` (RFC 9111 §4.2.2). 0
    /// turns heuristic caching off. Without this key it is 0.1, and profile `cdn` applies it only to
    /// static assets. A result below one second counts as no TTL.
    /// Example: `0.1`
    #[serde(default)]
    pub heuristic_fraction: Option<Ratio>,
    /// Like `stale_if_error`, for when no origin is reachable (RFC 9111 §4.2.4). The larger of the
    /// two applies.
    /// Range: 0s to 365d.
    /// Default: `"1d"` with profile `cdn`, `"7d"` with `rfc`.
    #[serde(default)]
    pub stale_if_disconnected: Option<HumanDuration>,
    /// Honours `stale-while-revalidate` and `stale-if-error` in a response that also has
    /// `s-maxage`, which on its own forbids serving stale (RFC 9111 §5.2.2.10).
    /// Default: `true` with profile `cdn`, `false` with `rfc`.
    #[serde(default)]
    pub stale_with_s_maxage: Option<bool>,
    /// Honours `CDN-Cache-Control` (RFC 9213), which takes precedence over all other headers.
    /// Default: `true`.
    #[serde(default)]
    pub obey_cdn_cache_control: Option<bool>,
    /// Honours `Surrogate-Control`, which takes precedence over `Cache-Control`.
    /// Default: `true` with profile `cdn`, `false` with `rfc`.
    #[serde(default)]
    pub obey_surrogate_control: Option<bool>,
    /// Caches the response to a POST for later GETs, if its `Content-Location` is its own URL and
    /// it has a TTL (RFC 9110 §9.3.3).
    /// Default: `false` with profile `cdn`, `true` with `rfc`.
    #[serde(default)]
    pub store_post: Option<bool>,
    /// Treats requests as different if equally weighted languages in `Accept-Language` are in a
    /// different order. Many origins use that order.
    /// Default: `true` with profile `cdn`, `false` with `rfc`.
    #[serde(default)]
    pub language_order: Option<bool>,
    /// Lets a response that varies by `Accept-Language` also answer clients that prefer its
    /// `Content-Language`. This is correct if that header names the negotiated language.
    /// Default: `false` with profile `cdn`, `true` with `rfc`.
    #[serde(default)]
    pub match_content_language: Option<bool>,
    /// The languages of the site, at most 64, the default one first. The edge replaces
    /// `Accept-Language` with the best match (RFC 4647 §3.4), for cached variants and for the
    /// origin. If empty, the header is unchanged.
    /// Example: `["en", "de"]`
    #[serde(default)]
    pub languages: Vec<Language>,
    /// Negative caching: TTLs by status (`404`) or class (`5xx`), for responses with neither a TTL
    /// nor `Last-Modified`. The response's own headers take precedence, `no-store` above all.
    /// Range: 0s to 365d.
    /// Example: `{ 404 = "3s", 5xx = "1s" }`
    #[serde(default)]
    pub negative: Option<BTreeMap<Statuses, HumanDuration>>,
    /// The protocols that HTTP/1.1 clients may upgrade to (RFC 9110 §7.8). For others the edge
    /// ignores the `Upgrade` header. HTTP itself (`h2c`) is not allowed. The default applies only
    /// in files: a site from `meridian config put` or the API allows no protocol unless it has this
    /// key.
    #[serde(default = "default_upgrade")]
    pub upgrade: Vec<Protocol>,
    /// Forwards interim responses (1xx), such as 103 Early Hints, to clients. RFC 9110
    /// §15.2 requires this, but some clients mistake them for the final response. Those of an
    /// HTTP/2 origin are not forwarded.
    /// Default: `false` with profile `cdn`, `true` with `rfc`.
    #[serde(default)]
    pub interim_responses: Option<bool>,
    /// How the edge fetches large files, and ranges that are not cached.
    /// Default: `"auto"` with profile `cdn`, `"pass"` with `rfc`.
    #[serde(default)]
    pub range_fill: Option<RangeFill>,
    /// The size of a cached slice. It is capped at `cache.max_body`.
    /// Range: 64KiB to 64MiB.
    #[serde(default = "default_slice_size")]
    pub slice_size: ByteSize,
    /// With `range_fill = "auto"`, larger bodies are cached in slices. It is capped at
    /// `cache.max_body`.
    /// Range: 64KiB to 1GiB.
    /// Default: `"16MiB"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slice_above: Option<ByteSize>,
    /// The max size of one origin request for missing slices. Its range is 1 to 1,024 slices, and is
    /// given here for the default `slice_size`.
    /// Range: 1MiB to 1GiB.
    /// Example: `"32MiB"`
    /// Default: 32 MiB for an open range of audio or video; other requests get all their missing slices at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slice_run: Option<ByteSize>,
    /// A range that starts more than this far beyond the bytes received so far is fetched
    /// separately. So is a suffix range while the length is unknown.
    #[serde(default = "default_range_skip")]
    pub range_skip: ByteSize,
    /// Caches a 206 with less content than its `Content-Range` announces. It is only combined with
    /// other ranges if its validator is strong.
    /// Default: `false` with profile `cdn`, `true` with `rfc`.
    #[serde(default)]
    pub store_short_parts: Option<bool>,
    /// How to use cached responses while the control plane is unreachable and the edge may have
    /// missed purges for longer than `max_control_lag`. Only with `"fail_closed"` does a purge with
    /// `?ack=effective` also cover a disconnected edge: it waits until the edge's lease
    /// (`health.lease`) has expired.
    #[serde(default)]
    pub control_loss: ControlLoss,
    /// How long the edge may be without news of purges before `control_loss` applies. A leader
    /// election takes one or two seconds.
    /// Range: 100ms to 365d.
    #[serde(default = "default_max_lag")]
    pub max_control_lag: HumanDuration,
    /// Allows writing the site's responses to the disk cache, if the edge has one. With `false`
    /// they stay in memory, as do all responses with `Set-Cookie` and those to requests with
    /// `Authorization`.
    /// Default: `true`.
    #[serde(default)]
    pub disk: Option<bool>,
    /// Further response headers with cache tags, separated by commas or spaces. `Surrogate-Key`,
    /// `Cache-Tag`, `xkey` and `X-Cache-Tags` are always read. A change purges the site.
    /// Example: `["Cache-Tags"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tag_headers: Vec<String>,
    /// The networks that may purge this site without a token, with requests such as `PURGE` and
    /// `BAN`. Other senders then get a 403. With a control plane, the token in `control.token_file`
    /// needs the scope `purge`.
    /// Example: `["10.0.0.7/32"]`
    #[serde(default, skip_serializing_if = "<[Network]>::is_empty")]
    pub purge_allow: NetworkSet,
    /// Sends the headers with cache tags and `Surrogate-Control` on to clients.
    #[serde(default)]
    pub expose_surrogate_headers: bool,
    /// See [`ClientCertificates`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_certificates: Option<ClientCertificates>,
    /// See [`S3`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
    /// See [`Query`].
    #[serde(default)]
    pub query: Query,
    /// See [`Compression`].
    #[serde(default)]
    pub compression: Compression,
    /// Sends `Cache-Status` (RFC 9211) to clients. With `false` the header is removed, including
    /// the entries of upstream caches.
    #[serde(default = "default_cache_status")]
    pub cache_status: bool,
    /// Includes the cache key in `Cache-Status`.
    #[serde(default)]
    pub cache_status_key: bool,
    /// An origin of this site with settings of its own. It has the keys of an edge's `[[origin]]`,
    /// and needs `url`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upstream: Vec<Upstream>,
    /// See [`SiteRule`].
    #[serde(default, deserialize_with = "read_rules")]
    pub rule: Vec<SiteRule>,
    /// See [`Function`].
    #[serde(default)]
    pub function: Option<Function>,
}

fn default_cache_status() -> bool {
    true
}

fn default_hsts() -> HumanDuration {
    HumanDuration::secs(0) // browsers cannot be made to forget HSTS
}

fn default_upgrade() -> Vec<Protocol> {
    "websocket".parse::<Protocol>().into_iter().collect() // the origin still decides which requests to upgrade
}

fn default_shielded() -> bool {
    true
}

impl Site {
    /// Whether the origin gets the client's host, which is then part of the cache key.
    pub fn preserves_host(&self) -> bool {
        self.preserve_host || self.hosts.iter().any(HostPattern::is_wildcard)
    }

    /// The content codings for the site's cached responses, in order of preference.
    pub fn codings(&self) -> &[Coding] {
        match (&self.compression.codings, self.profile) {
            (Some(codings), _) => codings,
            // Users expect a CDN to compress. An origin can opt out with `no-transform`.
            (None, Profile::Cdn) => &Coding::ALL,
            // RFC 9111 does not require transformations.
            (None, Profile::Rfc) => &[],
        }
    }

    /// `range_fill`, or the default of the profile.
    pub fn effective_range_fill(&self) -> RangeFill {
        self.range_fill.unwrap_or(match self.profile {
            Profile::Cdn => RangeFill::Auto,
            Profile::Rfc => RangeFill::Pass,
        })
    }
}

fn default_slice_size() -> ByteSize {
    ByteSize::mib(1) // one round trip on a fast link; a 10 GB film has 10,000 slices
}
fn default_range_skip() -> ByteSize {
    ByteSize::mib(4) // a fast origin sends this much in the time of a new request
}

/// What to fetch when a client requests a `Range` that is not cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RangeFill {
    /// Like `"whole"`, but a body above `slice_above` is cached in slices if the origin supports
    /// ranges and sends a strong validator.
    Auto,
    /// The whole response. The client gets its range while it arrives.
    Whole,
    /// Every slice that overlaps the range. Requests without a `Range` use slices too, so bodies
    /// above `cache.max_body` are cached as well.
    Slices,
    /// Only that range. Ranges are cached, and combined if there is a strong validator.
    Pass,
}

fn default_panic_threshold() -> Ratio {
    Ratio::new(0.5)
}

/// The defaults of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    /// The safe defaults of a typical CDN.
    #[default]
    Cdn,
    /// Strict RFC 9111, and origins get `Via`. The directives of requests also need
    /// `honour_client_directives`.
    Rfc,
}
