//! The order in which a site's origins are tried.
//!
//! Healthy origins come before unhealthy ones, and a site's own before its backups. Among equals,
//! the configured order applies, or the better of two random ones: that is almost as good as the
//! best of all, but does not send all requests to the same origin (power of two choices). Origins with
//! different weights are chosen by weight alone.
//!
//! # Invariants
//! - The order contains each origin exactly once, even unhealthy ones.
//! - If fewer are healthy than the panic threshold, all count as healthy: probably the health
//!   checks are wrong, and the remaining origins would be overloaded.

use std::time::Duration;

/// The state of an origin that load balancing depends on.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Candidate {
    pub is_up: bool,
    pub is_backup: bool,
    /// The origin's relative share of requests.
    pub weight: u16,
    /// Requests in flight and waiting.
    pub load: u32,
    /// The origin's typical latency, if known.
    pub latency: Option<Duration>,
}

/// The load balancing settings of a site.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BalancingPolicy {
    /// Whether requests are spread over the origins; otherwise their order is a preference.
    pub spreads: bool,
    pub panic_threshold: f64,
}

/// The indices of the origins in order. The random numbers are in `0.0..1.0`.
pub fn rank_origins(
    candidates: &[Candidate],
    policy: BalancingPolicy,
    randoms: [f64; 2],
) -> Vec<usize> {
    let mut order: Vec<usize> = (0..candidates.len()).collect();
    if candidates.len() < 2 {
        return order;
    }
    let healthy = candidates.iter().filter(|origin| origin.is_up).count();
    let panics = (healthy as f64) < policy.panic_threshold * candidates.len() as f64;
    let class = |index: &usize| {
        candidates
            .get(*index)
            .map_or((true, true), |origin| (!panics && !origin.is_up, origin.is_backup))
    };
    order.sort_by_key(class); // stable: keeps the configured order within a class
    if policy.spreads {
        let best = order.first().map(class);
        let ties = order.iter().take_while(|index| Some(class(index)) == best).count();
        let weights = order
            .iter()
            .take(ties)
            .filter_map(|index| candidates.get(*index))
            .map(|origin| origin.weight);
        let chosen = pick_by_weight(weights, randoms[0]);
        if let Some(chosen) = chosen.or_else(|| better_of_two(&order, ties, candidates, randoms)) {
            let chosen = order.remove(chosen);
            order.insert(0, chosen);
        }
    }
    order
}

/// Picks a position with a probability proportional to its weight. `None`: all `weights` are equal.
fn pick_by_weight(weights: impl Iterator<Item = u16> + Clone, random: f64) -> Option<usize> {
    if weights.clone().min() == weights.clone().max() {
        return None;
    }
    let point = pick_index(weights.clone().map(usize::from).sum(), random)?;
    let mut sum = 0;
    weights.map(usize::from).position(|weight| {
        sum += weight;
        point < sum
    })
}

/// Power of two choices among the first `ties` entries of `order`. Returns a position in `order`.
fn better_of_two(
    order: &[usize],
    ties: usize,
    candidates: &[Candidate],
    randoms: [f64; 2],
) -> Option<usize> {
    let [first, second] = randoms;
    let picked = pick_index(ties, first)?;
    // Pick a second position that differs from the first.
    let other = match pick_index(ties.saturating_sub(1), second) {
        Some(other) if other >= picked => other + 1,
        Some(other) => other,
        None => return Some(picked),
    };
    let a = candidates.get(*order.get(picked)?)?;
    let b = candidates.get(*order.get(other)?)?;
    Some(if expected_wait(a, b) <= expected_wait(b, a) { picked } else { other })
}

/// Maps `random` to an index below `n`.
fn pick_index(n: usize, random: f64) -> Option<usize> {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a share of a small number"
    )]
    let index = (random.clamp(0.0, 1.0) * n as f64) as usize;
    (n > 0).then(|| index.min(n - 1))
}

