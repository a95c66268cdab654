//! Bounds the values of one label, such as `site` (`metrics.max_label_values`).
//!
//! The first owners (sites or origins) get series of their own. The others share the value `_other`,
//! which is not a valid name.
//!
//! # Invariants
//! - An owner keeps its series for as long as it exists.
//! - No counter decreases: `_other` adds up increases, so it keeps what a removed owner has counted.
//! - Nothing is counted twice: an owner that gets a free slot starts at zero, because `_other` has
//!   its earlier counts.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::hash::BuildHasher;
use std::mem;

use foldhash::quality::RandomState;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// The label value of everything beyond the limit.
pub(super) const OTHER: &str = "_other";

/// The labels of a series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Labels<'a> {
    owner: &'a str,
    /// A label whose values depend on the owner, such as the name of a rate limit.
    part: Option<(&'static str, &'a str)>,
    /// A label with a fixed set of values.
    kind: Option<(&'static str, &'static str)>,
}

impl<'a> Labels<'a> {
    pub(super) const fn new(owner: &'a str) -> Self {
        Self { owner, part: None, kind: None }
    }

    pub(super) const fn with_part(self, label: &'static str, value: &'a str) -> Self {
        Self { part: Some((label, value)), ..self }
    }

    pub(super) const fn with_kind(self, label: &'static str, value: &'static str) -> Self {
        Self { kind: Some((label, value)), ..self }
    }

    pub(super) fn has_kind(self, value: &str) -> bool {
        self.kind.is_some_and(|(_, kind)| kind == value)
    }

    fn to_other(self) -> Labels<'static> {
        Labels { owner: OTHER, part: self.part.map(|(label, _)| (label, OTHER)), kind: self.kind }
    }
}

/// The labels of a series as they are exported.
type LabelPairs<'a> = Vec<(&'static str, &'a str)>;

#[derive(Debug)]
pub(super) struct SeriesLimit {
    label: &'static str,
    max: usize,
    admitted: HashSet<String, RandomState>,
    /// The state of the `_other` series, by metric name.
    overflows: HashMap<&'static str, Overflow>,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Overflow {
    totals: BTreeMap<Labels<'static>, Vec<f64>>,
    /// How much of each value is in `totals`, by a hash of its labels and position. Omits zeros.
    counted: HashMap<u64, f64, RandomState>,
}

impl SeriesLimit {
    /// At most `max` owners get their own value of `label`.
    pub(super) fn new(label: &'static str, max: usize) -> Self {
        let admitted = HashSet::default();
        let hasher = RandomState::default();
        Self { label, max, admitted, overflows: HashMap::new(), hasher }
    }

