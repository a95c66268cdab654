//! TTLs of numbered objects: several TTLs, each for a share of the objects.
//!
//! # Invariants
//! - An object's TTL depends only on its number and the shares. It is independent of its size.

use std::str::FromStr;

use meridian_config::units::HumanDuration;

use crate::hash::hash;

/// Shares of the objects by TTL, written `30s=1,1h=4` (any scale), or `5m` for all.
#[derive(Debug, Clone, PartialEq)]
pub struct TtlDistribution(Vec<(u64, f64)>);

impl TtlDistribution {
    /// The TTL of object `number`, in seconds.
    pub fn ttl_for(&self, number: u64) -> u64 {
        let total: f64 = self.0.iter().map(|(_, share)| share).sum();
        let drawn = hash(&("lifetime", number)) as f64 / u64::MAX as f64 * total;
        let mut cumulative = 0.0;
        let chosen = self.0.iter().find(|(_, share)| {
            cumulative += share;
            drawn < cumulative
        });
        chosen.or(self.0.last()).map_or(0, |(seconds, _)| *seconds)
    }
}

impl FromStr for TtlDistribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut ttls = Vec::new();
        for part in text.split(',') {
            let (time, share) = part.split_once('=').unwrap_or((part, "1"));
            let time: HumanDuration = time.parse().map_err(|rule| format!("{time:?} {rule}"))?;
            if time.get().subsec_nanos() != 0 {
                return Err(format!("{part:?}: a TTL must be a number of seconds"));
            }
            let share = share.parse::<f64>().ok().filter(|share| share.is_finite() && *share > 0.0);
            let share =
                share.ok_or_else(|| format!("{part:?}: a share must be a number above 0"))?;
            ttls.push((time.get().as_secs(), share));
        }
        Ok(Self(ttls))
    }
}

#[cfg(test)]
mod tests {
    use super::TtlDistribution;

    #[test]
    fn lifetimes_follow_their_shares() {
        let lifetimes: TtlDistribution = "30s=1,1h=3".parse().unwrap();
        let short = (1..=10_000).filter(|number| match lifetimes.ttl_for(*number) {
            30 => true,
            3_600 => false,
            other => panic!("{other} s"),
        });
        let short = short.count();
        assert!((2_300..2_700).contains(&short), "{short} of 10,000 and not a quarter");
        assert_eq!("5m".parse::<TtlDistribution>().unwrap().ttl_for(7), 300);
    }

    #[test]
    fn rejects_invalid_shares() {
        for text in ["", "30", "30s=0", "30s=x", "1500ms", "30s=1,", "30s=inf"] {
            assert!(text.parse::<TtlDistribution>().is_err(), "{text:?}");
        }
    }
}
