//! Checks of an edge's configuration that types cannot express.

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU16, NonZeroU32};
use std::path::Path;

use crate::checks::{
    check_admin_port, check_path, check_peer, check_proxy_protocol, check_range, check_read_token,
    check_replicas, check_timeout, check_tokens, check_unique,
};
use crate::edge::purge::Purge;
use crate::edge::resilience::FirstByte;
use crate::edge::{Accept, Cache, ControlPlane, Edge, MAX_RANGES, Site, Upstream};
use crate::load::parse_role;
use crate::origin_url::Transport;
use crate::places::find_place;
use crate::reload;
use crate::role::{Role, resolve};
use crate::site_rule::condition::Condition;
use crate::site_rule::header_template::{Variable, list_variables};
use crate::site_rule::networks::Networks;
use crate::tls::{self, CertificateSource, ClearText};
use crate::units::{ByteSize, HumanDuration, SiteName};
use crate::violation::{KeyPath, Violation, Violations};

impl Role for Edge {
    const NAME: &'static str = "edge";
    const RELOADABLE: &'static [&'static str] = reload::EDGE;
    const INCLUDABLE: &'static [&'static str] =
        &["site", "origin", "certificate", "token", "peers"];

    fn restart_keys(&self) -> Vec<String> {
        let replicas = self.control.iter().flat_map(|control| &control.replicas);
        let mut keys: Vec<String> = replicas.map(|name| format!("peers.{name}")).collect();
        if self.tls.as_ref().is_some_and(|tls| tls.http3) {
            // The QUIC listener announces these limits, so changing them needs a restart.
            let limits = ["max_header_size", "header_timeout", "max_streams", "send_timeout"];
            keys.extend(limits.map(|limit| format!("accept.{limit}")));
        }
        keys
    }

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_admin_port(at, self.listen, self.admin, errors);
        check_tokens(at, &self.token, errors);
        check_read_token(at, self.require_read_token, &self.token, errors);
        let max = NonZeroU32::new(1_000_000).unwrap_or(NonZeroU32::MAX); // same limit as `accept.max_connections`
        let key = at.key("admin_connections");
        check_range(&key, self.admin_connections, NonZeroU32::MIN, max, errors);
        self.check_location(at, errors);
        if let Some(cores) = self.cores {
            let max = NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MAX);
            check_range(&at.key("cores"), cores, NonZeroU16::MIN, max, errors);
        }
        for (key, url) in [
            ("public_url", &self.public_url),
            ("admin_url", &self.admin_url),
            ("site_url", &self.site_url),
        ] {
            if let Some(url) = url.as_ref().filter(|url| !is_base_url(url)) {
                let rule = "must be http:// or https:// and a host, such as \"http://fra-1:80\"";
                errors.push(at.key(key).invalid(url, rule));
            }
        }
        let listeners = [("listen", self.listen), ("admin", self.admin)];
        let has_encryption_key =
            self.control.as_ref().is_some_and(|control| control.encryption_key_file.is_some());
        let tls = self.tls.as_ref();
        let encryption_key_file = "control.encryption_key_file";
        tls::check(
            at,
            tls,
            &self.certificate,
            &listeners,
            encryption_key_file,
            has_encryption_key || self.acme.is_some(),
            errors,
        );
        self.acme.iter().for_each(|acme| acme.check(self, at, errors));
        self.accept.check(&at.key("accept"), errors);
        let is_behind_proxy = !self.accept.trusted_proxies.is_empty() || self.shield.is_some();
        self.geoip.check(is_behind_proxy, &at.key("geoip"), errors);
        self.memory.check(&at.key("memory"), errors);
        self.cache.check(&at.key("cache"), errors);
        if let Some(disk) = &self.disk {
            let state =
                self.control.as_ref().and_then(|control_plane| control_plane.state.as_deref());
            disk.check(at, state, errors);
        }
        self.compression.check(&at.key("compression"), errors);
        self.purge.check(&at.key("purge"), errors);
        self.password_checks.check(&at.key("password_checks"), errors);
        self.seeding.check(&at.key("seeding"), errors);
        self.functions.check(&at.key("functions"), errors);
        if let Some(control_plane) = &self.control {
            self.check_control(control_plane, at, errors);
        }
        self.check_origins(at, errors);
        if let Some(shield) = &self.shield {
            shield.check(self, at, errors);
        }
        if let Some(identity) = &self.identity {
            identity.check(&at.key("identity"), errors);
        }
        self.check_observability(at, errors);
        self.check_sites(at, errors);
        self.telemetry.check(&at.key("telemetry"), errors);
    }

    fn resolve(&mut self, dir: &Path) {
        tls::resolve_files(self.tls.as_mut(), &mut [], dir);
        self.acme.iter_mut().for_each(|acme| acme.resolve(dir));
        self.geoip.resolve(dir);
        if let Some(control_plane) = &mut self.control {
            resolve(&mut control_plane.token_file, dir);
            for path in control_plane.state.iter_mut().chain(&mut control_plane.encryption_key_file)
            {
                resolve(path, dir);
            }
        }
        if let Some(disk) = &mut self.disk {
            disk.resolve(dir);
        }
        if let Some(shield) = &mut self.shield {
            resolve(&mut shield.secret_file, dir);
        }
        if let Some(identity) = &mut self.identity {
            identity.resolve(dir);
        }
        self.telemetry.resolve(dir);
        if let Some(log) = &mut self.access_log {
            log.resolve(dir);
        }
        let arrays = [
            ("site", self.site.len()),
            ("origin", self.origin.len()),
            ("certificate", self.certificate.len()),
            ("token", self.token.len()),
        ];
        for (array, length) in arrays {
            (0..length).for_each(|index| self.resolve_element(array, index, dir));
        }
    }

    fn read_files(&mut self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        for (index, site) in self.site.iter_mut().enumerate() {
            site.read_files(&at.key("site").index(index), errors);
        }
    }

    fn expand_presets(&mut self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        for (index, site) in self.site.iter_mut().enumerate() {
            site.expand_preset(&at.key("site").index(index), errors);
        }
    }

    fn resolve_element(&mut self, array: &str, index: usize, dir: &Path) {
        match array {
            "site" => {
                if let Some(site) = self.site.get_mut(index) {
                    site.resolve(dir);
                }
            }
            "origin" => {
                if let Some(origin) = self.origin.get_mut(index) {
                    origin.resolve(dir);
                }
            }
            "certificate" => {
                let files = self.certificate.get_mut(index..=index);
                tls::resolve_files(None, files.unwrap_or_default(), dir);
            }
            "token" => {
                if let Some(token) = self.token.get_mut(index) {
                    resolve(&mut token.file, dir);
                }
            }
            _ => {}
        }
    }
}