    /// Frees the slots of removed owners, and fills them in the order of `owners`.
    pub(super) fn update_owners<'a>(&mut self, owners: impl Iterator<Item = &'a str> + Clone) {
        let mut previous = mem::take(&mut self.admitted);
        self.admitted.extend(owners.clone().filter_map(|owner| previous.take(owner)));
        for owner in owners {
            self.admit(owner);
        }
    }

    /// Whether `owner` has its own series. Assigns a free slot if there is one, since the owner may
    /// have been added during this scrape.
    fn admit(&mut self, owner: &str) -> bool {
        self.admitted.contains(owner)
            || self.admitted.len() < self.max && self.admitted.insert(owner.to_owned())
    }

    fn list_pairs<'a>(&self, labels: Labels<'a>) -> LabelPairs<'a> {
        [Some((self.label, labels.owner)), labels.part, labels.kind].into_iter().flatten().collect()
    }

    /// The series to export for the metric `name`. Each row has `N` values that only grow.
    pub(super) fn fold_counters<'a, const N: usize>(
        &mut self,
        name: &'static str,
        rows: impl Iterator<Item = (Labels<'a>, [f64; N])>,
    ) -> Vec<(LabelPairs<'a>, [f64; N])> {
        let Overflow { mut totals, counted: previous } =
            self.overflows.remove(name).unwrap_or_default();
        let mut series = Vec::new();
        let mut counted = HashMap::default();
        for (labels, mut values) in rows {
            let is_admitted = self.admit(labels.owner);
            for (index, value) in values.iter_mut().enumerate().filter(|(_, value)| **value > 0.0) {
                let id = self.hasher.hash_one((labels, index));
                // A counter that has decreased belongs to a new owner with the same name.
                let counted_before =
                    previous.get(&id).copied().filter(|counted_before| *counted_before <= *value);
                let counted_now = if is_admitted { counted_before } else { Some(*value) };
                counted.extend(counted_now.map(|counted_now| (id, counted_now)));
                *value -= counted_before.unwrap_or(0.0);
            }
            if is_admitted {
                series.push((self.list_pairs(labels), values));
            } else {
                let total = totals.entry(labels.to_other()).or_insert_with(|| vec![0.0; N]);
                total.iter_mut().zip(values).for_each(|(total, increase)| *total += increase);
            }
        }
        series.extend(totals.iter().filter_map(|(labels, values)| {
            Some((self.list_pairs(*labels), <[f64; N]>::try_from(values.as_slice()).ok()?))
        }));
        self.overflows.insert(name, Overflow { totals, counted });
        series
    }

    /// Writes the counter `name`.
    pub(super) fn encode_counters<'a>(
        &mut self,
        name: &'static str,
        mut metric: MetricEncoder<'_>,
        rows: impl Iterator<Item = (Labels<'a>, u64)>,
    ) -> fmt::Result {
        let rows = rows.map(|(labels, value)| (labels, [value as f64]));
        for (labels, [value]) in self.fold_counters(name, rows) {
            ConstCounter::new(to_count(value)).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Writes a gauge. `merge` combines the values of two owners beyond the limit.
    pub(super) fn encode_gauges<'a, T: Copy>(
        &mut self,
        mut metric: MetricEncoder<'_>,
        rows: impl Iterator<Item = (Labels<'a>, T)>,
        merge: fn(Labels<'_>, T, T) -> T,
    ) -> fmt::Result
    where
        ConstGauge<T>: EncodeMetric,
    {
        let mut admitted = Vec::new();
        let mut others = BTreeMap::<Labels<'a>, T>::new();
        for (labels, value) in rows {
            if self.admit(labels.owner) {
                admitted.push((labels, value));
            } else {
                let merged = others.entry(labels.to_other());
                merged
                    .and_modify(|current| *current = merge(labels, *current, value))
                    .or_insert(value);
            }
        }
        for (labels, value) in admitted.into_iter().chain(others) {
            ConstGauge::new(value).encode(metric.encode_family(&self.list_pairs(labels))?)?;
        }
        Ok(())
    }
}

/// Converts a count back to an integer. Exact up to 2^53, as in Prometheus.
#[expect(clippy::cast_possible_truncation, reason = "counts have no fraction")]
pub(super) fn to_count(value: f64) -> u64 {
    value as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::{Labels, OTHER, SeriesLimit, to_count};

    type Counts = BTreeMap<&'static str, u64>;

    const SITES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    const MAX: usize = 2;

    fn scrape(limit: &mut SeriesLimit, sites: &Counts) -> Counts {
        limit.update_owners(sites.keys().copied());
        let rows = sites.iter().map(|(site, count)| (Labels::new(site), [*count as f64]));
        let series = limit.fold_counters("requests", rows).into_iter();
        series.map(|(labels, [value])| (labels[0].1, to_count(value))).collect()
    }

    /// Applies `steps`, each a site and its new requests (0 removes it), and scrapes after each.
    fn check_steps(
        steps: &[(usize, u64)],
        mut scrape: impl FnMut(&Counts) -> Counts,
    ) -> Result<(), &'static str> {
        let (mut sites, mut last, mut total) = (Counts::new(), Counts::new(), 0);
        for &(site, requests) in steps {
            if requests == 0 {
                sites.remove(SITES[site]);
                total -= last.remove(SITES[site]).unwrap_or(0); // its own series ends
            } else {
                *sites.entry(SITES[site]).or_default() += requests;
                total += requests;
            }
            let now = scrape(&sites);
            if now.keys().filter(|site| **site != OTHER).count() != sites.len().min(MAX) {
                return Err("wrong number of series");
            } else if last.iter().any(|(site, count)| now.get(site) < Some(count)) {
                return Err("a counter went back, or lost its series");
            } else if now.values().sum::<u64>() != total {
                return Err("wrong total");
            }
            last = now;
        }
        Ok(())
    }

    proptest! {
        #[test]
        fn counters_only_grow_and_add_up(steps in vec((0..SITES.len(), 0..4_u64), 0..60)) {
            let mut limit = SeriesLimit::new("site", MAX);
            prop_assert_eq!(check_steps(&steps, |sites| scrape(&mut limit, sites)), Ok(()));
        }
    }

    #[test]
    fn the_check_catches_a_limit_without_memory() {
        let forgetful = |sites: &Counts| scrape(&mut SeriesLimit::new("site", MAX), sites);
        assert!(check_steps(&[(1, 1), (2, 1), (0, 1)], forgetful).is_err(), "a displaces c");
        assert!(check_steps(&[(0, 1), (1, 1), (2, 1), (3, 1), (3, 0)], forgetful).is_err());
    }
}
