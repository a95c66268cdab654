//! Checks of an edge's configuration that types cannot express.

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU16, NonZeroU32};
use std::path::Path;

use crate::edge::purge::Purge;
use crate::edge::resilience::FirstByte;
use crate::edge::{Accept, Cache, Edge, Follow, MAX_RANGES, Site, Upstream};
use crate::limits::{
    guarded, listeners_differ, path, proxy_protocol, reachable, read_token, replicas, time_limit,
    tokens, unique, within,
};
use crate::load::parse_role;
use crate::origin_url::Transport;
use crate::places::place;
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
    const LIVE: &'static [&'static str] = reload::EDGE;
    const INCLUDABLE: &'static [&'static str] =
        &["site", "origin", "certificate", "token", "peers"];

    fn fixed(&self) -> Vec<String> {
        let replicas = self.control.iter().flat_map(|control| &control.replicas);
        let mut fixed: Vec<String> = replicas.map(|name| format!("peers.{name}")).collect();
        if self.tls.as_ref().is_some_and(|tls| tls.http3) {
            // What the QUIC listener announces.
            let limits = ["max_header_size", "header_timeout", "max_streams", "send_timeout"];
            fixed.extend(limits.map(|limit| format!("accept.{limit}")));
        }
        fixed
    }

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        listeners_differ(at, self.listen, self.admin, found);
        guarded(at, "admin", self.admin, &self.token, found);
        tokens(at, &self.token, found);
        read_token(at, self.require_read_token, &self.token, found);
        let max = NonZeroU32::new(1_000_000).unwrap_or(NonZeroU32::MAX); // same as for clients
        let key = at.key("admin_connections");
        within(&key, self.admin_connections, NonZeroU32::MIN, max, found);
        self.check_place(at, found);
        if let Some(cores) = self.cores {
            let max = NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MAX);
            within(&at.key("cores"), cores, NonZeroU16::MIN, max, found);
        }
        for (key, url) in [
            ("public_url", &self.public_url),
            ("admin_url", &self.admin_url),
            ("site_url", &self.site_url),
        ] {
            if let Some(url) = url.as_ref().filter(|url| !is_base_url(url)) {
                let rule = "must be http:// or https:// and a host, such as \"http://fra-1:80\"";
                found.push(at.key(key).breaks(url, rule));
            }
        }
        let taken = [("listen", self.listen), ("admin", self.admin)];
        let has_encryption_key =
            self.control.as_ref().is_some_and(|control| control.encryption_key_file.is_some());
        let (tls, encryption_key_file) = (self.tls.as_ref(), "control.encryption_key_file");
        tls::check(
            at,
            tls,
            &self.certificate,
            &taken,
            encryption_key_file,
            has_encryption_key || self.acme.is_some(),
            found,
        );
        self.acme.iter().for_each(|acme| acme.check(self, at, found));
        self.accept.check(&at.key("accept"), found);
        let is_behind_proxy = !self.accept.trusted_proxies.is_empty() || self.shield.is_some();
        self.geoip.check(is_behind_proxy, &at.key("geoip"), found);
        self.memory.check(&at.key("memory"), found);
        self.cache.check(&at.key("cache"), found);
        if let Some(disk) = &self.disk {
            let state = self.control.as_ref().and_then(|follow| follow.state.as_deref());
            disk.check(at, state, found);
        }
        self.compression.check(&at.key("compression"), found);
        self.purge.check(&at.key("purge"), found);
        self.password_checks.check(&at.key("password_checks"), found);
        self.seeding.check(&at.key("seeding"), found);
        self.functions.check(&at.key("functions"), found);
        if let Some(follow) = &self.control {
            self.check_follow(follow, at, found);
        }
        self.check_origins(at, found);
        if let Some(shield) = &self.shield {
            shield.check(self, at, found);
        }
        if let Some(identity) = &self.identity {
            identity.check(&at.key("identity"), found);
        }
        self.check_reports(at, found);
        self.check_sites(at, found);
        self.telemetry.check(&at.key("telemetry"), found);
    }

    fn resolve(&mut self, folder: &Path) {
        tls::resolve_files(self.tls.as_mut(), &mut [], folder);
        self.acme.iter_mut().for_each(|acme| acme.resolve(folder));
        self.geoip.resolve(folder);
        if let Some(follow) = &mut self.control {
            resolve(&mut follow.token_file, folder);
            for path in follow.state.iter_mut().chain(&mut follow.encryption_key_file) {
                resolve(path, folder);
            }
        }
        if let Some(disk) = &mut self.disk {
            disk.resolve(folder);
        }
        if let Some(shield) = &mut self.shield {
            resolve(&mut shield.secret_file, folder);
        }
        if let Some(identity) = &mut self.identity {
            identity.resolve(folder);
        }
        self.telemetry.resolve(folder);
        if let Some(log) = &mut self.access_log {
            log.resolve(folder);
        }
        let arrays = [
            ("site", self.site.len()),
            ("origin", self.origin.len()),
            ("certificate", self.certificate.len()),
            ("token", self.token.len()),
        ];
        for (array, length) in arrays {
            (0..length).for_each(|index| self.resolve_element(array, index, folder));
        }
    }

    fn read_files(&mut self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        for (index, site) in self.site.iter_mut().enumerate() {
            site.read_files(&at.key("site").index(index), found);
        }
    }

    fn resolve_element(&mut self, array: &str, index: usize, folder: &Path) {
        match array {
            "site" => {
                if let Some(site) = self.site.get_mut(index) {
                    site.resolve(folder);
                }
            }
            "origin" => {
                if let Some(origin) = self.origin.get_mut(index) {
                    origin.resolve(folder);
                }
            }
            "certificate" => {
                let files = self.certificate.get_mut(index..=index);
                tls::resolve_files(None, files.unwrap_or_default(), folder);
            }
            "token" => {
                if let Some(token) = self.token.get_mut(index) {
                    resolve(&mut token.file, folder);
                }
            }
            _ => {}
        }
    }
}

