//! A list of networks with a fast lookup, for every key that takes such a list.
//!
//! The networks are merged into sorted ranges, so a lookup is a binary search: 17 steps for 100,000
//! networks. Clones share the data, because a node clones its configuration often.

use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::network::Network;

/// A set of networks. Dereferences to the list in its configured order.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NetworkSet(Arc<Lists>);

#[derive(Default, PartialEq, Eq)]
struct Lists {
    written: Vec<Network>,
    v4: Ranges<u32>,
    v6: Ranges<u128>,
}

/// Inclusive address ranges, sorted and without overlaps.
#[derive(Default, PartialEq, Eq)]
struct Ranges<T>(Box<[(T, T)]>);

impl<T: Copy + Ord> Ranges<T> {
    fn merge(mut ranges: Vec<(T, T)>) -> Self {
        ranges.sort_unstable();
        ranges.dedup_by(|next, previous| {
            let overlaps = next.0 <= previous.1;
            if overlaps {
                previous.1 = previous.1.max(next.1);
            }
            overlaps
        });
        Self(ranges.into())
    }

    #[inline]
    fn contains(&self, address: T) -> bool {
        let index = self.0.partition_point(|range| range.1 < address);
        self.0.get(index).is_some_and(|range| range.0 <= address)
    }
}

impl NetworkSet {
    /// Whether one of the networks contains `address`.
    #[inline]
    pub fn contains(&self, address: IpAddr) -> bool {
        match address.to_canonical() {
            IpAddr::V4(address) => self.0.v4.contains(address.to_bits()),
            IpAddr::V6(address) => self.0.v6.contains(address.to_bits()),
        }
    }
}

impl From<Vec<Network>> for NetworkSet {
    fn from(networks: Vec<Network>) -> Self {
        let mut v4 = Vec::new();
        let mut v6 = Vec::new();
        for network in &networks {
            match network.bounds() {
                (IpAddr::V4(first), IpAddr::V4(last)) => v4.push((first.to_bits(), last.to_bits())),
                (IpAddr::V6(first), IpAddr::V6(last)) => v6.push((first.to_bits(), last.to_bits())),
                _ => {} // both ends of a network have the same family
            }
        }
        Self(Arc::new(Lists { written: networks, v4: Ranges::merge(v4), v6: Ranges::merge(v6) }))
    }
}

impl Deref for NetworkSet {
    type Target = [Network];

    #[inline]
    fn deref(&self) -> &[Network] {
        &self.0.written
    }
}

impl fmt::Debug for NetworkSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.written.fmt(f)
    }
}

impl<'de> Deserialize<'de> for NetworkSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<Network>::deserialize(deserializer).map(Self::from)
    }
}

impl Serialize for NetworkSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.written.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cmp::Ordering;
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::{NetworkSet, Ranges};
    use crate::network::Network;

    /// Only a few bits vary, so that networks nest, touch and repeat.
    fn any_network() -> impl Strategy<Value = Network> {
        let v4 = (any::<u32>(), 0..=32_u32).prop_map(|(bits, length)| {
            let mask = u32::MAX.checked_shl(32 - length).unwrap_or(0);
            format!("{}/{length}", Ipv4Addr::from(bits & 0xc001_0103 & mask))
        });
        let v6 = (any::<u128>(), 0..=128_u32).prop_map(|(bits, length)| {
            let mask = u128::MAX.checked_shl(128 - length).unwrap_or(0);
            format!("{}/{length}", Ipv6Addr::from(bits & (3 << 126 | 1 << 64 | 3) & mask))
        });
        prop_oneof![v4, v6].prop_map(|text| text.parse().unwrap())
    }

    /// The ends of a network and their neighbours, each also in the other family.
    fn list_probes(network: &Network) -> Vec<IpAddr> {
        let (first, last) = network.bounds();
        let mut probes = Vec::new();
        for (end, step) in [(first, -1_i8), (first, 0), (last, 0), (last, 1)] {
            match end {
                IpAddr::V4(end) => {
                    let probe = Ipv4Addr::from(end.to_bits().wrapping_add_signed(step.into()));
                    probes.push(probe.into());
                    probes.push(probe.to_ipv6_mapped().into());
                    probes.push(probe.to_ipv6_compatible().into());
                }
                IpAddr::V6(end) => {
                    let bits = end.to_bits().wrapping_add_signed(step.into());
                    probes.push(Ipv6Addr::from(bits).into());
                }
            }
        }
        probes
    }

    /// An address for which `lookup` and a scan of `networks` disagree.
    fn find_mismatch(networks: &[Network], lookup: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
        let scan = |address| networks.iter().any(|network| network.contains(address));
        networks.iter().flat_map(list_probes).find(|address| lookup(*address) != scan(*address))
    }

    proptest! {
        #[test]
        fn agrees_with_a_linear_scan(networks in vec(any_network(), 0..24)) {
            let set = NetworkSet::from(networks.clone());
            prop_assert_eq!(find_mismatch(&networks, |address| set.contains(address)), None);
            prop_assert_eq!(serde_json::json!(set), serde_json::json!(networks));
        }
    }

    #[test]
    fn the_comparison_catches_ranges_that_are_not_merged() {
        let networks = ["10.0.0.0/8", "10.1.0.0/16"].map(|text| text.parse().unwrap());
        let broken = Ranges([(0x0a00_0000, 0x0aff_ffff), (0x0a01_0000, 0x0a01_ffff)].into());
        let lookup = |address: IpAddr| match address.to_canonical() {
            IpAddr::V4(address) => broken.contains(address.to_bits()),
            IpAddr::V6(_) => false,
        };
        assert!(find_mismatch(&networks, lookup).is_some());
    }

    thread_local!(static COMPARISONS: Cell<u32> = const { Cell::new(0) });

    #[derive(Clone, Copy, PartialEq, Eq)]
    struct Counted(u32);

    impl Ord for Counted {
        fn cmp(&self, other: &Self) -> Ordering {
            COMPARISONS.set(COMPARISONS.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for Counted {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    #[test]
    fn a_lookup_in_100_000_networks_takes_at_most_20_comparisons() {
        let ranges = (0..100_000).map(|index| (Counted(index * 4), Counted(index * 4 + 1)));
        let ranges = Ranges::merge(ranges.collect());
        for (address, want) in [(0, true), (200_002, false), (399_997, true), (u32::MAX, false)] {
            COMPARISONS.set(0);
            assert_eq!(ranges.contains(Counted(address)), want, "{address}");
            assert!(COMPARISONS.get() <= 20, "{address}: {}", COMPARISONS.get());
        }
    }
}
