//! The class of every key of a site, a rule and an upstream. No pattern here has `..`, so a new key
//! does not compile until it has a class.
//!
//! | class | the key determines | a change |
//! | --- | --- | --- |
//! | content | the cache key, the request to the origin, or the tags | purges |
//! | audience | which clients may share a response | purges |
//! | members | hosts and origins | purges if a host leaves or is no longer the first, or no origin stays |
//! | rule TTL | where a response to credentials is shared | purges if a rule stops giving its TTL anywhere |
//! | retained | TTLs, headers for clients, how a body is stored | applies from the next fetch |
//! | none | nothing that is cached | applies from the next request |
//!
//! The keys of a rule purge only the paths that it can match, and those that have them as
//! candidates of `try_files` or read them through a route.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use meridian_config::edge::site_json::site_to_json;
use meridian_config::edge::{Profile, Site, Upstream};
use meridian_config::loopback::is_address;
use meridian_config::origin_url::OriginRef;
use meridian_config::query::Query;
use meridian_config::site_function::Function;
use meridian_config::site_rule::condition::Condition;
use meridian_config::site_rule::cookies::Cookies;
use meridian_config::site_rule::header_template::list_variables;
use meridian_config::site_rule::{FieldTest, SiteRule, When};
use meridian_config::units::Address;
use meridian_edge_semantics::policy::Policy;

use crate::fingerprint::change::ClassifiedSite;
use crate::fingerprint::digest::{OriginDigest, RuleTtl, SiteDigest};
use crate::fingerprint::encoder::{Encoder, hash_text};
use crate::fingerprint::paths::{RuleDigest, hash_paths, list_dependents, list_prefixes};
use crate::policy::build_policy;
use crate::rules::is_named_in_key;
use crate::rules::labels::{answers_by_itself, parse_position};

/// The `[[origin]]` tables of an edge, by name.
pub type EdgeOrigins<'c> = HashMap<&'c str, &'c Upstream>;

/// Between which versions of a site a digest is compared.
#[derive(Clone, Copy)]
pub(super) enum Scope<'c> {
    /// Those of one edge.
    Edge(&'c EdgeOrigins<'c>),
    /// Those of different edges, each with its own address, `[[origin]]` tables and file system.
    Cluster,
}

pub(super) struct Classifier<'c> {
    pub(super) site: &'c Site,
    pub(super) scope: Scope<'c>,
    pub(super) depth: Depth,
}

/// Which keys a comparison includes. Only the hashes of the first are stored or sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// Content, audience and members: what every change purges.
    Content,
    /// Also the retained keys that show in a hit, such as TTLs and headers.
    Visible,
    /// Whatever can have shaped a cached response: for a version that has turned out to be bad.
    All,
}

/// Hashes of one origin.
struct Source {
    server: u64,
    settings: u64,
    is_bucket: bool,
}