impl Edge {
    fn check_reports(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if let Some(log) = &self.access_log {
            log.check(&at.key("access_log"), found);
        }
        if let Some(metrics) = &self.metrics {
            metrics.check(&at.key("metrics"), found);
        }
        if let Some(traffic) = &self.traffic {
            traffic.check(&at.key("traffic"), found);
        }
    }

    fn check_place(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if let Some(location) = self.location {
            if !location.is_on_earth() {
                let rule = "must be a latitude from -90 to 90 and a longitude from -180 to 180";
                found.push(at.key("location").breaks(&location, rule));
            }
        } else if self.control.is_some() && place(self.region.as_str()).is_none() {
            let rule = "is not in the table of places: steering clients to this edge also needs \
                        location = [latitude, longitude]";
            let region = at.key("region").breaks(&self.region, rule);
            found.push(region.with(&at.key("location")));
        }
        if let Some(city) = &self.city
            && (city.is_empty() || city.len() > 100 || city.chars().any(char::is_control))
        {
            let rule = "must be 1-100 bytes of text without control characters";
            found.push(at.key("city").breaks(city, rule));
        }
    }

    fn check_follow(&self, follow: &Follow, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let here = at.key("control");
        replicas(at, &here.key("replicas"), &follow.replicas, &self.peers, found);
        path(&here.key("token_file"), &follow.token_file, found);
        if let Some(state) = &follow.state {
            path(&here.key("state"), state, found);
        }
        if let Some(encryption_key_file) = &follow.encryption_key_file {
            path(&here.key("encryption_key_file"), encryption_key_file, found);
        }
        time_limit(
            &here.key("heartbeat_interval"),
            follow.heartbeat_interval,
            HumanDuration::secs(60),
            found,
        );
        let (min, max) = (HumanDuration::secs(0), HumanDuration::secs(1));
        within(&here.key("ack_pause"), follow.ack_pause, min, max, found);
        let (min, max) = (HumanDuration::millis(100), HumanDuration::secs(60));
        within(&here.key("lag_timeout"), follow.lag_timeout, min, max, found);
        time_limit(&here.key("ready_after"), follow.ready_after, HumanDuration::secs(3_600), found);
    }

