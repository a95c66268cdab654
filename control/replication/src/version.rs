//! Which changes each replica can read, so that replicas can be upgraded one after the other.
//!
//! A version names a set of kinds of changes. Each replica advertises the newest version that it
//! can read, in all messages; a replica that advertises none has the first. A leader, or an AP
//! replica, rejects a change that a member cannot read.
//!
//! To add a kind of change, or a field that alters its effect: raise [`VERSION`], and return the
//! new number for it in `Command::required_version`, or in `Mutation::required_version` and
//! `LocalChange::required_version` of AP replicas. The change is then rejected until every member
//! has advertised that number.
//!
//! # Invariants
//! - A version that all members have advertised once is stored with the state, so that a later
//!   leader need not reach every member again.
//! - A replica does not open, and does not receive, changes of a later version than its own.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName};
use meridian_config::site_secrets::has_encrypted;
use meridian_config::units::{CODE_PREFIX, NodeName};
use meridian_control_tls::site_tls::is_for_edges;
use meridian_control_wire::rollout::ROLLOUT_PREFIX;
use meridian_control_wire::selector::Selector;
use parking_lot::Mutex;
use serde_json::Value;

/// The newest version that this program can read.
///
/// - 2: tags with characters other than visible ASCII; registers that edges need for their TLS
/// - 3: the code of functions, which edges get; sites with encrypted secrets
/// - 4: purges of tags that are limited to one site
/// - 5: staged rollouts, which edges get
pub(crate) const VERSION: u64 = 5;

/// The version of replicas that advertise none.
pub(crate) const FIRST_VERSION: u64 = 1;

/// The newest version that the sender of a message can read.
pub(crate) const READS: HeaderName = HeaderName::from_static("meridian-reads-version");

/// The newest version of any change that the sender has.
pub(crate) const HOLDS: HeaderName = HeaderName::from_static("meridian-holds-version");

/// The version in the header `name`.
pub(crate) fn parse_header(headers: &HeaderMap, name: &HeaderName) -> u64 {
    let version = headers.get(name).and_then(|value| value.to_str().ok()?.parse().ok());
    version.unwrap_or(FIRST_VERSION)
}

/// The version required to read a purge of `selectors`.
pub(crate) fn for_purge(selectors: &[Selector], site: Option<&str>) -> u64 {
    if site.is_some() {
        return 4;
    }
    let is_basic = |selector: &Selector| match selector {
        Selector::Tag(tag) => tag.bytes().all(|byte| byte.is_ascii_graphic()),
        _ => true,
    };
    if selectors.iter().all(is_basic) { FIRST_VERSION } else { 2 }
}

/// The version required to read a change of the register `key`. With `purges = "ap"`, an older
/// replica forwards only sites to edges, and would not forward the skipped registers after its
/// upgrade.
pub(crate) fn for_register(key: &str) -> u64 {
    match key {
        _ if key.starts_with(ROLLOUT_PREFIX) => 5,
        _ if key.starts_with(CODE_PREFIX) => 3,
        _ if is_for_edges(key) => 2,
        _ => FIRST_VERSION,
    }
}

/// The version required to read `value` in the register `key`. Earlier replicas consider a site
/// with encrypted secrets invalid.
pub(crate) fn for_value(key: &str, value: Option<&Value>) -> u64 {
    let is_encrypted = key.starts_with("site/") && value.is_some_and(has_encrypted);
    for_register(key).max(if is_encrypted { 3 } else { FIRST_VERSION })
}

/// The version that each member last advertised, by node ID.
#[derive(Debug, Default)]
pub(crate) struct PeerVersions(Mutex<BTreeMap<u64, u64>>);

impl PeerVersions {
    pub(crate) fn record(&self, node: u64, version: u64) {
        self.0.lock().insert(node, version);
    }

    /// `None` before the member's first response.
    pub(crate) fn get(&self, node: u64) -> Option<u64> {
        self.0.lock().get(&node).copied()
    }
}

/// The names of the replicas that cannot read a change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0} cannot read this change, or did not answer yet: upgrade all replicas, and repeat it; \
     nothing was changed"
)]
pub struct UnsupportedVersion(String);

/// The versions that the members of a cluster can read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberVersions {
    /// Each member with the version that it has advertised since this replica started.
    members: Vec<(NodeName, Option<u64>)>,
    /// The version that all members had advertised before.
    agreed: u64,
}

impl MemberVersions {
    pub(crate) fn new(
        members: impl IntoIterator<Item = (NodeName, Option<u64>)>,
        agreed: u64,
    ) -> Self {
        Self { members: members.into_iter().collect(), agreed: agreed.max(FIRST_VERSION) }
    }