impl Classifier<'_> {
    #[expect(clippy::too_many_lines, reason = "one line for each key of a site")]
    pub(super) fn classify_site(&self) -> ClassifiedSite {
        let Site {
            // Content.
            query,
            default_host,
            fallback_origin,
            try_files,
            tag_headers,
            rule: _,          // in `classify_rules`
            preserve_host: _, // in `preserves_host`
            upstream: _,      // in `hash_source`
            s3: _,            // in `hash_source`
            // Audience. `add_policy` has the keys whose default depends on the profile.
            harmless_cookies,
            profile,
            store_with_cookies,
            store_set_cookie: _,
            store_provoked_errors: _,
            store_post: _,
            obey_cdn_cache_control: _,
            obey_surrogate_control: _,
            language_order: _,
            match_content_language: _,
            // Members.
            hosts: _, // in `list_members`, like the next three
            default: _,
            affinity_cookie: _,
            function: _,
            origin: _, // in `digest_origins`, like the next two
            origins: _,
            backup_origins: _,
            // Retained. For `languages`, the origin's `Vary` separates the variants.
            default_ttl,
            failure_ttl: _,
            negative,
            heuristic_max,
            heuristic_fraction,
            stale_if_error: _,
            stale_if_disconnected: _,
            stale_max: _,
            stale_with_s_maxage: _,
            languages,
            expose_surrogate_headers,
            compression,
            disk: _,
            range_fill: _,
            slice_size: _,
            slice_above: _,
            store_short_parts: _,
            // None. Another name is another site, and a preset is already expanded.
            name: _,
            preset: _,
            https: _,
            hsts: _,
            origin_aliases: _,
            certificate: _,
            challenge: _,
            client_certificates: _,
            shielded: _,
            spread: _,
            body_size: _,
            panic_threshold: _,
            resilience: _,
            total_timeout: _,
            serve_stale_after: _,
            serve_with_cookies: _,
            honour_client_directives: _,
            upgrade: _,
            interim_responses: _,
            slice_run: _,
            range_skip: _,
            control_loss: _,
            max_control_lag: _,
            purge_allow: _,
            cache_status: _,
            cache_status_key: _,
        } = self.site;
        let mut out = Encoder::default();
        out.add("query", [hash_query(query)]);
        self.add_host(&mut out, default_host.as_ref());
        out.add("fallback_origin", self.hash_origin(fallback_origin.as_ref()));
        out.add("try_files", try_files);
        out.add("tag_headers", sort_header_names(tag_headers));
        out.add("harmless_cookies", BTreeSet::from_iter(harmless_cookies));
        add_policy(&mut out, &build_policy(self.site));
        // With profile `rfc` it is the default.
        out.add_flag(
            "shares_logins",
            *store_with_cookies == Some(true) && *profile == Profile::Cdn,
        );
        if self.depth >= Depth::Visible {
            out.add("default_ttl", [(default_ttl, negative, heuristic_max, heuristic_fraction)]);
            out.add("compression", [(compression, languages, expose_surrogate_headers)]);
        }
        if self.depth == Depth::All {
            out.add("site", site_to_json(&Site { rule: Vec::new(), ..self.site.clone() }).ok());
        }
        let rules = self.classify_rules(&mut out);
        let origins = self.digest_origins(&mut out);
        let members = self.list_members();
        let rule_ttls = list_rule_ttls(&self.site.rule);
        let mut keys = out.hash_keys();
        keys.insert("profile".to_owned(), *profile as u64);
        let digest = SiteDigest {
            settings: out.finish(),
            paths: hash_paths(&rules),
            members: members.keys().copied().collect(),
            origins,
            rule_ttls: rule_ttls.keys().cloned().collect(),
            aliases: Default::default(),
        };
        ClassifiedSite { digest, keys, members, rules, rule_ttls }
    }

    /// The hash and the key of each member, other than origins.
    fn list_members(&self) -> BTreeMap<u64, &'static str> {
        let site = self.site;
        // While a host is away, its purges go to another site.
        let hosts = site.hosts.iter().map(|host| (hash_text("host", host.as_str()), "hosts"));
        let mut members: BTreeMap<_, _> = hosts.collect();
        members.extend(site.default.then(|| (hash_text("host", "*"), "default")));
        members.extend(hash_usual_host(site).map(|member| (member, "hosts")));
        // The cookie is harmless only while it is the edge's.
        let key = "affinity_cookie";
        members.extend(site.affinity_cookie.iter().map(|name| (hash_text(key, name), key)));
        let of_function =
            site.function.iter().flat_map(|function| self.list_function_members(function));
        members.extend(of_function.map(|member| (member, "function")));
        members
    }

    fn add_host(&self, out: &mut Encoder, default_host: Option<&Address>) {
        if self.site.preserves_host() {
            return out.add_flag("preserve_host", true);
        }
        let host = default_host.map(|host| match self.scope {
            Scope::Cluster if is_address(host.as_str()) => "", // may be that of each edge
            Scope::Cluster | Scope::Edge(_) => strip_unstable_port(host),
        });
        out.add("default_host", host);
    }

    /// Without the function, purges skip its custom keys and its other servers. So these responses
    /// must not return with a later one.
    fn list_function_members(&self, function: &Function) -> Vec<u64> {
        let Function {
            // Members.
            fetch_origins,
            // None: a function runs in front of the cache.
            code: _,
            file: _,
            canary: _,
            on_error: _,
            when: _,
            env: _,
            secrets: _,
            sees_ranges: _,
            key_url: _,
        } = function;
        let servers = fetch_origins.iter().filter_map(|origin| self.hash_origin(Some(origin)));
        servers.chain([hash_text("function", "")]).collect()
    }

    /// The rules that cached responses depend on. Adds to `out` what they change for all paths.
    fn classify_rules(&self, out: &mut Encoder) -> Vec<RuleDigest> {
        let rules = &self.site.rule;
        // Identity headers are in the cache key on all paths, whichever rule names them.
        let services = rules.iter().flat_map(|rule| &rule.forward_auth);
        out.add("copy_headers", sort_header_names(services.flat_map(|auth| &auth.copy_headers)));
        let mut digests = Vec::<RuleDigest>::new();
        for rule in rules {
            let effects = self.encode_rule(rule);
            // A `ttl` without `override_no_store` cancels that of an earlier rule.
            let mut cancels = Vec::from_iter(rule.ttl.map(|_| "override_no_store"));
            cancels.extend((rule.bypass == Some(false)).then_some("bypass"));
            cancels.retain(|key| digests.iter().any(|earlier| earlier.keys.contains_key(*key)));
            let build_digest = |prefixes, effects: Encoder, cancels| RuleDigest {
                name: rule.name.to_string(),
                prefixes,
                conditions: [
                    hash_conditions(&rule.when),
                    rule.unless.as_ref().map_or(0, hash_conditions),
                ],
                keys: effects.hash_keys(),
                effects: (!effects.is_empty()).then(|| effects.finish()),
                cancels,
            };
            let mut prefixes = list_prefixes(&rule.when);
            if affects_sharing(rule)
                || self.depth >= Depth::Visible && rule.ttl.is_some_and(|ttl| ttl.get().is_zero())
            {
                let dependents = list_dependents(self.site, &rule.when);
                prefixes.extend(dependents.iter().cloned());
                // A bypass by path does not hide a candidate that is cached under another URL.
                if rule.bypass == Some(true) && !is_selective(rule) && !dependents.is_empty() {
                    let mut bypass = Encoder::default();
                    bypass.add_flag("bypass", true);
                    digests.push(build_digest(dependents, bypass, Vec::new()));
                }
            }
            if !effects.is_empty() || !cancels.is_empty() {
                digests.push(build_digest(prefixes, effects, cancels));
            }
        }
        digests
    }

    fn encode_rule(&self, rule: &SiteRule) -> Encoder {
        let SiteRule {
            // These have the class of the rule's other keys.
            name,
            when: _, // in `classify_rules`, like the next
            unless: _,
            // Content.
            origin,
            fallback_origin,
            try_files,
            rewrite,
            query,
            key_headers,
            key_cookies,
            request_set,
            request_remove,
            variables,
            cookies,
            // Audience.
            bypass,
            set_cookie,
            override_no_store,
            store_with_cookies,
            // Rule TTL, in `list_rule_ttls`. Its length is retained.
            ttl,
            // Retained. For `image_types`, the origin's `Vary` separates the variants.
            default_ttl,
            browser_ttl,
            stale_while_revalidate,
            stale_if_error,
            last_resort,
            disk,
            response_set,
            response_remove,
            image_types,
            delta,
            // None.
            forward_auth, // except `copy_headers`, in `classify_rules`
            basic_auth,
            signed,
            networks: _,
            rate_limits: _,
            body_size: _,
            respond: _,
            redirect: _,
            redirects: _,
            redirects_file: _,
            cors: _,
            security_headers: _,
            error_pages: _,
            control_loss: _,
            max_control_lag: _,
        } = rule;
        let mut out = Encoder::default();
        out.add("origin", self.hash_origin(origin.as_ref()));
        out.add("fallback_origin", self.hash_origin(fallback_origin.as_ref()));
        out.add("try_files", try_files);
        out.add("rewrite", rewrite);
        out.add("query", query.as_ref().map(hash_query));
        out.add("key_headers", key_headers);
        out.add("key_cookies", key_cookies);
        out.add("request_set", request_set.iter());
        out.add("request_remove", request_remove);
        let has_variables = request_set.iter().any(|line| list_variables(line).next().is_some());
        out.add_flag("variables", has_variables && *variables == Some(true));
        if let Some(Cookies { keep, remove }) = cookies {
            out.add("cookies.keep", keep);
            out.add("cookies.remove", remove);
        }
        // A bypass by path hides the responses that it would have prevented. Any other leaves them
        // to the remaining clients.
        out.add("bypass", bypass.filter(|_| is_selective(rule)));
        out.add("set_cookie", set_cookie);
        out.add_flag("override_no_store", *override_no_store);
        out.add("store_with_cookies", store_with_cookies);
        if self.depth == Depth::All {
            out.add("bypass", bypass);
            out.add("stale_if_error", stale_if_error);
            out.add("last_resort", last_resort);
            out.add("disk", disk);
            out.add("forward_auth", forward_auth);
            out.add("basic_auth", basic_auth);
            out.add("signed", signed);
        }
        if answers_by_itself(rule) {
            return out;
        }
        if is_named_in_key(rule) {
            // Keys, which also move between edges, have no name that is only a position.
            let has_name = parse_position(name.as_str()).is_none();
            out.add("name", [if has_name { name.as_str() } else { "" }]);
        }
        if self.depth >= Depth::Visible {
            out.add("ttl", ttl);
            out.add("default_ttl", default_ttl);
            out.add("browser_ttl", browser_ttl);
            out.add("stale_while_revalidate", stale_while_revalidate);
            out.add("response_set", response_set);
            out.add("response_remove", response_remove);
            out.add("image_types", image_types);
            out.add("delta", delta);
        }
        out
    }

    /// The origins for requests that no rule sends elsewhere. Adds the buckets among them to `out`:
    /// they have other cache keys than servers.
    fn digest_origins(&self, out: &mut Encoder) -> BTreeMap<u64, OriginDigest> {
        let primaries = self.site.primary_origins().map(|origin| (origin, true));
        let backups = self.site.backup_origins.iter().map(|origin| (origin, false));
        let mut servers = BTreeMap::new();
        let mut buckets = BTreeSet::new();
        for (origin, is_primary) in primaries.chain(backups) {
            let Source { server, settings, is_bucket } = self.hash_source(origin);
            let (_, all_settings) = servers.entry(server).or_insert((is_primary, BTreeSet::new()));
            all_settings.insert(settings);
            buckets.extend(is_bucket.then_some(settings));
        }
        out.add("s3", buckets);
        let digests = servers.into_iter().map(|(server, (is_primary, all_settings))| {
            let mut settings = Encoder::default();
            settings.add("settings", all_settings);
            (server, OriginDigest { is_primary, settings: settings.finish() })
        });
        digests.collect()
    }

    /// For an origin that no other can stand in for.
    fn hash_origin(&self, origin: Option<&OriginRef>) -> Option<u64> {
        let source = self.hash_source(origin?);
        let mut out = Encoder::default();
        out.add("origin", [source.server, source.settings]);
        Some(out.finish())
    }

    fn hash_source(&self, origin: &OriginRef) -> Source {
        let of_site = self.site.find_upstream(origin);
        let upstream = match self.scope {
            Scope::Edge(origins) if of_site.is_none() => origins.get(origin.as_str()).copied(),
            Scope::Edge(_) | Scope::Cluster => of_site.as_deref(),
        };
        let directory = origin.as_directory().and_then(Path::file_name);
        let server = match (self.site.find_url(origin), directory, self.scope) {
            // A relative path was resolved against the edge's own file.
            (_, Some(name), Scope::Cluster) => hash_text("directory", &name.to_string_lossy()),
            (Some(url), _, _) => hash_text("address", &url.address),
            // The address of an `[[origin]]` differs by region, and may move.
            (None, _, _) => hash_text("name", origin.as_str()),
        };
        Source {
            server,
            settings: upstream.map_or(0, |upstream| hash_upstream(upstream, of_site.is_some())),
            is_bucket: upstream.is_some_and(|upstream| upstream.s3.is_some()),
        }
    }
}