    fn check_origins(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let here = at.key("origin");
        unique(&here, Some("name"), self.origin.iter().map(|origin| origin.name.as_str()), found);
        for (index, origin) in self.origin.iter().enumerate() {
            let here = here.index(index);
            if origin.url.is_none() {
                reachable(at, &here.key("name"), &origin.name, &self.peers, found);
            } else if self.peers.contains_key(&origin.name) {
                let rule = "cannot be combined with an address in [peers]";
                found.push(here.key("url").breaks(&origin.url, rule));
            }
            origin.check(&here, found);
        }
    }

    fn check_sites(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let here = at.key("site");
        unique(&here, Some("name"), self.site.iter().map(|site| site.name.as_str()), found);
        let mut default: Option<(usize, &SiteName)> = None;
        let mut claimed = BTreeMap::new();
        let origins: BTreeSet<&str> =
            self.origin.iter().map(|origin| origin.name.as_str()).collect();
        for (index, site) in self.site.iter().enumerate() {
            let place = here.index(index);
            if let Some((first, name)) = default.filter(|_| site.default) {
                let rule = format!("only one site can be the default, and site {name} already is");
                let violation = place.key("default").breaks(&true, rule);
                found.push(violation.with(&here.index(first).key("default")));
            } else if site.default {
                default = Some((index, &site.name));
            }
            for (position, host) in site.hosts.iter().enumerate() {
                let place = place.key("hosts").index(position);
                if let Some((owner, first)) = claimed.get(host) {
                    let rule = format!("already belongs to site {owner}");
                    found.push(place.breaks(host, rule).with(first));
                } else {
                    claimed.insert(host, (&site.name, place));
                }
            }
            site.check_at_edge(&origins, at, &place, found);
            self.check_redirect(site, at, &place, found);
            self.check_countries(site, at, &place, found);
            let has_authority = self.tls.as_ref().is_none_or(|tls| tls.local_authority.is_some());
            if site.certificate == CertificateSource::Local && !has_authority {
                let rule = "needs tls.local_authority, the directory of the CA that issues it";
                let violation = place.key("certificate").breaks(&site.certificate, rule);
                found.push(violation.with(&at.key("tls").key("local_authority")));
            }
        }
    }

    fn check_countries(
        &self,
        site: &Site,
        root: &KeyPath<'_>,
        at: &KeyPath<'_>,
        found: &mut Vec<Violation>,
    ) {
        let names = |networks: &Networks| networks.names_countries();
        if self.geoip.is_enabled() {
            return;
        }
        for (index, rule) in site.rule.iter().enumerate() {
            let lines = rule.request_set.iter().chain(&rule.response_set);
            let mut variables = lines.flat_map(|line| list_variables(line));
            let here = at.key("rule").index(index);
            let here = if rule.networks.as_ref().is_some_and(names) {
                here.key("networks")
            } else if rule.conditions().any(|condition| matches!(condition, Condition::Country(_)))
                || rule.variables == Some(true) && variables.any(|one| one == Variable::Country)
            {
                here
            } else {
                continue;
            };
            let rule = "needs [geoip], which tells the edge how to find the country of a client";
            found.push(here.lacks(rule).with(&root.key("geoip")));
        }
    }

    /// A redirect to HTTPS must not lead back in clear text, for ever: this edge has to see HTTPS.
    fn check_redirect(
        &self,
        site: &Site,
        root: &KeyPath<'_>,
        at: &KeyPath<'_>,
        found: &mut Vec<Violation>,
    ) {
        let sees_https =
            self.tls.is_some() || !self.accept.trusted_proxies.is_empty() || self.shield.is_some();
        if site.https == ClearText::Redirect && !sees_https {
            let rule = "needs [tls], or the TLS proxy in front of this edge in \
                        accept.trusted_proxies: otherwise every request is treated as cleartext";
            found.push(at.key("https").breaks(&site.https, rule).with(&root.key("tls")));
        }
    }
}

/// Whether `url` has only a scheme and an authority, with an optional slash.
fn is_base_url(url: &str) -> bool {
    let authority = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    let Some(authority) = authority.map(|rest| rest.strip_suffix('/').unwrap_or(rest)) else {
        return false;
    };
    let named = authority.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._:[]".contains(&b));
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse::<u16>().ok()),
        _ => (authority, Some(0)),
    };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    named && !host.is_empty() && port.is_some() && (bracketed || !host.contains([':', '[', ']']))
}

