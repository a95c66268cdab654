//! Checks of a control replica and a front door that types cannot express.

use std::num::{NonZeroU16, NonZeroU32};
use std::path::Path;

use crate::control::consistency::Engine;
use crate::control::etcd::CpEngine;
use crate::control::{Control, Front, Health, Journal, Limits, Prefix, Stream};
use crate::limits::{
    guarded, listener_apart, listeners_differ, path, proxy_protocol, reachable, read_token,
    refuse_site_tokens, replicas, time_limit, tokens, unique, within,
};
use crate::load::parse_role;
use crate::reload;
use crate::role::{Role, resolve};
use crate::tls;
use crate::units::{ByteSize, HumanDuration, NodeName};
use crate::violation::{KeyPath, Violation, Violations};

/// More replicas add delay to every change, but hardly any safety.
const MAX_REPLICAS: usize = 9;

impl Role for Control {
    const NAME: &'static str = "control";
    const LIVE: &'static [&'static str] = reload::CONTROL;

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        guarded(at, "listen", self.listen, &self.token, found);
        tokens(at, &self.token, found);
        read_token(at, self.require_read_token, &self.token, found);
        let has_secret = self.raft.secret.is_some() && self.cp.engine == CpEngine::Raft;
        if self.require_read_token
            && self.replicas.len() > 1
            && self.identity.is_none()
            && !has_secret
        {
            let rule = "needs [identity], or raft.secret with the Raft engine: replicas read from each other";
            found.push(at.key("require_read_token").breaks(&true, rule));
        }
        path(&at.key("data"), &self.data, found);
        self.check_replicas(at, found);
        prefixes(at, &self.prefix, found);
        self.steering.check(&at.key("steering"), found);
        self.raft.check(&at.key("raft"), found);
        self.ap.check(&at.key("ap"), found);
        self.check_consistency(at, found);
        self.etcd.check(self.cp.engine, &at.key("etcd"), found);
        self.check_together(at, found);
        self.check_join(at, found);
        self.health.check(&at.key("health"), found);
        self.journal.check(&at.key("journal"), found);
        self.stream.check(&at.key("stream"), found);
        self.seeds.check(&at.key("seeds"), found);
        if let Some(identity) = &self.identity {
            identity.check(&at.key("identity"), found);
        }
        self.limits.check(&at.key("limits"), found);
        if let Some(file) = &self.encryption_key_file {
            let here = at.key("encryption_key_file");
            path(&here, file, found);
            if self.acme.as_ref().is_some_and(|acme| acme.encryption_key_file != *file) {
                let rule = "must equal acme.encryption_key_file or be omitted: all nodes share one key file";
                found
                    .push(here.breaks(file, rule).with(&at.key("acme").key("encryption_key_file")));
            }
        }
        if let Some(acme) = &self.acme {
            acme.check(self.consistency, at, found);
        }
        self.telemetry.check(&at.key("telemetry"), found);
    }

    fn resolve(&mut self, folder: &Path) {
        for token in &mut self.token {
            resolve(&mut token.file, folder);
        }
        resolve(&mut self.data, folder);
        if let Some(join) = &mut self.join {
            resolve(&mut join.directory, folder);
        }
        if let Some(file) = &mut self.encryption_key_file {
            resolve(file, folder);
        }
        if let Some(acme) = &mut self.acme {
            acme.resolve(folder);
        }
        self.steering.resolve(folder);
        self.telemetry.resolve(folder);
        if let Some(identity) = &mut self.identity {
            identity.resolve(folder);
        }
        if let Some(secret) = &mut self.raft.secret {
            resolve(secret, folder);
        }
        if let Some(password) = &mut self.etcd.password {
            resolve(password, folder);
        }
    }
}