impl Edge {
    fn check_observability(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Some(log) = &self.access_log {
            log.check(&at.key("access_log"), errors);
        }
        if let Some(metrics) = &self.metrics {
            metrics.check(&at.key("metrics"), errors);
        }
        if let Some(traffic) = &self.traffic {
            traffic.check(&at.key("traffic"), errors);
        }
    }

    fn check_location(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Some(location) = self.location {
            if !location.is_valid() {
                let rule = "must be a latitude from -90 to 90 and a longitude from -180 to 180";
                errors.push(at.key("location").invalid(&location, rule));
            }
        } else if self.control.is_some() && find_place(self.region.as_str()).is_none() {
            let rule = "is not in the table of places: steering clients to this edge also needs \
                        location = [latitude, longitude]";
            let region = at.key("region").invalid(&self.region, rule);
            errors.push(region.with(&at.key("location")));
        }
        if let Some(city) = &self.city
            && (city.is_empty() || city.len() > 100 || city.chars().any(char::is_control))
        {
            let rule = "must be 1-100 bytes of text without control characters";
            errors.push(at.key("city").invalid(city, rule));
        }
    }

    fn check_control(
        &self,
        control_plane: &ControlPlane,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        let here = at.key("control");
        check_replicas(at, &here.key("replicas"), &control_plane.replicas, &self.peers, errors);
        check_path(&here.key("token_file"), &control_plane.token_file, errors);
        if let Some(state) = &control_plane.state {
            check_path(&here.key("state"), state, errors);
        }
        if let Some(encryption_key_file) = &control_plane.encryption_key_file {
            check_path(&here.key("encryption_key_file"), encryption_key_file, errors);
        }
        check_timeout(
            &here.key("heartbeat_interval"),
            control_plane.heartbeat_interval,
            HumanDuration::secs(60),
            errors,
        );
        let min = HumanDuration::millis(100);
        let max = HumanDuration::secs(60);
        check_range(&here.key("lag_timeout"), control_plane.lag_timeout, min, max, errors);
        check_timeout(
            &here.key("ready_after"),
            control_plane.ready_after,
            HumanDuration::secs(3_600),
            errors,
        );
    }