impl Accept {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        let one = NonZeroU32::MIN;
        proxy_protocol(at, self.proxy_protocol, &self.trusted_proxies, found);
        // Beyond a million, ports and kernel tables run out before memory.
        within(&key("max_connections"), self.max_connections, one, count(1_000_000), found);
        // RFC 9113 §5.1.1 limits stream ids to 31 bits anyway.
        within(&key("max_streams"), self.max_streams, one, count(65_536), found);
        // Common servers accept at least 8KiB; a megabyte of head is an attack.
        let (min, max) = (ByteSize::kib(8), ByteSize::mib(1));
        within(&key("max_header_size"), self.max_header_size, min, max, found);
        // hyper rejects targets of 64KiB or more.
        within(&key("target_size"), self.target_size, ByteSize::kib(1), ByteSize::kib(63), found);
        let max = NonZeroU16::new(4_096).unwrap_or(NonZeroU16::MAX);
        within(&key("max_headers"), self.max_headers, NonZeroU16::MIN, max, found);
        let max = NonZeroU16::new(MAX_RANGES).unwrap_or(NonZeroU16::MAX); // each part has its own head
        within(&key("max_ranges"), self.max_ranges, NonZeroU16::MIN, max, found);
        time_limit(&key("header_timeout"), self.header_timeout, HumanDuration::secs(300), found);
        time_limit(&key("idle_timeout"), self.idle_timeout, HumanDuration::secs(3_600), found);
        time_limit(&key("send_timeout"), self.send_timeout, HumanDuration::secs(3_600), found);
        // A higher minimum would cut honest clients on slow lines.
        let (min, max) = (ByteSize::bytes(0), ByteSize::mib(1));
        within(&key("min_rate"), self.min_rate, min, max, found);
        time_limit(&key("rate_grace"), self.rate_grace, HumanDuration::secs(3_600), found);
        let max = ByteSize::gib(1_024);
        within(&key("body_memory"), self.body_memory, ByteSize::bytes(0), max, found);
        within(&key("max_tunnels"), self.max_tunnels, one, count(1_000_000), found);
        let day = HumanDuration::secs(86_400);
        time_limit(&key("tunnel_idle_timeout"), self.tunnel_idle_timeout, day, found);
        let max = HumanDuration::secs(3_600); // a longer upgrade has failed
        within(&key("drain_timeout"), self.drain_timeout, HumanDuration::millis(0), max, found);
    }
}

impl Cache {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let max = ByteSize::tib(1); // more than any machine has
        within(&at.key("capacity"), self.capacity, ByteSize::mib(1), max, found);
        if self.max_body > self.capacity {
            let rule = format!("must be at most cache.capacity = \"{}\"", self.capacity);
            found.push(at.key("max_body").breaks(&self.max_body, rule).with(&at.key("capacity")));
        }
        // A single part of a body must fit.
        within(&at.key("in_flight"), self.in_flight, ByteSize::kib(64), max, found);
        let max = NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MAX); // each lookup compares them
        within(&at.key("max_variants"), self.max_variants, NonZeroU16::MIN, max, found);
        within(&at.key("max_parts"), self.max_parts, NonZeroU16::MIN, max, found);
        within(&at.key("memory_files"), self.memory_files, 0, 1_000_000, found); // same as connections
        let max = NonZeroU32::new(65_536).unwrap_or(NonZeroU32::MAX); // ports to one origin
        within(&at.key("max_background"), self.max_background, NonZeroU32::MIN, max, found);
        let (min, max) = (HumanDuration::millis(0), HumanDuration::secs(86_400));
        within(&at.key("uncacheable_for"), self.uncacheable_for, min, max, found);
    }
}

impl Purge {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        // With fewer, a single batch would already be folded.
        let (min, max) = (count(1_000), count(100_000_000));
        within(&at.key("max_selectors"), self.max_selectors, min, max, found);
        let max = count(10_000_000);
        within(&at.key("max_operations"), self.max_operations, NonZeroU32::MIN, max, found);
        time_limit(&at.key("sweep_pause"), self.sweep_pause, HumanDuration::secs(86_400), found);
    }
}

