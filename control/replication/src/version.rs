//! Which changes each replica can read, so that replicas can be upgraded one after the other.
//!
//! A version names a set of kinds of changes. Each replica advertises the newest version that it
//! can read, in all messages. A leader, or an AP replica, rejects a change that a member cannot read.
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
use meridian_config::units::NodeName;
use parking_lot::Mutex;

/// The newest version that this program can read.
pub(crate) const VERSION: u64 = 6;

/// The version of 0.7.0, which every member can read. It includes all earlier ones.
pub(crate) const BASE_VERSION: u64 = 5;

/// The version that a purge needs.
pub(crate) const fn find_purge_version(except_immutable: bool) -> u64 {
    if except_immutable { 6 } else { BASE_VERSION }
}

/// The newest version that the sender of a message can read.
pub(crate) const READS: HeaderName = HeaderName::from_static("meridian-reads-version");

/// The newest version of any change that the sender has.
pub(crate) const HOLDS: HeaderName = HeaderName::from_static("meridian-holds-version");

/// The version in the header `name`.
pub(crate) fn parse_header(headers: &HeaderMap, name: &HeaderName) -> u64 {
    let version = headers.get(name).and_then(|value| value.to_str().ok()?.parse().ok());
    version.unwrap_or(BASE_VERSION)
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
        Self { members: members.into_iter().collect(), agreed: agreed.max(BASE_VERSION) }
    }

    /// A version that all members now advertise, if it is later than the stored one.
    pub(crate) fn newly_agreed(&self) -> Option<u64> {
        let version = self.members.iter().map(|(_, version)| version.unwrap_or(BASE_VERSION));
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
    use super::{MemberVersions, UnsupportedVersion};

    fn readers(stated: [Option<u64>; 3], agreed: u64) -> MemberVersions {
        let names = ["a", "b", "c"].map(|name| name.parse().unwrap());
        MemberVersions::new(names.into_iter().zip(stated), agreed)
    }

    #[test]
    fn refuses_what_a_member_cannot_read() {
        let older = |names: &str| Err(UnsupportedVersion(names.to_owned()));
        let rows = [
            // (stated, agreed before), needed: the answer, and what is agreed now
            (([Some(6), Some(6), Some(6)], 0), 6, Ok(()), Some(6)),
            (([Some(6), Some(7), Some(8)], 0), 7, older("a"), Some(6)),
            (([Some(6), Some(5), Some(6)], 0), 5, Ok(()), None),
            (([Some(6), Some(5), Some(6)], 0), 6, older("b"), None),
            (([Some(6), None, None], 0), 6, older("b, c"), None), // not heard yet
            (([Some(6), None, None], 6), 6, Ok(()), None),        // but it had agreed
            (([Some(6), None, Some(5)], 6), 6, older("c"), None), // went back to an earlier program
            (([Some(7), None, Some(7)], 6), 7, older("b"), None),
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
}