impl Control {
    /// AP is available only with Meridian's own engine.
    fn check_consistency(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if self.consistency.has(Engine::Ap) && self.cp.engine != CpEngine::Raft {
            let rule = "must be \"raft\" if a class of [consistency] is \"ap\": the etcd engine \
                        does not support that mode";
            let engine = at.key("cp").key("engine");
            found.push(engine.breaks(&"etcd", rule).with(&at.key("consistency")));
        }
        let call = self.limits.call_timeout;
        if self.ap.quorum_timeout >= call {
            let rule = format!("must be below limits.call_timeout = \"{call}\"");
            let ap = at.key("ap").key("quorum_timeout");
            let violation = ap.breaks(&self.ap.quorum_timeout, rule);
            found.push(violation.with(&at.key("limits").key("call_timeout")));
        }
    }

    fn check_join(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let Some(join) = &self.join else { return };
        path(&at.key("join").key("directory"), &join.directory, found);
        let is_raft = self.cp.engine == CpEngine::Raft && !self.consistency.has(Engine::Ap);
        let is_listed = !self.replicas.is_empty() && self.peers.contains_key(&self.name);
        let rules = [
            (is_raft, "needs the Raft engine, and \"cp\" for all of [consistency]"),
            (self.raft.secret.is_some(), "needs raft.secret"),
            (self.identity.as_ref().is_some_and(|own| own.strict), "needs identity.strict = true"),
            (is_listed, "needs this replica in replicas and in [peers]"),
        ];
        let broken = rules.into_iter().filter(|(holds, _)| !holds);
        found.extend(broken.map(|(_, rule)| at.key("join").lacks(rule)));
    }

    /// Checks `[raft]` together with other tables.
    fn check_together(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let raft = at.key("raft");
        let call = self.limits.call_timeout;
        if self.raft.quorum_timeout >= call {
            let rule = format!("must be below limits.call_timeout = \"{call}\"");
            let violation = raft.key("quorum_timeout").breaks(&self.raft.quorum_timeout, rule);
            found.push(violation.with(&at.key("limits").key("call_timeout")));
        }
        if self.etcd.quorum_timeout >= call {
            let rule = format!("must be below limits.call_timeout = \"{call}\"");
            let etcd = at.key("etcd").key("quorum_timeout");
            let violation = etcd.breaks(&self.etcd.quorum_timeout, rule);
            found.push(violation.with(&at.key("limits").key("call_timeout")));
        }
        let agree = self.cp.engine == CpEngine::Raft && self.replicas.len() > 1;
        let listeners =
            [(at.key("listen"), Some(self.listen)), (raft.key("listen"), self.raft.listen)];
        for (key, listen) in listeners {
            let Some(listen) = listen.filter(|_| agree && self.raft.secret.is_none()) else {
                continue;
            };
            if !listen.ip().to_canonical().is_loopback() {
                let rule =
                    "must be a loopback address if there are several replicas and no raft.secret";
                found.push(key.breaks(&listen, rule).with(&raft.key("secret")));
            }
        }
    }

    fn check_replicas(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let here = at.key("replicas");
        unique(&here, None, self.replicas.iter().map(NodeName::as_str), found);
        if !self.replicas.is_empty() && !self.replicas.contains(&self.name) {
            let rule = format!("must include this replica, {}", self.name);
            found.push(here.breaks(&self.replicas, rule).with(&at.key("name")));
        }
        if self.replicas.len() > MAX_REPLICAS {
            let rule = format!("must name at most {MAX_REPLICAS} replicas");
            found.push(here.breaks(&self.replicas, rule));
        }
        for (index, name) in
            self.replicas.iter().enumerate().filter(|(_, name)| **name != self.name)
        {
            reachable(at, &here.index(index), name, &self.peers, found);
        }
    }
}

