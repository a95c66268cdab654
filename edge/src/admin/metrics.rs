//! All metrics of an edge, with what a rise means and what to do about it.
//!
//! [`crate::downstream::counters`] counts; this module reads and names the counters.

mod control_plane;
pub(crate) mod estimate;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_control_node::traces;
use meridian_edge_rules::coding::Coding;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use crate::admin::disk_metrics;
use crate::admin::function_metrics;
use crate::admin::limit_metrics;
use crate::admin::memory_metrics;
use crate::admin::response_metrics;
use crate::admin::seed_metrics;
use crate::admin::shield_metrics;
use crate::admin::tls_metrics;
use crate::downstream::connection::Overdue;
use crate::error::FetchError;
use crate::site::outcome::Outcome;
use crate::state::Edge;
use crate::sys::process_metrics;
use crate::upstream::Upstream;
use crate::upstream::resilience::breaker::{Phase, Reason};
use crate::upstream::resilience::guard::Guard;

/// A registry that reads the counters of `edge` on each request.
pub(crate) fn registry(edge: Arc<Edge>) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(process_metrics::Reader(Arc::clone(&edge.runtimes))));
    registry.register_collector(Box::new(Reader(edge)));
    traces::register(registry.sub_registry_with_prefix("edge"));
    registry
}

struct Reader(Arc<Edge>);

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reader")
    }
}

impl Collector for Reader {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.requests(&mut encoder)?;
        response_metrics::encode(&self.0.sites.load(), self.0.access.lost(), &mut encoder)?;
        limit_metrics::encode(&self.0.sites.load(), &mut encoder)?;
        self.connections(&mut encoder)?;
        if let Some(tls) = &self.0.tls {
            tls_metrics::encode(tls, self.0.clock.now().wall, &mut encoder)?;
        }
        if let Some(expires) = self.0.certificate.expires() {
            tls_metrics::encode_own(expires, self.0.clock.now().wall, &mut encoder)?;
        }
        self.store(&mut encoder)?;
        if let Some(disk) = &self.0.disk {
            let state = self.0.disk_validity.state(self.0.clock.mono());
            disk_metrics::encode(disk, state, &mut encoder)?;
        }
        self.estimate(&mut encoder)?;
        self.compression(&mut encoder)?;
        self.upstreams(&mut encoder)?;
        self.guards(&mut encoder)?;
        self.breakers(&mut encoder)?;
        self.purges(&mut encoder)?;
        memory_metrics::encode(&self.0.memory.status.lock().clone(), &mut encoder)?;
        function_metrics::encode(&self.0.sites.load(), &mut encoder)?;
        let pinned = self.0.store.counts().pinned;
        seed_metrics::encode(&self.0.pulls.counters, pinned, &mut encoder)?;
        if let Some(nodes) = &self.0.nodes {
            shield_metrics::encode(&nodes.counters, &mut encoder)?;
        }
        self.control(&mut encoder)
    }
}

fn total(values: impl Iterator<Item = u64>) -> ConstCounter<u64> {
    ConstCounter::new(values.sum())
}

pub(crate) fn load(value: &AtomicU64) -> u64 {
    value.load(Ordering::Relaxed)
}

fn counter(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    ConstCounter::new(value).encode(metric)
}

fn gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    value: u64,
) -> fmt::Result {
    let metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
    ConstGauge::new(value).encode(metric)
}

impl Reader {
    fn requests(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let sites = self.0.sites.load();
        let mut metric = encoder.encode_descriptor(
            "edge_requests",
            "Answered requests by site and cache outcome. A rise of uri-miss or stale with a \
             constant number of hits: the cache is too small, or TTLs are too short",
            None,
            MetricType::Counter,
        )?;
        for site in sites.all() {
            for outcome in Outcome::ALL {
                let value = site.counters.iter().map(|core| core.outcome(outcome));
                let labels = [("site", site.name.as_str()), ("cache", outcome.token())];
                total(value).encode(metric.encode_family(&labels)?)?;
            }
        }
        let mut metric = encoder.encode_descriptor(
            "edge_server_errors",
            "Responses with a status of 500 or more, from the origin or the edge itself. \
             edge_fetch_errors_total has the reason",
            None,
            MetricType::Counter,
        )?;
        for site in sites.all() {
            let value = site.counters.iter().map(|core| load(&core.server_errors));
            let labels = [("site", site.name.as_str())];
            total(value).encode(metric.encode_family(&labels)?)?;
        }
        counter(
            encoder,
            "edge_misdirected_requests",
            "Requests for an unknown host. A rise: a DNS name that belongs to no site points here",
            load(&self.0.counters.misdirected),
        )
    }

