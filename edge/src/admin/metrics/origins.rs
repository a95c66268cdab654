//! Metrics of origins and shields. Those beyond `metrics.max_label_values` share a series, which
//! reports their worst state.

use std::fmt;

use meridian_edge_base::error::FetchError;
use meridian_edge_upstream::resilience::breaker::{BreakerPhase, TransitionReason};
use meridian_edge_upstream::resilience::guard::UpstreamGuard;
use meridian_edge_upstream::server::Upstream;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use crate::admin::metrics::{EdgeCollector, load};
use crate::admin::series_limit::{Labels, SeriesLimit};

impl EdgeCollector {
    pub(super) fn encode_origins(
        &self,
        limit: &mut SeriesLimit,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let upstreams = self.0.list_upstreams();
        // Shields get their own series first: they are few, and serve all sites.
        let shields = upstreams.iter().filter(|upstream| upstream.is_shield);
        limit.update_owners(shields.chain(&upstreams).map(|upstream| upstream.name.as_str()));
        self.encode_upstreams(limit, encoder)?;
        self.encode_resilience(limit, encoder)?;
        self.encode_breakers(limit, encoder)
    }

    fn encode_upstreams(
        &self,
        limit: &mut SeriesLimit,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        type Read = fn(&Upstream) -> u64;
        let upstreams = self.0.list_upstreams();
        let all = || upstreams.iter();
        let counters: [(&str, &str, Read); 3] = [
            (
                "edge_upstream_requests",
                "Attempts at an origin, including connects, retries and replays",
                |upstream| load(&upstream.counters.requests),
            ),
            ("edge_upstream_body_bytes", "Body bytes received from an origin", |upstream| {
                load(&upstream.counters.body_bytes)
            }),
            (
                "edge_upstream_connections_opened",
                "Connections opened to an origin. Near the count of requests: it closes them after each request",
                |upstream| load(&upstream.counters.connections),
            ),
        ];
        for (name, help, read) in counters {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            self.encode_counter(name, limit, metric, read)?;
        }
        let gauges: [(&str, &str, Read); 3] = [
            (
                "edge_upstream_in_flight",
                "Requests in flight to an origin. At its max_requests, further ones wait",
                |upstream| u64::from(upstream.bulkhead.in_flight()),
            ),
            (
                "edge_upstream_queue",
                "Requests that wait for an origin. At its max_queue, further ones are shed with 503",
                |upstream| u64::from(upstream.count_waiting()),
            ),
            ("edge_upstream_idle_connections", "Idle connections to an origin", |upstream| {
                upstream.idle_count() as u64
            }),
        ];
        for (name, help, read) in gauges {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            limit.encode_gauges(
                metric,
                all().map(|upstream| (upstream_labels(upstream), read(upstream))),
                |_, a, b| a + b,
            )?;
        }
        let metric = encoder.encode_descriptor(
            "edge_fetch_errors",
            "Requests without a usable response by origin and reason (RFC 9209 §2.3). Check the \
             origin, then the network to it",
            None,
            MetricType::Counter,
        )?;
        let rows = all().flat_map(|upstream| {
            let errors = FetchError::TOKENS.iter().zip(&upstream.counters.errors);
            errors.map(|(token, count)| {
                (upstream_labels(upstream).with_kind("error", token), load(count))
            })
        });
        limit.encode_counters("edge_fetch_errors", metric, rows)
    }