impl Health {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let hour = HumanDuration::secs(3_600); // later steering would be useless
        time_limit(&at.key("heartbeat_timeout"), self.heartbeat_timeout, hour, found);
        within(&at.key("lease"), self.lease, HumanDuration::millis(100), hour, found);
        within(&at.key("edge_recovery"), self.edge_recovery, HumanDuration::millis(0), hour, found);
        let max = HumanDuration::secs(365 * 86_400); // the register would only grow
        time_limit(&at.key("edge_expiry"), self.edge_expiry, max, found);
        if self.edge_expiry <= self.heartbeat_timeout {
            let rule =
                format!("must be above health.heartbeat_timeout = \"{}\"", self.heartbeat_timeout);
            let violation = at.key("edge_expiry").breaks(&self.edge_expiry, rule);
            found.push(violation.with(&at.key("heartbeat_timeout")));
        }
    }
}

impl Journal {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        let one = NonZeroU32::MIN;
        within(&key("keep"), self.keep, one, count(10_000_000), found); // gigabytes of disk
        let (min, max) = (ByteSize::mib(1), ByteSize::gib(16));
        within(&key("keep_size"), self.keep_size, min, max, found);
        within(&key("max_folded"), self.max_folded, one, count(1_000_000), found); // in memory
        let max = HumanDuration::secs(365 * 86_400);
        time_limit(&key("key_expiry"), self.key_expiry, max, found);
        within(&key("max_keys"), self.max_keys, one, count(100_000_000), found);
        within(&key("max_registers"), self.max_registers, one, count(100_000), found);
        within(&key("site_revisions"), self.site_revisions, count(2), count(1_000), found);
        // A value must fit into a frame of the stream, together with its key.
        let (min, max) = (ByteSize::kib(1), ByteSize::mib(1));
        within(&key("register_size"), self.register_size, min, max, found);
        within(&key("max_queue"), self.max_queue, one, count(65_536), found);
        within(&key("page_cache"), self.page_cache, ByteSize::mib(1), ByteSize::gib(4), found);
        within(&key("min_free"), self.min_free, ByteSize::bytes(0), ByteSize::tib(1), found);
    }
}

impl Stream {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        let minute = HumanDuration::secs(60);
        time_limit(&key("heartbeat"), self.heartbeat, minute, found);
        within(
            &key("batch_delay"),
            self.batch_delay,
            HumanDuration::secs(0),
            HumanDuration::secs(1),
            found,
        );
        within(&key("queue"), self.queue, NonZeroU32::MIN, count(1_024), found);
        time_limit(&key("send_timeout"), self.send_timeout, minute, found);
        time_limit(&key("max_wait"), self.max_wait, HumanDuration::secs(3_600), found);
        within(&key("tracked"), self.tracked, NonZeroU32::MIN, count(1_000_000), found);
    }
}

impl Limits {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let one = NonZeroU32::MIN;
        let key = |name: &str| at.key(name);
        within(&key("max_connections"), self.max_connections, one, count(1_000_000), found);
        let (min, max) = (ByteSize::kib(8), ByteSize::mib(1)); // same as for an edge
        within(&key("max_header_size"), self.max_header_size, min, max, found);
        let max = NonZeroU16::new(4_096).unwrap_or(NonZeroU16::MAX);
        within(&key("max_headers"), self.max_headers, NonZeroU16::MIN, max, found);
        within(&key("max_streams"), self.max_streams, one, count(65_536), found);
        time_limit(&key("header_timeout"), self.header_timeout, HumanDuration::secs(300), found);
        // A registration must fit; larger bodies are content and belong to an origin.
        let (min, max) = (ByteSize::kib(4), ByteSize::mib(64));
        within(&key("body_size"), self.body_size, min, max, found);
        within(&key("max_edges"), self.max_edges, one, count(100_000), found);
        time_limit(&key("call_timeout"), self.call_timeout, HumanDuration::secs(300), found);
        let max = HumanDuration::secs(3_600);
        within(&key("drain_timeout"), self.drain_timeout, HumanDuration::millis(0), max, found);
        if self.lame_duck > self.drain_timeout {
            let rule = format!("must be at most limits.drain_timeout = \"{}\"", self.drain_timeout);
            let violation = key("lame_duck").breaks(&self.lame_duck, rule);
            found.push(violation.with(&key("drain_timeout")));
        }
    }
}