    fn connections(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let metrics = &self.0.counters;
        let open = u64::try_from(metrics.connections.load(Ordering::Relaxed)).unwrap_or(0);
        gauge(
            encoder,
            "edge_connections",
            "Open client connections. Near accept.max_connections, new clients wait",
            None,
            open,
        )?;
        gauge(
            encoder,
            "edge_requests_in_flight",
            "Requests in flight. A rise: slow clients or a slow origin",
            None,
            self.0.loads.iter().map(|load| load.requests()).sum(),
        )?;
        counter(
            encoder,
            "edge_connections_accepted",
            "Client connections since the start. Near the count of requests: no keep-alive",
            load(&metrics.accepted),
        )?;
        gauge(
            encoder,
            "edge_tunnels",
            "Open tunnels. Near accept.max_tunnels, new ones are refused",
            None,
            self.0.tunnels.taken(),
        )?;
        let mut metric = encoder.encode_descriptor(
            "edge_tunnel",
            "Bytes through tunnels, from clients and to them",
            Some(&Unit::Bytes),
            MetricType::Counter,
        )?;
        for (direction, count) in ["from_client", "to_client"].iter().zip(&self.0.tunnels.bytes) {
            let labels = [("direction", *direction)];
            ConstCounter::new(load(count)).encode(metric.encode_family(&labels)?)?;
        }
        let mut metric = encoder.encode_descriptor(
            "edge_connections_overdue",
            "Connections closed because of a limit of [accept]. A rise of head_timeout: slow or \
             hostile clients",
            None,
            MetricType::Counter,
        )?;
        for (limit, count) in Overdue::ALL.iter().zip(&metrics.overdue) {
            let labels = [("limit", limit.token())];
            ConstCounter::new(load(count)).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn store(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let counts = self.0.store.counts();
        let bytes = Some(&Unit::Bytes);
        gauge(
            encoder,
            "edge_store",
            "Memory of cached responses, including headers. At edge_store_capacity_bytes, the \
             cache evicts",
            bytes,
            counts.bytes,
        )?;
        gauge(
            encoder,
            "edge_store_capacity",
            "The configured cache.capacity",
            bytes,
            self.0.settings().cache.capacity.get(),
        )?;
        gauge(
            encoder,
            "edge_store_urls",
            "Cached URLs, each with all its variants",
            None,
            counts.urls,
        )?;
        counter(
            encoder,
            "edge_store_evictions",
            "URLs that were evicted or not admitted because the cache was full. A steady rise: \
             more cache.capacity would raise the hit ratio",
            counts.evicted,
        )?;
        gauge(
            encoder,
            "edge_in_flight",
            "Memory of bodies that are arriving, or evicted but still being sent. At cache.in_flight, large ones \
             are not cached",
            bytes,
            self.0.memory.in_flight(),
        )?;
        gauge(
            encoder,
            "edge_memory_files",
            "Large cached bodies that the kernel sends without copying. At cache.memory_files, or \
             an eighth of the process limit of open files, new ones are copied",
            None,
            self.0.memory_files.used(),
        )?;
        gauge(
            encoder,
            "edge_request_bodies",
            "Memory of buffered request bodies. At accept.body_memory, new ones are forwarded \
             while they arrive",
            bytes,
            self.0.body_memory.used(),
        )?;
        gauge(
            encoder,
            "edge_fetches",
            "Collapsed fetches in flight. A rise: the origin is slow",
            None,
            self.0.collapse.flights(),
        )
    }

    fn compression(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (compressor, counts) = (&self.0.compressor, &self.0.compressor.counters);
        let mut metric = encoder.encode_descriptor(
            "edge_compressions",
            "Compressed bodies created, by encoding. Each is created once per cached response: a \
             rise with a constant number of requests means that responses are evicted early",
            None,
            MetricType::Counter,
        )?;
        for coding in Coding::ALL {
            let made = counts.made.get(coding.index()).map_or(0, load);
            let labels = [("coding", coding.token())];
            ConstCounter::new(made).encode(metric.encode_family(&labels)?)?;
        }
        let counters = [
            (
                "edge_compression_input_bytes",
                "Bytes of the bodies that were compressed",
                &counts.bytes_in,
            ),
            ("edge_compression_output_bytes", "Bytes of the compressed bodies", &counts.bytes_out),
            (
                "edge_compression_useless",
                "Bodies that compression did not make smaller. A rise: compression.types contains \
                 a media type that is already compressed",
                &counts.useless,
            ),
            (
                "edge_compression_shed",
                "Responses sent uncompressed because compression.queue was full. A steady rise: \
                 use more compression.workers, or lower levels",
                &counts.shed,
            ),
            (
                "edge_compression_failures",
                "Bodies that could not be compressed; the log has the reason",
                &counts.failed,
            ),
        ];
        for (name, help, value) in counters {
            counter(encoder, name, help, load(value))?;
        }
        gauge(
            encoder,
            "edge_compression_queue",
            "Bodies that wait for compression. At compression.queue, further ones stay uncompressed",
            None,
            compressor.length(),
        )
    }

    fn upstreams(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Read = fn(&Upstream) -> u64;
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
            self.each_upstream(metric, |upstream| ConstCounter::new(read(upstream)))?;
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
                |upstream| u64::from(upstream.bulkhead.waiting()),
            ),
            ("edge_upstream_idle_connections", "Idle connections to an origin", |upstream| {
                upstream.idle() as u64
            }),
        ];
        for (name, help, read) in gauges {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            self.each_upstream(metric, |upstream| ConstGauge::new(read(upstream)))?;
        }
        let mut metric = encoder.encode_descriptor(
            "edge_fetch_errors",
            "Requests without a usable response by origin and reason (RFC 9209 §2.3). Check the \
             origin, then the network to it",
            None,
            MetricType::Counter,
        )?;
        for upstream in &self.0.settings().upstreams {
            for (token, count) in FetchError::TOKENS.iter().zip(&upstream.counters.errors) {
                let labels = [("upstream", upstream.name.as_str()), ("error", *token)];
                ConstCounter::new(load(count)).encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    /// Metrics of retries, health checks, deadlines and breakers.
    fn guards(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Read = fn(&Guard) -> u64;
        let counters: [(&str, &str, Read); 6] = [
            (
                "edge_upstream_asked",
                "Requests to an origin, without retries and replays. The ratio of attempts to \
                 these is the amplification",
                |guard| load(&guard.counters.asked),
            ),
            (
                "edge_upstream_retries",
                "Retried requests. A rise: the origin fails now and then",
                |guard| load(&guard.counters.retried),
            ),
            (
                "edge_upstream_retries_denied",
                "Retries that the budget refused. A rise: the origin fails all the time",
                |guard| load(&guard.counters.unbudgeted),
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
                |guard| load(&guard.counters.refused),
            ),
            (
                "edge_upstream_failed_checks",
                "Failed health checks. Look at the origin and at health.path",
                |guard| load(&guard.counters.checks_failed),
            ),
        ];
        for (name, help, read) in counters {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            self.each_upstream(metric, |upstream| ConstCounter::new(read(&upstream.guard)))?;
        }
        let now = self.0.clock.mono();
        let metric = encoder.encode_descriptor(
            "edge_upstream_up",
            "1 while an origin is healthy, else 0: it is used last",
            None,
            MetricType::Gauge,
        )?;
        self.each_upstream(metric, |upstream| {
            ConstGauge::new(u64::from(upstream.guard.is_up(now)))
        })?;
        let metric = encoder.encode_descriptor(
            "edge_upstream_first_byte_timeout",
            "Timeout for the response headers. If it is adaptive, a rise means a slower origin",
            Some(&Unit::Seconds),
            MetricType::Gauge,
        )?;
        self.each_upstream(metric, |upstream| {
            ConstGauge::new(upstream.guard.first_byte(now).as_secs_f64())
        })
    }

    fn breakers(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut metric = encoder.encode_descriptor(
            "edge_breaker_state",
            "1 for the current state of an origin's breaker, 0 for the others. Open: the origin \
             gets no requests",
            None,
            MetricType::Gauge,
        )?;
        let now = self.0.clock.mono();
        for upstream in &self.0.settings().upstreams {
            let breaker = upstream.guard.breaker(now);
            for state in Phase::ALL {
                let labels = [("upstream", upstream.name.as_str()), ("state", state.token())];
                let is = ConstGauge::new(u64::from(state == breaker.phase));
                is.encode(metric.encode_family(&labels)?)?;
            }
        }
        let mut metric = encoder.encode_descriptor(
            "edge_breaker_reason",
            "1 for the reason of the last transition of an origin's breaker, 0 for the others",
            None,
            MetricType::Gauge,
        )?;
        for upstream in &self.0.settings().upstreams {
            let why = upstream.guard.breaker(now).why;
            for reason in Reason::ALL {
                let labels = [("upstream", upstream.name.as_str()), ("reason", reason.token())];
                let is = ConstGauge::new(u64::from(Some(reason) == why));
                is.encode(metric.encode_family(&labels)?)?;
            }
        }
        let mut metric = encoder.encode_descriptor(
            "edge_breaker_changes",
            "Transitions of an origin's breaker by reason. A steady rise: the origin is unstable",
            None,
            MetricType::Counter,
        )?;
        for upstream in &self.0.settings().upstreams {
            for (reason, count) in Reason::ALL.iter().zip(&upstream.guard.counters.changes) {
                let labels = [("upstream", upstream.name.as_str()), ("reason", reason.token())];
                ConstCounter::new(load(count)).encode(metric.encode_family(&labels)?)?;
            }
        }
        let metric = encoder.encode_descriptor(
            "edge_breaker_probes",
            "Requests that a half-open breaker let through to test the origin",
            None,
            MetricType::Counter,
        )?;
        self.each_upstream(metric, |upstream| ConstCounter::new(upstream.guard.breaker(now).probes))
    }

    fn each_upstream<M: EncodeMetric>(
        &self,
        mut metric: MetricEncoder<'_>,
        read: impl Fn(&Upstream) -> M,
    ) -> fmt::Result {
        for upstream in &self.0.settings().upstreams {
            let labels = [("upstream", upstream.name.as_str())];
            read(upstream).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn purges(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (epochs, counts) = (&self.0.epochs, &self.0.purges.counters);
        let counters = [
            (
                "edge_purge_operations",
                "Purges applied, without repetitions. Each costs new fetches of the responses it matched",
                load(&counts.applied),
            ),
            (
                "edge_purge_repeated",
                "Repeated purges, which changed nothing. A rise: change streams break often",
                load(&counts.repeated),
            ),
            (
                "edge_purge_unreadable_selectors",
                "Purge selectors that no request can match. Check which client sends them",
                load(&counts.unreadable),
            ),
            (
                "edge_purge_drops",
                "Times that the whole cache was invalidated because purges may have been missed. A \
                 rise: the control plane lost its log, or was unreachable when this edge started",
                load(&counts.dropped_all),
            ),
            (
                "edge_purge_snapshots",
                "Snapshots applied instead of single purges. A rise: this edge is disconnected for too long",
                load(&counts.snapshots),
            ),
            (
                "edge_purge_folded_selectors",
                "Selectors merged into their site, or into everything, because the table was full, \
                 which causes additional fetches. A rise: increase purge.max_selectors",
                epochs.folded(),
            ),
            ("edge_purge_swept", "Purged responses removed from the cache", load(&counts.swept)),
            (
                "edge_purge_acknowledgements",
                "Acknowledgements that the control plane received",
                load(&self.0.counters.acks),
            ),
        ];
        for (name, help, value) in counters {
            counter(encoder, name, help, value)?;
        }
        let gauges = [
            ("edge_purge_epoch", "Number of the newest purge", epochs.current()),
            (
                "edge_purge_selectors",
                "Selectors in the purge table. At purge.max_selectors, the oldest are folded into broader ones",
                epochs.selectors(),
            ),
            (
                "edge_purge_stream_open",
                "1 while the change stream is open, else 0: purges do not arrive",
                load(&self.0.counters.stream_open),
            ),
        ];
        for (name, help, value) in gauges {
            gauge(encoder, name, help, None, value)?;
        }
        self.stream(encoder)
    }

    /// Metrics of the change stream, except the purges themselves.
    fn stream(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let counters = [
            (
                "edge_purge_streams",
                "Change streams opened. A rise: they break; look at the network and the replica",
                load(&self.0.counters.streams),
            ),
            (
                "edge_site_changes",
                "Site changes applied at run time",
                load(&self.0.counters.site_changes),
            ),
            (
                "edge_site_refusals",
                "Rejected site changes that do not fit this edge's configuration. The log has the \
                 violations; the last valid version stays active",
                load(&self.0.counters.site_refusals),
            ),
        ];
        for (name, help, value) in counters {
            counter(encoder, name, help, value)?;
        }
        Ok(())
    }
}