    /// A version that all members now advertise, if it is later than the stored one.
    pub(crate) fn newly_agreed(&self) -> Option<u64> {
        let version = self.members.iter().map(|(_, version)| version.unwrap_or(FIRST_VERSION));
        version.min().filter(|lowest| *lowest > self.agreed)
    }

    /// Rejects a change of the version `required` if a member cannot read it.
    pub(crate) fn check(&self, required: u64) -> Result<(), UnsupportedVersion> {
        let is_too_old = |version: Option<u64>| version.unwrap_or(self.agreed) < required;
        let outdated = self.members.iter().filter(|(_, version)| is_too_old(*version));
        let names: Vec<&str> = outdated.map(|(name, _)| name.as_str()).collect();
        if names.is_empty() { Ok(()) } else { Err(UnsupportedVersion(names.join(", "))) }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use meridian_control_wire::selector::Selector;
    use serde_json::json;

    use super::{
        FIRST_VERSION, MemberVersions, PeerVersions, READS, UnsupportedVersion, for_purge,
        for_register, for_value, parse_header,
    };

    fn readers(stated: [Option<u64>; 3], agreed: u64) -> MemberVersions {
        let names = ["a", "b", "c"].map(|name| name.parse().unwrap());
        MemberVersions::new(names.into_iter().zip(stated), agreed)
    }

    #[test]
    fn refuses_what_a_member_cannot_read() {
        let older = |names: &str| Err(UnsupportedVersion(names.to_owned()));
        let rows = [
            // (stated, agreed before), needed: the answer, and what is agreed now
            (([Some(2), Some(2), Some(2)], 0), 2, Ok(()), Some(2)),
            (([Some(2), Some(3), Some(4)], 0), 3, older("a"), Some(2)),
            (([Some(2), Some(1), Some(2)], 0), 1, Ok(()), None),
            (([Some(2), Some(1), Some(2)], 0), 2, older("b"), None),
            (([Some(2), None, None], 0), 2, older("b, c"), None), // not heard yet
            (([Some(2), None, None], 2), 2, Ok(()), None),        // but it had agreed
            (([Some(2), None, Some(1)], 2), 2, older("c"), None), // went back to an earlier program
            (([Some(3), None, Some(3)], 2), 3, older("b"), None),
        ];
        for ((stated, agreed), needed, answer, news) in rows {
            let readers = readers(stated, agreed);
            assert_eq!(
                (readers.check(needed), readers.newly_agreed()),
                (answer, news),
                "{readers:?}"
            );
        }
    }

    #[test]
    fn silence_is_the_first_version() {
        let mut fields = HeaderMap::new();
        assert_eq!(parse_header(&fields, &READS), FIRST_VERSION);
        fields.insert(READS, 7.into());
        assert_eq!(parse_header(&fields, &READS), 7);
        let all = PeerVersions::default();
        all.record(5, 2);
        assert_eq!((all.get(5), all.get(6)), (Some(2), None));
    }

    #[test]
    fn tags_beyond_visible_ascii_need_the_second_version() {
        let tag = |text: &str| Selector::Tag(text.to_owned());
        let rows = [
            (vec![tag("sale"), Selector::All], 1),
            (vec![tag("sale"), tag("new arrivals")], 2),
            (vec![tag("été")], 2),
        ];
        for (selectors, version) in rows {
            assert_eq!(for_purge(&selectors, None), version, "{selectors:?}");
            assert_eq!(for_purge(&selectors, Some("shop")), 4);
        }
    }

    #[test]
    fn sites_with_sealed_secrets_need_the_third_version() {
        let site = |line: &str| json!({"rule": [{"request_set": [line]}]});
        let rows = [
            ("site/shop", Some(site("A: b")), 1),
            ("site/shop", Some(site("A sealed:1:b")), 3),
            ("other", Some(site("A sealed:1:b")), 1),
            ("site/shop", None, 1),
            ("tls/cert/shop", Some(json!("sealed:1:b")), 2),
        ];
        for (key, value, version) in rows {
            assert_eq!(for_value(key, value.as_ref()), version, "{key} {value:?}");
        }
    }

    #[test]
    fn registers_for_the_tls_of_edges_need_the_second_version() {
        let rows =
            [("site/shop", 1), ("tls/order/shop", 1), ("tls/cert/shop", 2), ("tls/tickets", 2)];
        for (key, version) in rows {
            assert_eq!(for_register(key), version, "{key}");
        }
    }
}
