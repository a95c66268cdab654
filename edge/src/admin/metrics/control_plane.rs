//! Metrics of the control plane: reachability, staleness of the purge state, and the effect on
//! requests.

use std::fmt;

use meridian_edge_proxy::traffic::counters::LagAction;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use crate::admin::metrics::{EdgeCollector, load, write_counter, write_gauge};
use crate::admin::series_limit::{Labels, SeriesLimit};

impl EdgeCollector {
    /// The age of the purge state; infinite before the first purges are known. An edge without a
    /// control plane does not have this metric.
    fn encode_staleness(
        &self,
        limit: &mut SeriesLimit,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        if self.0.ready_after.is_none() {
            return Ok(());
        }
        let metric = encoder.encode_descriptor(
            "edge_control_staleness",
            "Every purge acknowledged longer ago than this has been applied here. A rise: the \
             control plane is unreachable, and purges do not arrive",
            Some(&Unit::Seconds),
            MetricType::Gauge,
        )?;
        let staleness = self.0.control_staleness();
        ConstGauge::new(staleness.map_or(f64::INFINITY, |staleness| staleness.as_secs_f64()))
            .encode(metric)?;
        if let Some(remaining) = self.0.lag.lease_left(self.0.clock.mono()) {
            let metric = encoder.encode_descriptor(
                "edge_control_lease",
                "Remaining time of the lease. At 0, fail_closed routes use no cached response",
                Some(&Unit::Seconds),
                MetricType::Gauge,
            )?;
            ConstGauge::new(remaining.as_secs_f64()).encode(metric)?;
        }
        let metric = encoder.encode_descriptor(
            "edge_control_lag_requests",
            "Requests for which max_control_lag was exceeded, by the effect of control_loss. A \
             rise: the control plane is unreachable",
            None,
            MetricType::Counter,
        )?;
        let sites = self.0.sites.load();
        let rows = sites.all().iter().flat_map(|site| {
            LagAction::ALL.map(|action| {
                let value =
                    site.counters.iter().map(|core| core.lag_counter(action).map_or(0, load));
                (Labels::new(&site.name).with_kind("done", action.as_str()), value.sum::<u64>())
            })
        });
        limit.encode_counters("edge_control_lag_requests", metric, rows)
    }

    pub(super) fn encode_control_plane(
        &self,
        limit: &mut SeriesLimit,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        self.encode_staleness(limit, encoder)?;
        write_gauge(
            encoder,
            "edge_control_reachable",
            "1 while a control replica answers, else 0: the edge serves with its current state",
            None,
            load(&self.0.counters.control_reachable),
        )?;
        write_gauge(
            encoder,
            "edge_control_refused",
            "1 while the control plane refuses this edge, which then gets no purges: check \
             control.token_file",
            None,
            u64::from(self.0.counters.control_rejection.lock().is_some()),
        )?;
        write_counter(
            encoder,
            "edge_registrations",
            "Registrations with the control plane. More than one: it has forgotten this edge, or \
             another edge uses its name",
            load(&self.0.counters.registrations),
        )?;
        write_counter(
            encoder,
            "edge_control_rotations",
            "Changes to another control replica, because one failed, was silent or behind, or \
             requested it. A rise: check the replicas and the network to them",
            load(&self.0.counters.rotations),
        )
    }
}
