//! Divides `memory.limit`. Connections, functions and the like take what they need. The cache and arriving bodies
//! get the rest.
//!
//! The total is measured rather than added up, so that nothing escapes it.

use meridian_control_wire::edge_status::MemoryPressure;

/// The configured limits.
#[derive(Debug, Clone, Copy)]
pub struct ConfiguredLimits {
    /// `memory.limit`, or its default.
    pub limit: u64,
    /// `cache.capacity`.
    pub capacity: u64,
    /// `cache.in_flight`.
    pub in_flight: u64,
}

/// Memory in use.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryUsage {
    /// The measured total, which includes the other fields.
    pub total: u64,
    /// Cache size without pinned responses, which cannot be evicted.
    pub cache: u64,
    pub arriving: u64,
    pub evicted: u64,
}

/// The limits that apply until the next measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectiveLimits {
    pub capacity: u64,
    pub in_flight: u64,
    /// Bytes guaranteed to small bodies, and separately to medium ones.
    pub share: u64,
    pub compression: u64,
    pub pressure: MemoryPressure,
}

#[derive(Debug, Default)]
pub struct MemoryBudget {
    /// The recent peak of body memory. The allocator returns freed memory late; attributing it to
    /// other uses would shrink the cache again and again.
    recent_bodies: u64,
}

impl MemoryBudget {
    /// Derives the limits from the latest measurement. Call it about ten times a second.
    pub fn compute_limits(
        &mut self,
        configured: ConfiguredLimits,
        usage: MemoryUsage,
    ) -> EffectiveLimits {
        let ConfiguredLimits { limit, capacity, in_flight } = configured;
        let bodies = usage.cache + usage.arriving + usage.evicted;
        let freed = self.recent_bodies.saturating_sub(bodies);
        self.recent_bodies = bodies + freed - freed.div_ceil(16);
        // The last eighth is for the kernel, and for growth between two measurements.
        let target = limit - limit / 8;
        let others = usage.total.saturating_sub(self.recent_bodies);
        let available = target.saturating_sub(others + usage.evicted);
        // An arriving body exists twice while it is copied to the cache.
        let arriving = in_flight.min(available / 4);
        let min_capacity = capacity.min(limit / 16);
        let cache = capacity.min(available - 2 * arriving).max(min_capacity);
        let pressure = if usage.total > limit - limit / 16 && cache == min_capacity {
            MemoryPressure::Critical
        } else if cache < capacity {
            MemoryPressure::High
        } else {
            MemoryPressure::Normal
        };
        let share = in_flight.min(limit / 8) / 8;
        let compression = (available / 4).max(limit / 32);
        EffectiveLimits { capacity: cache, in_flight: arriving, share, compression, pressure }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;

    const fn wanted(limit: u64) -> ConfiguredLimits {
        ConfiguredLimits { limit: limit * MIB, capacity: 256 * MIB, in_flight: 128 * MIB }
    }

    const fn usage(others: u64, cache: u64, evicted: u64) -> MemoryUsage {
        let total = (others + cache + evicted) * MIB;
        MemoryUsage { total, cache: cache * MIB, arriving: 0, evicted: evicted * MIB }
    }

    #[test]
    fn the_cache_gets_what_others_leave() {
        use MemoryPressure::{Critical, High, Normal};
        for (limit, usage, capacity, in_flight, pressure) in [
            (768, usage(40, 256, 0), 256, 128, Normal),
            (512, usage(48, 0, 0), 200, 100, High),
            (512, usage(248, 200, 0), 100, 50, High),
            (512, usage(48, 100, 200), 100, 50, High),
            (512, usage(440, 32, 0), 32, 2, High),
            (512, usage(460, 32, 0), 32, 0, Critical),
            (65_536, usage(40, 256, 200), 256, 128, Normal),
        ] {
            let limits = MemoryBudget::default().compute_limits(wanted(limit), usage);
            let got = (limits.capacity / MIB, limits.in_flight / MIB, limits.pressure);
            assert_eq!(got, (capacity, in_flight, pressure), "{limit}: {usage:?}");
        }
    }

    /// The capacity after half a second in which the allocator returns nothing of what the cache frees.
    fn shrink_with_late_release(forgets_peak: bool) -> u64 {
        let (mut budget, mut usage) = (MemoryBudget::default(), usage(248, 200, 0));
        for _ in 0..5 {
            if forgets_peak {
                budget = MemoryBudget::default();
            }
            usage.cache = usage.cache.min(budget.compute_limits(wanted(512), usage).capacity);
        }
        usage.cache / MIB
    }

    #[test]
    fn freed_memory_does_not_shrink_the_cache_again() {
        assert!(shrink_with_late_release(false) > 85);
        assert_eq!(shrink_with_late_release(true), 32, "the broken variant empties it");
    }

    proptest! {
        #[test]
        fn the_limits_fit_unless_the_cache_is_at_its_min(
            limit in 64..4_096_u64, others in 0..4_096_u64, cache in 0..256_u64, evicted in 0..400_u64,
        ) {
            let limits = MemoryBudget::default().compute_limits(wanted(limit), usage(others, cache, evicted));
            let peak = (others + evicted) * MIB + limits.capacity + 2 * limits.in_flight;
            prop_assert!(peak < limit * MIB || limits.capacity == limit * MIB / 16);
            prop_assert!(limits.capacity <= 256 * MIB && limits.in_flight <= 128 * MIB);
        }
    }
}