/// The expected waiting time at `origin`. If the other's latency is unknown, only the load counts.
fn expected_wait(origin: &Candidate, other: &Candidate) -> f64 {
    let latency = match (origin.latency, other.latency) {
        (Some(latency), Some(_)) => latency.as_secs_f64(),
        (Some(_) | None, None) | (None, Some(_)) => 1.0,
    };
    f64::from(origin.load.saturating_add(1)) * latency
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ORDERED: BalancingPolicy = BalancingPolicy { spreads: false, panic_threshold: 0.5 };
    const SPREAD: BalancingPolicy = BalancingPolicy { spreads: true, panic_threshold: 0.5 };

    fn candidate(text: &str) -> Candidate {
        let number = |name| {
            let part = text.split(' ').find_map(|part: &str| part.strip_prefix(name));
            part.map(|number| number.parse().unwrap())
        };
        Candidate {
            weight: number("weight=").map_or(1, |weight| u16::try_from(weight).unwrap()),
            is_up: !text.contains("down"),
            is_backup: text.contains("backup"),
            load: number("load=").unwrap_or(0),
            latency: number("ms=").map(|millis| Duration::from_millis(u64::from(millis))),
        }
    }

    #[test]
    fn orders_origins() {
        type Texts = &'static [&'static str];
        let rows: [(Texts, BalancingPolicy, [f64; 2], &[usize]); 14] = [
            (&[], ORDERED, [0.0, 0.0], &[]),
            (&["down"], SPREAD, [0.9, 0.9], &[0]),
            (&["", "", ""], ORDERED, [0.9, 0.9], &[0, 1, 2]),
            (&["down", "", ""], ORDERED, [0.0, 0.0], &[1, 2, 0]),
            (&["down", "down", ""], ORDERED, [0.0, 0.0], &[0, 1, 2]), // panic: only a third is healthy
            (&["down", "", "backup"], ORDERED, [0.0, 0.0], &[1, 2, 0]),
            (&["backup", ""], ORDERED, [0.0, 0.0], &[1, 0]),
            (&["down", "backup"], ORDERED, [0.0, 0.0], &[1, 0]),
            (&["down", "down backup"], ORDERED, [0.0, 0.0], &[0, 1]),
            (&["load=5", "load=4", "load=0"], SPREAD, [0.0, 0.0], &[1, 0, 2]), // the two random ones
            (&["load=5", "load=4", "load=0"], SPREAD, [0.9, 0.0], &[2, 0, 1]),
            (&["load=1 ms=10", "load=0 ms=100"], SPREAD, [0.0, 0.0], &[0, 1]),
            (&["load=1 ms=10", "load=0"], SPREAD, [0.0, 0.0], &[1, 0]),
            (&["load=9", "load=9", "backup"], SPREAD, [0.5, 0.9], &[1, 0, 2]),
        ];
        for (texts, rule, chances, want) in rows {
            let candidates: Vec<_> = texts.iter().map(|text| candidate(text)).collect();
            assert_eq!(
                rank_origins(&candidates, rule, chances),
                want,
                "{texts:?} {rule:?} {chances:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn contains_each_origin_once(
            candidates in proptest::collection::vec((any::<bool>(), any::<bool>(), 0_u32..9, 1_u16..3), 0..9),
            spreads: bool,
            panic_threshold in 0.0_f64..1.0,
            chances in [0.0_f64..1.0, 0.0_f64..1.0],
        ) {
            let candidates: Vec<_> = candidates
                .into_iter()
                .map(|(is_up, is_backup, load, weight)| Candidate { is_up, is_backup, load, weight, latency: None })
                .collect();
            let rule = BalancingPolicy { spreads, panic_threshold };
            let mut order = rank_origins(&candidates, rule, chances);
            order.sort_unstable();
            prop_assert_eq!(order, (0..candidates.len()).collect::<Vec<_>>());
        }
    }
}