    fn check_origins(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("origin");
        check_unique(
            &here,
            Some("name"),
            self.origin.iter().map(|origin| origin.name.as_str()),
            errors,
        );
        for (index, origin) in self.origin.iter().enumerate() {
            let here = here.index(index);
            if origin.url.is_none() {
                check_peer(at, &here.key("name"), &origin.name, &self.peers, errors);
            } else if self.peers.contains_key(&origin.name) {
                let rule = "cannot be combined with an address in [peers]";
                errors.push(here.key("url").invalid(&origin.url, rule));
            }
            origin.check(&here, errors);
        }
    }

    fn check_sites(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("site");
        check_unique(&here, Some("name"), self.site.iter().map(|site| site.name.as_str()), errors);
        let mut default: Option<(usize, &SiteName)> = None;
        let mut claimed = BTreeMap::new();
        let origins: BTreeSet<&str> =
            self.origin.iter().map(|origin| origin.name.as_str()).collect();
        for (index, site) in self.site.iter().enumerate() {
            let entry = here.index(index);
            if let Some((first, name)) = default.filter(|_| site.default) {
                let rule = format!("only one site can be the default, and site {name} already is");
                let violation = entry.key("default").invalid(&true, rule);
                errors.push(violation.with(&here.index(first).key("default")));
            } else if site.default {
                default = Some((index, &site.name));
            }
            for (position, host) in site.hosts.iter().enumerate() {
                let entry = entry.key("hosts").index(position);
                if let Some((owner, first)) = claimed.get(host) {
                    let rule = format!("already belongs to site {owner}");
                    errors.push(entry.invalid(host, rule).with(first));
                } else {
                    claimed.insert(host, (&site.name, entry));
                }
            }
            site.check_at_edge(&origins, at, &entry, errors);
            self.check_redirect(site, at, &entry, errors);
            self.check_countries(site, at, &entry, errors);
            let has_authority = self.tls.as_ref().is_none_or(|tls| tls.local_authority.is_some());
            if site.certificate == CertificateSource::Local && !has_authority {
                let rule = "needs tls.local_authority, the directory of the CA that issues it";
                let violation = entry.key("certificate").invalid(&site.certificate, rule);
                errors.push(violation.with(&at.key("tls").key("local_authority")));
            }
        }
    }

    fn check_countries(
        &self,
        site: &Site,
        root: &KeyPath<'_>,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        let uses_countries = |networks: &Networks| networks.has_countries();
        if self.geoip.is_enabled() {
            return;
        }
        for (index, rule) in site.rule.iter().enumerate() {
            let lines = rule.request_set.iter().chain(&rule.response_set);
            let mut variables = lines.flat_map(|line| list_variables(line));
            let here = at.key("rule").index(index);
            let here = if rule.networks.as_ref().is_some_and(uses_countries) {
                here.key("networks")
            } else if rule.conditions().any(|condition| matches!(condition, Condition::Country(_)))
                || rule.variables == Some(true)
                    && variables.any(|variable| variable == Variable::Country)
            {
                here
            } else {
                continue;
            };
            let rule = "needs [geoip], which tells the edge how to find the country of a client";
            errors.push(here.error(rule).with(&root.key("geoip")));
        }
    }

    /// Rejects a redirect to HTTPS if this edge cannot detect HTTPS requests: it would loop
    /// forever.
    fn check_redirect(
        &self,
        site: &Site,
        root: &KeyPath<'_>,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        let sees_https =
            self.tls.is_some() || !self.accept.trusted_proxies.is_empty() || self.shield.is_some();
        if site.https == ClearText::Redirect && !sees_https {
            let rule = "needs [tls], or the TLS proxy in front of this edge in \
                        accept.trusted_proxies: otherwise every request is treated as cleartext";
            errors.push(at.key("https").invalid(&site.https, rule).with(&root.key("tls")));
        }
    }
}

/// Whether `url` has only a scheme and an authority, with an optional slash.
fn is_base_url(url: &str) -> bool {
    let authority = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    let Some(authority) = authority.map(|rest| rest.strip_suffix('/').unwrap_or(rest)) else {
        return false;
    };
    let is_allowed = authority.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._:[]".contains(&b));
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse::<u16>().ok()),
        _ => (authority, Some(0)),
    };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    is_allowed
        && !host.is_empty()
        && port.is_some()
        && (bracketed || !host.contains([':', '[', ']']))
}