    /// Metrics of retries, health checks, deadlines and breakers.
    fn encode_resilience(
        &self,
        limit: &mut SeriesLimit,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        type Read = fn(&UpstreamGuard) -> u64;
        let counters: [(&str, &str, Read); 6] = [
            (
                "edge_upstream_asked",
                "Requests to an origin, without retries and replays. The ratio of attempts to \
                 these is the amplification",
                |guard| load(&guard.counters.requests),
            ),
            (
                "edge_upstream_retries",
                "Retried requests. A rise: the origin fails now and then",
                |guard| load(&guard.counters.retried),
            ),
            (
                "edge_upstream_retries_denied",
                "Retries that the budget refused. A rise: the origin fails all the time",
                |guard| load(&guard.counters.retries_denied),
            ),
            (
                "edge_upstream_replays",
                "Requests sent again because a reused connection had closed. A rise: the origin \
                 closes idle connections before idle_timeout, without announcing it",
                |guard| load(&guard.counters.replayed),
            ),
            (
                "edge_breaker_refusals",
                "Requests that an open breaker rejected. Clients got a stale response or a 503. \
                 Check the origin",
                |guard| load(&guard.counters.rejected),
            ),
            (
                "edge_upstream_failed_checks",
                "Failed health checks. Look at the origin and at health.path",
                |guard| load(&guard.counters.checks_failed),
            ),
        ];
        for (name, help, read) in counters {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            self.encode_counter(name, limit, metric, |upstream| read(&upstream.guard))?;
        }
        let now = self.0.clock.mono();
        let upstreams = self.0.list_upstreams();
        let all = || upstreams.iter();
        let metric = encoder.encode_descriptor(
            "edge_upstream_up",
            "1 while an origin is healthy, else 0: it is used last",
            None,
            MetricType::Gauge,
        )?;
        let rows =
            all().map(|upstream| (upstream_labels(upstream), u64::from(upstream.guard.is_up(now))));
        limit.encode_gauges(metric, rows, |_, a, b| a.min(b))?;
        let metric = encoder.encode_descriptor(
            "edge_upstream_first_byte_timeout",
            "Timeout for the response headers. If it is adaptive, a rise means a slower origin",
            Some(&Unit::Seconds),
            MetricType::Gauge,
        )?;
        let rows = all().map(|upstream| {
            (upstream_labels(upstream), upstream.guard.first_byte_timeout(now).as_secs_f64())
        });
        limit.encode_gauges(metric, rows, |_, a, b| a.max(b))
    }

    fn encode_breakers(
        &self,
        limit: &mut SeriesLimit,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let metric = encoder.encode_descriptor(
            "edge_breaker_state",
            "1 for the current state of an origin's breaker, 0 for the others. Open: the origin \
             fails",
            None,
            MetricType::Gauge,
        )?;
        let now = self.0.clock.mono();
        let upstreams = self.0.list_upstreams();
        let all = || upstreams.iter();
        let rows = all().flat_map(|upstream| {
            let phase = upstream.guard.breaker(now).phase;
            BreakerPhase::ALL.map(|state| {
                (
                    upstream_labels(upstream).with_kind("state", state.as_str()),
                    u64::from(state == phase),
                )
            })
        });
        // The shared `_other` series is `closed` only if all its breakers are, which the alert
        // relies on.
        let merge = |labels: Labels<'_>, a: u64, b: u64| {
            if labels.has_kind(BreakerPhase::Closed.as_str()) { a.min(b) } else { a.max(b) }
        };
        limit.encode_gauges(metric, rows, merge)?;
        let metric = encoder.encode_descriptor(
            "edge_breaker_reason",
            "1 for the reason of the last transition of an origin's breaker, 0 for the others",
            None,
            MetricType::Gauge,
        )?;
        let rows = all().flat_map(|upstream| {
            let last_reason = upstream.guard.breaker(now).last_reason;
            TransitionReason::ALL.map(|reason| {
                (
                    upstream_labels(upstream).with_kind("reason", reason.as_str()),
                    u64::from(Some(reason) == last_reason),
                )
            })
        });
        limit.encode_gauges(metric, rows, |_, a, b| a.max(b))?;
        let metric = encoder.encode_descriptor(
            "edge_breaker_changes",
            "Transitions of an origin's breaker by reason. A steady rise: the origin is unstable",
            None,
            MetricType::Counter,
        )?;
        let rows = all().flat_map(|upstream| {
            let changes = TransitionReason::ALL.iter().zip(&upstream.guard.counters.changes);
            changes.map(|(reason, count)| {
                (upstream_labels(upstream).with_kind("reason", reason.as_str()), load(count))
            })
        });
        limit.encode_counters("edge_breaker_changes", metric, rows)?;
        let metric = encoder.encode_descriptor(
            "edge_breaker_probes",
            "Requests that a half-open breaker let through to test the origin",
            None,
            MetricType::Counter,
        )?;
        self.encode_counter("edge_breaker_probes", limit, metric, |upstream| {
            upstream.guard.breaker(now).probes
        })
    }

    fn encode_counter(
        &self,
        name: &'static str,
        limit: &mut SeriesLimit,
        metric: MetricEncoder<'_>,
        read: impl Fn(&Upstream) -> u64,
    ) -> fmt::Result {
        let upstreams = self.0.list_upstreams();
        let rows = upstreams.iter().map(|upstream| (upstream_labels(upstream), read(upstream)));
        limit.encode_counters(name, metric, rows)
    }
}

fn upstream_labels(upstream: &Upstream) -> Labels<'_> {
    Labels::new(&upstream.name)
}
