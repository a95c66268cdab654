//! Compares the hashes of two versions of a site, and writes them for the journal and for hops.

use std::collections::{BTreeMap, BTreeSet};

use http::HeaderValue;

use crate::fingerprint::aliases::PathAliases;
use crate::fingerprint::encoder::{Encoder, hash_with_key};
use crate::fingerprint::paths::{ALL_PATHS, PathHashes, find_hash};

/// Max number of origins that a child names. Each takes 36 bytes.
const MAX_WIRE_ORIGINS: usize = 16;

/// The comparable form of a site.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SiteDigest {
    /// A hash of the keys for content and audience, other than those of rules.
    pub(super) settings: u64,
    pub(super) paths: PathHashes,
    /// Hashes of what may be added but not removed, such as hosts.
    pub(super) members: BTreeSet<u64>,
    /// The primary and backup origins, by a hash of their server.
    pub(super) origins: BTreeMap<u64, OriginDigest>,
    /// These may be added, but removing one purges its prefix: it may have shared a login's page.
    pub(super) rule_ttls: BTreeSet<RuleTtl>,
    pub(super) aliases: PathAliases,
}

/// Where a rule states a TTL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RuleTtl {
    pub(super) prefix: String,
    /// A hash of what decides whether the rule applies.
    pub(super) conditions: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OriginDigest {
    pub(super) is_primary: bool,
    /// A hash of what selects the content at that server.
    pub(super) settings: u64,
}

impl SiteDigest {
    /// Where `new` must not use the responses that were cached for this version.
    pub fn list_outdated_prefixes(&self, new: &Self) -> BTreeSet<String> {
        if self.settings != new.settings
            || !self.members.is_subset(&new.members)
            || !self.shares_origin(new)
        {
            return [ALL_PATHS.to_owned()].into();
        }
        let has_changed =
            |path: &&String| find_hash(&self.paths, path) != find_hash(&new.paths, path);
        let changed = self.paths.keys().chain(new.paths.keys()).filter(has_changed);
        let lost = self.rule_ttls.difference(&new.rule_ttls).map(|ttl| &ttl.prefix);
        let mut prefixes = changed.chain(lost).cloned().collect();
        new.aliases.add_readers(&mut prefixes);
        prefixes
    }

    pub fn is_compatible(&self, new: &Self) -> bool {
        self.list_outdated_prefixes(new).is_empty()
    }

    pub(super) fn shares_origin(&self, new: &Self) -> bool {
        let origins = self.origins.iter();
        let mut kept = origins.filter_map(|(server, old)| Some((old, new.origins.get(server)?)));
        kept.clone().all(|(old, new)| old.settings == new.settings)
            // A common backup, which may be an error page, says nothing about the other origins.
            && kept.any(|(old, new)| old.is_primary || new.is_primary)
    }

    /// The entries for the purge journal. Site names contain no spaces.
    pub fn to_journal(&self, site: &str) -> Vec<(String, u64)> {
        let mut entries = vec![(site.to_owned(), self.settings)];
        entries.extend(self.members.iter().map(|member| (format!("{site} member {member:x}"), 0)));
        entries
            .extend(self.paths.iter().map(|(path, hash)| (format!("{site} path {path}"), *hash)));
        for RuleTtl { prefix, conditions } in &self.rule_ttls {
            entries.push((format!("{site} ttl {conditions:x} {prefix}"), 0));
        }
        for (server, origin) in &self.origins {
            let role = if origin.is_primary { "primary" } else { "backup" };
            entries.push((format!("{site} {role} {server:x}"), origin.settings));
        }
        entries
    }

    /// Reads [`Self::to_journal`]. `None`: the site is missing, or has an unknown entry.
    pub fn from_journal(site: &str, journal: &BTreeMap<String, u64>) -> Option<Self> {
        let mut digest = Self { settings: *journal.get(site)?, ..Self::default() };
        let prefix = format!("{site} ");
        for (entry, &settings) in journal.range(prefix.clone()..) {
            let Some(entry) = entry.strip_prefix(&prefix) else { break };
            let (role, subject) = entry.split_once(' ')?;
            match role {
                "path" => {
                    digest.paths.insert(subject.to_owned(), settings);
                }
                "ttl" => {
                    let (conditions, prefix) = subject.split_once(' ')?;
                    let conditions = parse_hash(conditions)?;
                    digest.rule_ttls.insert(RuleTtl { prefix: prefix.to_owned(), conditions });
                }
                "member" => {
                    digest.members.insert(parse_hash(subject)?);
                }
                "primary" | "backup" => {
                    let is_primary = role == "primary";
                    digest
                        .origins
                        .insert(parse_hash(subject)?, OriginDigest { is_primary, settings });
                }
                _ => return None,
            }
        }
        Some(digest)
    }

    /// Omits the members and rule TTLs: either edge may be the first to add one. The paths become one
    /// hash, so a parent declines the whole site until both edges have a change.
    pub(super) fn apply_key(&self, key: &[u8; 32]) -> Self {
        let origins = self.origins.iter().map(|(server, origin)| {
            let settings = hash_with_key(key, origin.settings);
            (hash_with_key(key, *server), OriginDigest { settings, ..*origin })
        });
        let mut settings = Encoder::default();
        settings.add("site", [self.settings]);
        settings.add("path", &self.paths);
        Self {
            settings: hash_with_key(key, settings.finish()),
            paths: PathHashes::new(),
            members: BTreeSet::new(),
            rule_ttls: BTreeSet::new(),
            aliases: PathAliases::default(),
            origins: origins.collect(),
        }
    }

    /// `SETTINGS p.SERVER.SETTINGS b.SERVER.SETTINGS` after `prefix`, with the primary origins first.
    pub(super) fn format_wire(&self, prefix: &str) -> HeaderValue {
        let mut origins: Vec<_> = self.origins.iter().collect();
        origins.sort_by_key(|(_, origin)| !origin.is_primary);
        let mut text = format!("{prefix}{:x}", self.settings);
        text.extend(origins.iter().take(MAX_WIRE_ORIGINS).map(|(server, origin)| {
            let role = if origin.is_primary { 'p' } else { 'b' };
            format!(" {role}.{server:x}.{:x}", origin.settings)
        }));
        HeaderValue::try_from(text).expect("it has only visible characters and spaces")
    }

    pub(super) fn parse_wire(text: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(text).ok()?.split(' ');
        let mut digest = Self { settings: parse_hash(words.next()?)?, ..Self::default() };
        for word in words.take(MAX_WIRE_ORIGINS) {
            let (role, hashes) = word.split_once('.')?;
            let (server, settings) = hashes.split_once('.')?;
            let origin = OriginDigest { is_primary: role == "p", settings: parse_hash(settings)? };
            digest.origins.insert(parse_hash(server)?, origin);
        }
        Some(digest)
    }
}

fn parse_hash(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