impl Accept {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        let min_count = NonZeroU32::MIN;
        check_proxy_protocol(at, self.proxy_protocol, &self.trusted_proxies, errors);
        // Beyond a million, ports and kernel tables run out before memory.
        if let Some(limit) = self.max_connections {
            check_range(&key("max_connections"), limit, min_count, count(1_000_000), errors);
        }
        // RFC 9113 §5.1.1 limits stream ids to 31 bits anyway.
        check_range(&key("max_streams"), self.max_streams, min_count, count(65_536), errors);
        // Common servers accept at least 8KiB; a megabyte of headers is an attack.
        let min = ByteSize::kib(8);
        let max = ByteSize::mib(1);
        check_range(&key("max_header_size"), self.max_header_size, min, max, errors);
        // hyper rejects targets of 64KiB or more.
        check_range(
            &key("target_size"),
            self.target_size,
            ByteSize::kib(1),
            ByteSize::kib(63),
            errors,
        );
        let max = NonZeroU16::new(4_096).unwrap_or(NonZeroU16::MAX);
        check_range(&key("max_headers"), self.max_headers, NonZeroU16::MIN, max, errors);
        let max = NonZeroU16::new(MAX_RANGES).unwrap_or(NonZeroU16::MAX); // each range adds part headers to the response
        check_range(&key("max_ranges"), self.max_ranges, NonZeroU16::MIN, max, errors);
        check_timeout(
            &key("header_timeout"),
            self.header_timeout,
            HumanDuration::secs(300),
            errors,
        );
        check_timeout(&key("idle_timeout"), self.idle_timeout, HumanDuration::secs(3_600), errors);
        check_timeout(&key("send_timeout"), self.send_timeout, HumanDuration::secs(3_600), errors);
        // A higher minimum would disconnect legitimate clients on slow links.
        let min = ByteSize::bytes(0);
        let max = ByteSize::mib(1);
        check_range(&key("min_rate"), self.min_rate, min, max, errors);
        check_timeout(&key("rate_grace"), self.rate_grace, HumanDuration::secs(3_600), errors);
        let max = ByteSize::gib(1_024);
        check_range(&key("body_memory"), self.body_memory, ByteSize::bytes(0), max, errors);
        check_range(&key("body_disk"), self.effective_body_disk(), ByteSize::bytes(0), max, errors);
        if let Some(limit) = self.max_tunnels {
            check_range(&key("max_tunnels"), limit, min_count, count(1_000_000), errors);
        }
        let day = HumanDuration::secs(86_400);
        check_timeout(&key("tunnel_idle_timeout"), self.tunnel_idle_timeout, day, errors);
        let max = HumanDuration::secs(3_600); // an upgrade that drains for longer has failed
        check_range(
            &key("drain_timeout"),
            self.drain_timeout,
            HumanDuration::millis(0),
            max,
            errors,
        );
    }
}

impl Cache {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let max = ByteSize::tib(1); // more than any machine has
        check_range(&at.key("capacity"), self.capacity, ByteSize::mib(1), max, errors);
        if self.max_body > self.capacity {
            let rule = format!("must be at most cache.capacity = \"{}\"", self.capacity);
            errors.push(at.key("max_body").invalid(&self.max_body, rule).with(&at.key("capacity")));
        }
        // A single chunk of a body must fit.
        check_range(&at.key("in_flight"), self.in_flight, ByteSize::kib(64), max, errors);
        let max = NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MAX); // each lookup scans all variants
        check_range(&at.key("max_variants"), self.max_variants, NonZeroU16::MIN, max, errors);
        check_range(&at.key("memory_files"), self.memory_files, 0, 1_000_000, errors); // same limit as for connections
        let max = NonZeroU32::new(65_536).unwrap_or(NonZeroU32::MAX); // the number of ports for one origin
        check_range(&at.key("max_background"), self.max_background, NonZeroU32::MIN, max, errors);
        let min = HumanDuration::millis(0);
        let max = HumanDuration::secs(86_400);
        check_range(&at.key("uncacheable_for"), self.uncacheable_for, min, max, errors);
    }
}

impl Purge {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        // With a lower limit, a single batch of purges would already force selectors to be merged.
        let min = count(1_000);
        let max = count(100_000_000);
        check_range(&at.key("max_selectors"), self.max_selectors, min, max, errors);
    }
}