/// The host that cache keys stand for unless they name another: see [`crate::forwarded_host`].
pub(super) fn hash_usual_host(site: &Site) -> Option<u64> {
    let first = site.hosts.first().filter(|_| !site.preserves_host())?;
    Some(hash_text("usual_host", first.as_str()))
}

/// Where rules state a TTL, with the name of each rule.
fn list_rule_ttls(rules: &[SiteRule]) -> BTreeMap<RuleTtl, String> {
    let mut found = BTreeMap::new();
    // The later rules with a TTL of zero, which take precedence.
    let mut exceptions = Vec::<RuleTtl>::new();
    for rule in rules.iter().rev().filter(|rule| !answers_by_itself(rule)) {
        let Some(ttl) = rule.ttl else { continue };
        for prefix in list_prefixes(&rule.when) {
            let mut out = Encoder::default();
            out.add("when", [hash_conditions(&rule.when)]);
            out.add("unless", rule.unless.as_ref().map(hash_conditions));
            if ttl.get().is_zero() {
                exceptions.push(RuleTtl { prefix, conditions: out.finish() });
                continue;
            }
            let overlaps = |other: &&RuleTtl| {
                other.prefix.starts_with(&prefix) || prefix.starts_with(&other.prefix)
            };
            let overlapping = exceptions.iter().filter(overlaps).map(|other| other.conditions);
            out.add("except", BTreeSet::from_iter(overlapping));
            found.insert(RuleTtl { prefix, conditions: out.finish() }, rule.name.to_string());
        }
    }
    found
}

