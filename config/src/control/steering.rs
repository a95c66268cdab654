//! `[steering]` and `[dns]`: client locations, the load limit of edges, and GeoDNS.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, check_range, check_timeout};
use crate::role::resolve;
use crate::units::{HumanDuration, deserialize_listen};
use crate::violation::{KeyPath, Violation};

const MAX_OTHER_SERVERS: usize = 8;

/// Further sources of client locations, and the load limit of edges. Use the same settings on
/// replicas and front doors.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Steering {
    /// A CSV file with a network and its location on each line, as in `[[prefix]]`:
    /// `192.0.2.0/24,nrt`. If it has a header row, other columns are ignored. `[[prefix]]` takes
    /// precedence.
    /// Example: `"prefixes.csv"`
    pub prefixes: Option<PathBuf>,
    /// A MaxMind GeoIP database (`.mmdb`) of cities or countries, for addresses that match no
    /// prefix. A country is located at its centre of population.
    /// Example: `"cities.mmdb"`
    pub database: Option<PathBuf>,
    /// The number of concurrent requests at which an edge is full. New clients then go to another
    /// edge in its region, or to the next region if all are full.
    /// Default: unlimited.
    /// Example: `1000`
    pub full_at: Option<NonZeroU32>,
}

impl Steering {
    pub(crate) fn resolve(&mut self, dir: &Path) {
        for file in [&mut self.prefixes, &mut self.database].into_iter().flatten() {
            resolve(file, dir);
        }
    }

    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        for (key, file) in [("prefixes", &self.prefixes), ("database", &self.database)] {
            if let Some(file) = file {
                check_path(&at.key(key), file, errors);
            }
        }
    }
}

/// GeoDNS: the front door answers queries for a zone over UDP and TCP with the addresses of edges
/// near the client's subnet (EDNS) or its resolver. Only edges whose URL has an IP address are used,
/// and they must serve on port 80 or 443, because DNS carries no port. Without this table there is no DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Dns {
    /// The listener for DNS queries.
    /// Example: `"127.0.0.1:5300"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub listen: SocketAddr,
    /// The zone. Its own name and all names below it resolve to edges.
    /// Example: `"cdn.example"`
    pub zone: String,
    /// The name of this server, for the delegation. It must be outside the zone.
    /// Example: `"ns1.example"`
    pub server: String,
    /// The other names in the delegation, if several front doors serve the zone. Resolvers replace
    /// the delegation with the zone's own NS records, so each front door must list all. At most 8,
    /// outside the zone.
    /// Example: `["ns2.example"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_servers: Vec<String>,
    /// How long resolvers may cache an answer, in whole seconds. Clients may use a dead edge for
    /// this long.
    /// Range: 10ms to 1d.
    #[serde(default = "default_ttl")]
    pub ttl: HumanDuration,
    /// Number of edges per answer, so that clients have an alternative.
    /// Range: 1 to 8.
    #[serde(default = "default_answers")]
    pub answers: NonZeroU32,
}

fn default_ttl() -> HumanDuration {
    HumanDuration::secs(20) // same as large CDNs: a few queries a minute per resolver
}

fn default_answers() -> NonZeroU32 {
    NonZeroU32::new(2).unwrap_or(NonZeroU32::MIN) // one fallback, without spreading each URL over many edges
}

impl Dns {
    /// `http_listen` is the front door's HTTP listener.
    pub(crate) fn check(
        &self,
        http_listen: SocketAddr,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        check_domain(&at.key("zone"), &self.zone, errors);
        let mut check_server = |here: &KeyPath<'_>, server: &String| {
            check_domain(here, server, errors);
            if *server == self.zone || server.ends_with(&format!(".{}", self.zone)) {
                let rule =
                    format!("must be outside the zone {}: names in it resolve to edges", self.zone);
                errors.push(here.invalid(server, rule).with(&at.key("zone")));
            }
        };
        check_server(&at.key("server"), &self.server);
        let here = at.key("other_servers");
        for (index, server) in self.other_servers.iter().enumerate() {
            check_server(&here.index(index), server);
        }
        if self.other_servers.len() > MAX_OTHER_SERVERS {
            errors.push(here.error(format!("must have at most {MAX_OTHER_SERVERS} entries")));
        }
        let day = HumanDuration::secs(86_400);
        check_timeout(&at.key("ttl"), self.ttl, day, errors);
        let max = NonZeroU32::new(8).unwrap_or(NonZeroU32::MIN); // must fit one datagram
        check_range(&at.key("answers"), self.answers, NonZeroU32::MIN, max, errors);
        if self.listen == http_listen && http_listen.port() != 0 {
            let rule = format!("must not be listen = \"{http_listen}\"");
            errors.push(at.key("listen").invalid(&self.listen, rule));
        }
    }
}

pub(super) fn check_domain(at: &KeyPath<'_>, name: &str, errors: &mut Vec<Violation>) {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if name.len() > 200 || !name.split('.').all(is_label) {
        let rule = "must be a domain name: labels of a-z, 0-9 and '-' with dots between them";
        errors.push(at.invalid(&name, rule));
    }
}
