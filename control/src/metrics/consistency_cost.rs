//! Metrics for the cost of consistency.

use meridian_control_replication::metrics::LATENCY_BUCKETS;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::metrics::pacelc::{CostKey, Sample};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CostLabel {
    operation: &'static str,
    level: &'static str,
    engine: &'static str,
    condition: &'static str,
}

/// Cost metrics, labelled by operation, level, engine and condition. All label values come from
/// fixed sets.
#[derive(Debug)]
pub(crate) struct CostMetrics {
    latency: Family<CostLabel, Histogram, fn() -> Histogram>,
    staleness: Family<CostLabel, Histogram, fn() -> Histogram>,
    failures: Family<CostLabel, Counter>,
}

impl Default for CostMetrics {
    fn default() -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(LATENCY_BUCKETS);
        Self {
            latency: Family::new_with_constructor(histogram),
            staleness: Family::new_with_constructor(histogram),
            failures: Family::default(),
        }
    }
}

impl CostMetrics {
    /// Registers all metrics in `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Latency of requests by consistency level. A rise at a single level: the \
                    replicas or disks that it waits for are slow";
        registry.register("consistency_seconds", help, self.latency.clone());
        let help = "Upper bound on the staleness of responses. A rise: replicas exchange changes \
            less often";
        registry.register("consistency_staleness_seconds", help, self.staleness.clone());
        let help = "Requests that failed because too few replicas were reachable. A rise: a \
            partition, or no leader";
        registry.register("consistency_failures", help, self.failures.clone());
    }

    /// Records a response.
    pub(crate) fn observe(&self, key: &CostKey, sample: Sample) {
        let label = CostLabel {
            operation: key.operation,
            level: key.level,
            engine: key.engine,
            condition: key.condition.as_str(),
        };
        self.latency.get_or_create(&label).observe(sample.latency.as_secs_f64());
        if let Some(staleness) = sample.staleness {
            self.staleness.get_or_create(&label).observe(staleness.as_secs_f64());
        }
        let failures = self.failures.get_or_create(&label);
        if sample.failed {
            failures.inc();
        }
    }
}