/// Whether the rule depends on more than path and method.
fn is_selective(rule: &SiteRule) -> bool {
    rule.affects_key() || rule.conditions().any(Condition::needs_response)
}

/// Whether the rule has a part in who may share a candidate of `try_files`.
fn affects_sharing(rule: &SiteRule) -> bool {
    rule.bypass.is_some()
        || rule.set_cookie.is_some()
        || rule.store_with_cookies.is_some()
        || rule.cookies.is_some()
        || !rule.key_headers.is_empty()
        || !rule.key_cookies.is_empty()
        || !rule.request_set.is_empty()
        || !rule.request_remove.is_empty()
}

fn hash_upstream(upstream: &Upstream, is_of_site: bool) -> u64 {
    let Upstream {
        // Content. The address in `url` is a member.
        url,
        authority,
        tls,
        s3: _, // in `describe_bucket`
        // Retained.
        map_cookie_paths: _,
        // None.
        name: _,
        weight: _,
        connect_timeout: _,
        first_byte_timeout: _,
        between_bytes_timeout: _,
        event_stream_timeout: _,
        total_timeout: _,
        min_rate: _,
        rate_grace: _,
        max_requests: _,
        max_slow_requests: _,
        max_queue: _,
        max_idle: _,
        idle_timeout: _,
        always_reuse: _,
        max_header_size: _,
        max_headers: _,
        retry_buffer: _,
        buffer_uploads: _,
        queue_timeout: _,
        client_reserve: _,
        upload_share: _,
        adaptive_limit: _,
        deadline_header: _,
        h2c: _,
        adaptive: _,
        retry: _,
        breaker: _,
        health: _,
    } = upstream;
    let mut out = Encoder::default();
    out.add("base_path", url.iter().map(|url| &url.base_path).filter(|path| !path.is_empty()));
    // Ignore an IP address in the `authority` of an `[[origin]]`, which may just repeat its
    // address.
    let hosts = authority.iter().map(Address::as_str);
    out.add("authority", hosts.filter(|host| is_of_site || !is_address(host)));
    out.add(
        "client_scheme",
        tls.iter().filter(|tls| tls.enabled).flat_map(|tls| tls.client_scheme),
    );
    out.add("bucket", upstream.describe_bucket());
    out.finish()
}

