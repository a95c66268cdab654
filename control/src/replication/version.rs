//! Which changes each replica can read, so that replicas can be upgraded one after the other.
//!
//! A version names a set of kinds of changes. Each replica states the newest one that it reads, in
//! all messages; one that states none has the first. A leader, or an AP replica, refuses a change
//! that a member cannot read.
//!
//! To add a kind of change, or a field that alters its effect: raise [`VERSION`], and return the
//! new number for it in `Command::needs`, or in `Done::needs` and `LocalChange::needs` of AP
//! replicas. It is then refused until every member has stated that number.
//!
//! # Invariants
//! - What all members have stated once is stored with the state, so that a later leader need not
//!   hear every member again.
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

/// The newest version that this program reads.
///
/// - 2: tags with characters other than visible ASCII; registers that edges need for their TLS
/// - 3: the code of functions, which edges get; sites with sealed secrets
/// - 4: purges of tags that are limited to one site
/// - 5: staged rollouts, which edges get
pub(crate) const VERSION: u64 = 5;

/// The version of replicas that state none.
pub(crate) const FIRST: u64 = 1;

/// The newest version that the sender of a message reads.
pub(crate) const READS: HeaderName = HeaderName::from_static("meridian-reads-version");

/// The newest version of any change that the sender has.
pub(crate) const HOLDS: HeaderName = HeaderName::from_static("meridian-holds-version");

/// The version in the header `name`.
pub(crate) fn stated(fields: &HeaderMap, name: &HeaderName) -> u64 {
    let stated = fields.get(name).and_then(|value| value.to_str().ok()?.parse().ok());
    stated.unwrap_or(FIRST)
}

/// The version that reads a purge of `selectors`.
pub(crate) fn of_purge(selectors: &[Selector], site: Option<&str>) -> u64 {
    if site.is_some() {
        return 4;
    }
    let is_early = |selector: &Selector| match selector {
        Selector::Tag(tag) => tag.bytes().all(|byte| byte.is_ascii_graphic()),
        _ => true,
    };
    if selectors.iter().all(is_early) { FIRST } else { 2 }
}

/// The version that reads a change of the register `key`. With `purges = "ap"` an earlier replica does
/// not pass on what edges need besides sites, and nothing would repeat it after its upgrade.
pub(crate) fn of_register(key: &str) -> u64 {
    match key {
        _ if key.starts_with(ROLLOUT_PREFIX) => 5,
        _ if key.starts_with(CODE_PREFIX) => 3,
        _ if is_for_edges(key) => 2,
        _ => FIRST,
    }
}

/// The version that reads `value` in the register `key`. Earlier replicas take a site with sealed secrets for an
/// invalid one.
pub(crate) fn of_value(key: &str, value: Option<&Value>) -> u64 {
    let is_sealed = key.starts_with("site/") && value.is_some_and(has_encrypted);
    of_register(key).max(if is_sealed { 3 } else { FIRST })
}

/// What each member has stated last, by its number.
#[derive(Debug, Default)]
pub(crate) struct Stated(Mutex<BTreeMap<u64, u64>>);

impl Stated {
    pub(crate) fn record(&self, node: u64, version: u64) {
        self.0.lock().insert(node, version);
    }

    /// `None` before its first answer.
    pub(crate) fn of(&self, node: u64) -> Option<u64> {
        self.0.lock().get(&node).copied()
    }
}

/// These replicas cannot read a change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0} cannot read this change, or did not answer yet: upgrade all replicas, and repeat it; \
     nothing was changed"
)]
pub(crate) struct Lacking(String);

/// What the members of a cluster read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Readers {
    /// With what each has stated since this replica started.
    members: Vec<(NodeName, Option<u64>)>,
    /// What all had stated before.
    agreed: u64,
}

impl Readers {
    pub(crate) fn new(
        members: impl IntoIterator<Item = (NodeName, Option<u64>)>,
        agreed: u64,
    ) -> Self {
        Self { members: members.into_iter().collect(), agreed: agreed.max(FIRST) }
    }

    /// A version that all members have stated now, if it is later than the one stored.
    pub(crate) fn news(&self) -> Option<u64> {
        let stated = self.members.iter().map(|(_, stated)| stated.unwrap_or(FIRST));
        stated.min().filter(|lowest| *lowest > self.agreed)
    }

    /// Refuses a change of the version `needed` if a member cannot read it.
    pub(crate) fn check(&self, needed: u64) -> Result<(), Lacking> {
        let lacks = |stated: Option<u64>| stated.unwrap_or(self.agreed) < needed;
        let lacking = self.members.iter().filter(|(_, stated)| lacks(*stated));
        let names: Vec<&str> = lacking.map(|(name, _)| name.as_str()).collect();
        if names.is_empty() { Ok(()) } else { Err(Lacking(names.join(", "))) }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use meridian_control_wire::selector::Selector;
    use serde_json::json;

    use super::{FIRST, Lacking, READS, Readers, Stated, of_purge, of_register, of_value, stated};

    fn readers(stated: [Option<u64>; 3], agreed: u64) -> Readers {
        let names = ["a", "b", "c"].map(|name| name.parse().unwrap());
        Readers::new(names.into_iter().zip(stated), agreed)
    }

    #[test]
    fn refuses_what_a_member_cannot_read() {
        let older = |names: &str| Err(Lacking(names.to_owned()));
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
            assert_eq!((readers.check(needed), readers.news()), (answer, news), "{readers:?}");
        }
    }

    #[test]
    fn silence_is_the_first_version() {
        let mut fields = HeaderMap::new();
        assert_eq!(stated(&fields, &READS), FIRST);
        fields.insert(READS, 7.into());
        assert_eq!(stated(&fields, &READS), 7);
        let all = Stated::default();
        all.record(5, 2);
        assert_eq!((all.of(5), all.of(6)), (Some(2), None));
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
            assert_eq!(of_purge(&selectors, None), version, "{selectors:?}");
            assert_eq!(of_purge(&selectors, Some("shop")), 4);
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
            assert_eq!(of_value(key, value.as_ref()), version, "{key} {value:?}");
        }
    }

    #[test]
    fn registers_for_the_tls_of_edges_need_the_second_version() {
        let rows =
            [("site/shop", 1), ("tls/order/shop", 1), ("tls/cert/shop", 2), ("tls/tickets", 2)];
        for (key, version) in rows {
            assert_eq!(of_register(key), version, "{key}");
        }
    }
}