impl Upstream {
    pub(super) fn resolve(&mut self, dir: &Path) {
        self.tls.iter_mut().for_each(|tls| tls.resolve(dir));
        self.s3.iter_mut().for_each(|s3| s3.resolve(dir));
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let minute = HumanDuration::secs(60);
        let hour = HumanDuration::secs(3_600);
        check_timeout(&at.key("connect_timeout"), self.connect_timeout, minute, errors);
        if let Some(FirstByte::Fixed(time)) = self.first_byte_timeout {
            check_timeout(&at.key("first_byte_timeout"), time, hour, errors);
        }
        check_timeout(&at.key("between_bytes_timeout"), self.between_bytes_timeout, hour, errors);
        let day = HumanDuration::secs(86_400); // same as for tunnels
        check_timeout(&at.key("event_stream_timeout"), self.event_stream_timeout, day, errors);
        self.check_total(at, hour, errors);
        // A higher minimum would disconnect healthy origins on slow links.
        let min = ByteSize::bytes(0);
        let max = ByteSize::mib(1);
        check_range(&at.key("min_rate"), self.min_rate, min, max, errors);
        check_timeout(&at.key("rate_grace"), self.rate_grace, hour, errors);
        check_timeout(&at.key("idle_timeout"), self.idle_timeout, hour, errors);
        let max = ByteSize::mib(16); // buffered for every request in flight
        check_range(&at.key("retry_buffer"), self.retry_buffer, ByteSize::bytes(0), max, errors);
        if self.always_reuse && self.enabled_tls().is_some_and(|tls| tls.spare_connection) {
            errors
                .push(at.key("always_reuse").error("cannot be combined with tls.spare_connection"));
        }
        self.adaptive.check(&at.key("adaptive"), errors);
        self.retry.check(&at.key("retry"), errors);
        self.breaker.check(&at.key("breaker"), errors);
        self.health.check(&at.key("health"), errors);
        if let Some(tls) = &self.tls {
            tls.check(&at.key("tls"), errors);
        }
        self.check_bucket(at, errors);
        let is_https =
            self.clone().with_endpoint().url.map(|url| url.transport == Transport::Https);
        if self.tls.is_some()
            && is_https.is_some_and(|is_https| is_https != self.enabled_tls().is_some())
        {
            errors.push(
                at.key("url").invalid(&self.url, "must be https:// exactly if tls is enabled"),
            );
        }
        if self.h2c && (self.enabled_tls().is_some() || is_https == Some(true)) {
            errors.push(at.key("h2c").invalid(&true, "must be false with TLS: use tls.http2"));
        }
        check_timeout(&at.key("queue_timeout"), self.queue_timeout, hour, errors);
        if let Some(name) = &self.deadline_header
            && (name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'))
        {
            let rule = "must be a header name: letters, digits and '-'";
            errors.push(at.key("deadline_header").invalid(name, rule));
        }
        let max = NonZeroU32::new(65_536).unwrap_or(NonZeroU32::MAX); // the number of ports for one address
        if let Some(limit) = self.max_requests {
            check_range(&at.key("max_requests"), limit, NonZeroU32::MIN, max, errors);
        }
        if let Some(slow) = self.max_slow_requests {
            check_range(&at.key("max_slow_requests"), slow, NonZeroU32::MIN, max, errors);
        }
        let min = ByteSize::kib(8);
        let max_bytes = ByteSize::mib(1); // same as for requests
        check_range(&at.key("max_header_size"), self.max_header_size, min, max_bytes, errors);
        let max_headers = NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MAX); // parsed on the stack
        check_range(&at.key("max_headers"), self.max_headers, NonZeroU16::MIN, max_headers, errors);
        check_range(&at.key("max_idle"), self.max_idle, NonZeroU32::MIN, max, errors);
        let max = NonZeroU32::new(1_000_000).unwrap_or(NonZeroU32::MAX); // same limit as for connections
        if let Some(limit) = self.max_queue {
            check_range(&at.key("max_queue"), limit, NonZeroU32::MIN, max, errors);
        }
    }

    /// Checks `total_timeout` against the timeouts that it includes. Its default adapts to
    /// them, so only an explicit value can conflict.
    fn check_total(&self, at: &KeyPath<'_>, max: HumanDuration, errors: &mut Vec<Violation>) {
        let Some(total) = self.total_timeout else { return };
        check_timeout(&at.key("total_timeout"), total, max, errors);
        let first_byte = match self.first_byte() {
            FirstByte::Fixed(time) => ("first_byte_timeout", time),
            FirstByte::Adaptive => ("adaptive.ceiling", self.adaptive.ceiling),
        };
        let wait = self.retry.wait_for_restart.map(|wait| ("retry.wait_for_restart", wait));
        let parts = [("connect_timeout", self.connect_timeout), first_byte];
        for (part, limit) in parts.into_iter().chain(wait) {
            if total < limit {
                let rule = format!("must be at least {part} = \"{limit}\"");
                let violation = at.key("total_timeout").invalid(&total, rule);
                errors.push(violation.with(&at.key(part)));
            }
        }
    }
}