/// Adds the values in effect, so that writing out a default changes nothing. A flag is set if its
/// key differs from the profile `cdn`.
fn add_policy(out: &mut Encoder, policy: &Policy) {
    out.add_flag("store_with_cookies", policy.store_with_identity == Some(false));
    out.add_flag("store_set_cookie", policy.store_set_cookie);
    out.add_flag("store_provoked_errors", policy.store_request_errors);
    out.add_flag("store_post", policy.store_post);
    out.add_flag("obey_cdn_cache_control", !policy.targeted);
    out.add_flag("obey_surrogate_control", !policy.surrogate_control);
    out.add_flag("language_order", !policy.language.order_matters);
    out.add_flag("match_content_language", policy.language.match_content);
}

fn hash_query(query: &Query) -> u64 {
    let Query { keep, drop, sort } = query;
    let mut out = Encoder::default();
    out.add("keep", keep.as_ref().map(BTreeSet::from_iter));
    out.add("drop", BTreeSet::from_iter(drop));
    out.add_flag("sort", *sort);
    out.finish()
}

fn hash_conditions(when: &When) -> u64 {
    let When {
        path,
        path_regex,
        ignore_case,
        host,
        method,
        cookie,
        network,
        country,
        header,
        query,
        status,
        kind,
        response_header,
        form: _,
    } = when;
    let mut out = Encoder::default();
    out.add("path", path);
    out.add("path_regex", path_regex);
    out.add_flag("ignore_case", *ignore_case);
    out.add("host", host);
    out.add("method", method);
    out.add("cookie", cookie);
    out.add("network", network.iter());
    out.add("country", country);
    out.add("header", header.iter().map(hash_matcher));
    out.add("query", query.iter().map(hash_matcher));
    out.add("status", status);
    out.add("kind", kind);
    out.add("response_header", response_header.iter().map(hash_matcher));
    out.finish()
}

fn hash_matcher(matcher: &FieldTest) -> u64 {
    let FieldTest { name, present, equals, one_of, matches, regex, ignore_case } = matcher;
    let mut out = Encoder::default();
    out.add("name", [name]);
    out.add("present", present);
    out.add("equals", equals);
    out.add("one_of", one_of);
    out.add("matches", matches);
    out.add("regex", regex);
    out.add_flag("ignore_case", *ignore_case);
    out.finish()
}

fn sort_header_names<'n>(names: impl IntoIterator<Item = &'n String>) -> BTreeSet<String> {
    names.into_iter().map(|name| name.to_ascii_lowercase()).collect()
}

/// With `meridian up`, the port of an IP address may change at each start.
fn strip_unstable_port(host: &Address) -> &str {
    let host = host.as_str();
    host.rsplit_once(':').filter(|_| is_address(host)).map_or(host, |(address, _)| address)
}