impl Upstream {
    pub(super) fn resolve(&mut self, folder: &Path) {
        self.tls.iter_mut().for_each(|tls| tls.resolve(folder));
        self.s3.iter_mut().for_each(|s3| s3.resolve(folder));
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let (minute, hour) = (HumanDuration::secs(60), HumanDuration::secs(3_600));
        time_limit(&at.key("connect_timeout"), self.connect_timeout, minute, found);
        if let Some(FirstByte::Fixed(time)) = self.first_byte_timeout {
            time_limit(&at.key("first_byte_timeout"), time, hour, found);
        }
        time_limit(&at.key("between_bytes_timeout"), self.between_bytes_timeout, hour, found);
        let day = HumanDuration::secs(86_400); // as a tunnel
        time_limit(&at.key("event_stream_timeout"), self.event_stream_timeout, day, found);
        self.check_total(at, hour, found);
        // A higher minimum would cut working origins on slow lines.
        let (min, max) = (ByteSize::bytes(0), ByteSize::mib(1));
        within(&at.key("min_rate"), self.min_rate, min, max, found);
        time_limit(&at.key("rate_grace"), self.rate_grace, hour, found);
        time_limit(&at.key("idle_timeout"), self.idle_timeout, hour, found);
        let max = ByteSize::mib(16); // kept for every request in flight
        within(&at.key("retry_buffer"), self.retry_buffer, ByteSize::bytes(0), max, found);
        self.adaptive.check(&at.key("adaptive"), found);
        self.retry.check(&at.key("retry"), found);
        self.breaker.check(&at.key("breaker"), found);
        self.health.check(&at.key("health"), found);
        if let Some(tls) = &self.tls {
            tls.check(&at.key("tls"), found);
        }
        self.check_bucket(at, found);
        let is_https =
            self.clone().with_endpoint().url.map(|url| url.transport == Transport::Https);
        if self.tls.is_some()
            && is_https.is_some_and(|is_https| is_https != self.secured().is_some())
        {
            found.push(
                at.key("url").breaks(&self.url, "must be https:// exactly if tls is enabled"),
            );
        }
        if self.h2c && (self.secured().is_some() || is_https == Some(true)) {
            found.push(at.key("h2c").breaks(&true, "must be false with TLS: use tls.http2"));
        }
        time_limit(&at.key("queue_timeout"), self.queue_timeout, hour, found);
        if let Some(name) = &self.deadline_header
            && (name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'))
        {
            let rule = "must be a header name: letters, digits and '-'";
            found.push(at.key("deadline_header").breaks(name, rule));
        }
        let max = NonZeroU32::new(65_536).unwrap_or(NonZeroU32::MAX); // ports to one address
        within(&at.key("max_requests"), self.max_requests, NonZeroU32::MIN, max, found);
        if let Some(slow) = self.max_slow_requests {
            within(&at.key("max_slow_requests"), slow, NonZeroU32::MIN, max, found);
        }
        let (min, max_bytes) = (ByteSize::kib(8), ByteSize::mib(1)); // same as for requests
        within(&at.key("max_header_size"), self.max_header_size, min, max_bytes, found);
        let max_headers = NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MAX); // parsed on the stack
        within(&at.key("max_headers"), self.max_headers, NonZeroU16::MIN, max_headers, found);
        within(&at.key("max_idle"), self.max_idle, NonZeroU32::MIN, max, found);
        let max = NonZeroU32::new(1_000_000).unwrap_or(NonZeroU32::MAX); // same as connections
        within(&at.key("max_queue"), self.max_queue, NonZeroU32::MIN, max, found);
    }

    /// Only limits that are both set can contradict each other: the others adapt.
    fn check_total(&self, at: &KeyPath<'_>, max: HumanDuration, found: &mut Vec<Violation>) {
        let Some(total) = self.total_timeout else { return };
        time_limit(&at.key("total_timeout"), total, max, found);
        let first_byte = match self.first_byte() {
            FirstByte::Fixed(time) => ("first_byte_timeout", time),
            FirstByte::Adaptive => ("adaptive.ceiling", self.adaptive.ceiling),
        };
        for (part, limit) in [("connect_timeout", self.connect_timeout), first_byte] {
            if total < limit {
                let rule = format!("must be at least {part} = \"{limit}\"");
                let violation = at.key("total_timeout").breaks(&total, rule);
                found.push(violation.with(&at.key(part)));
            }
        }
    }
}