impl Role for Front {
    const NAME: &'static str = "front";
    const LIVE: &'static [&'static str] = reload::FRONT;

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        listeners_differ(at, self.listen, self.admin, found);
        guarded(at, "admin", self.admin, &self.token, found);
        tokens(at, &self.token, found);
        refuse_site_tokens(at, &self.token, found);
        read_token(at, self.require_read_token, &self.token, found);
        proxy_protocol(at, self.proxy_protocol, &self.trusted_proxies, found);
        if let Some(file) = &self.token_file {
            path(&at.key("token_file"), file, found);
        }
        if let Some(site) = self.site {
            listener_apart(at, "site", site, "listen", self.listen, found);
            listener_apart(at, "site", site, "admin", self.admin, found);
        }
        let site = self.site.map(|site| ("site", site));
        let taken = [Some(("listen", self.listen)), Some(("admin", self.admin)), site];
        let taken: Vec<_> = taken.into_iter().flatten().collect();
        let (tls, has_encryption_key) = (self.tls.as_ref(), self.encryption_key_file.is_some());
        tls::check(
            at,
            tls,
            &self.certificate,
            &taken,
            "encryption_key_file",
            has_encryption_key,
            found,
        );
        for (key, file) in
            [("encryption_key_file", &self.encryption_key_file), ("state", &self.state)]
        {
            if let Some(file) = file {
                path(&at.key(key), file, found);
            }
        }
        within(&at.key("cores"), self.cores.get(), 1, 1_024, found);
        time_limit(&at.key("site_timeout"), self.site_timeout, HumanDuration::secs(3_600), found);
        time_limit(&at.key("probe_timeout"), self.probe_timeout, HumanDuration::secs(3_600), found);
        if let Some(secret_file) = &self.secret_file {
            path(&at.key("secret_file"), secret_file, found);
        }
        replicas(at, &at.key("replicas"), &self.replicas, &self.peers, found);
        prefixes(at, &self.prefix, found);
        time_limit(&at.key("poll"), self.poll, HumanDuration::secs(60), found);
        self.steering.check(&at.key("steering"), found);
        if let Some(dns) = &self.dns {
            dns.check(self.listen, &at.key("dns"), found);
        }
        if let Some(identity) = &self.identity {
            identity.check(&at.key("identity"), found);
        }
        self.limits.check(&at.key("limits"), found);
        self.telemetry.check(&at.key("telemetry"), found);
    }

    fn resolve(&mut self, folder: &Path) {
        self.steering.resolve(folder);
        self.telemetry.resolve(folder);
        if let Some(identity) = &mut self.identity {
            identity.resolve(folder);
        }
        tls::resolve_files(self.tls.as_mut(), &mut self.certificate, folder);
        let files = [
            &mut self.holder,
            &mut self.secret_file,
            &mut self.encryption_key_file,
            &mut self.state,
        ];
        for file in files.into_iter().chain([&mut self.token_file]).flatten() {
            resolve(file, folder);
        }
        for token in &mut self.token {
            resolve(&mut token.file, folder);
        }
    }
}

/// Checks `[[prefix]]`: unique networks with valid locations.
fn prefixes(root: &KeyPath<'_>, prefixes: &[Prefix], found: &mut Vec<Violation>) {
    let at = root.key("prefix");
    unique(&at, Some("net"), prefixes.iter().map(|prefix| prefix.net.as_str()), found);
    for (index, prefix) in prefixes.iter().enumerate() {
        prefix.check(&at.index(index), found);
    }
}

impl Prefix {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if let Err(rule) = self.network() {
            found.push(at.key("net").breaks(&self.net, rule));
        }
        if self.location().is_none() {
            let rule = "must be a place such as \"fra\", a country such as \"DE\", or \"lat,lon\"";
            found.push(at.key("from").breaks(&self.from, rule));
        }
    }
}
