//! All metrics of an edge, with what a rise means and what to do about it.
//!
//! `meridian_edge_proxy::downstream::counters` counts; this module reads and names the counters.

mod control_plane;
pub(crate) mod estimate;
mod origins;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_control_client::traces;
use meridian_control_node::metrics::new_registry;
use meridian_edge_base::sys::process_metrics;
use meridian_edge_cache::store::deltas::DeltaStatus;
use meridian_edge_http::server::limits::TimeoutKind;
use meridian_edge_proxy::downstream::counters::RecheckResult;
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::traffic::counters::SiteCounters;
use meridian_edge_proxy::traffic::outcome::Outcome;
use meridian_edge_semantics::coding::Coding;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use crate::admin::series_limit::{Labels, SeriesLimit};
use crate::admin::{
    disk_metrics, function_metrics, limit_metrics, memory_metrics, response_metrics, seed_metrics,
    shield_metrics, tls_metrics,
};

/// A registry that reads the counters of `edge` on each request.
pub(crate) fn build_registry(edge: Arc<Edge>) -> Registry {
    let mut registry = new_registry();
    registry.register_collector(Box::new(process_metrics::ProcessCollector(Arc::clone(
        &edge.runtimes,
    ))));
    let max = edge.settings().max_label_values;
    let limits = SeriesLimits {
        sites: SeriesLimit::new("site", max),
        origins: SeriesLimit::new("upstream", max),
    };
    registry.register_collector(Box::new(EdgeCollector(edge, Mutex::new(limits))));
    traces::register_metrics(registry.sub_registry_with_prefix("edge"));
    registry
}

struct EdgeCollector(Arc<Edge>, Mutex<SeriesLimits>);

struct SeriesLimits {
    sites: SeriesLimit,
    origins: SeriesLimit,
}

impl fmt::Debug for EdgeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EdgeCollector")
    }
}

impl Collector for EdgeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut limits = self.1.lock();
        let sites = self.0.sites.load_full();
        limits.sites.update_owners(sites.all().iter().map(|site| site.name.as_str()));
        self.encode_requests(&mut limits.sites, &mut encoder)?;
        response_metrics::encode(
            &sites,
            &mut limits.sites,
            self.0.access_log.dropped_lines(),
            &mut encoder,
        )?;
        limit_metrics::encode(&sites, &mut limits.sites, &mut encoder)?;
        self.encode_connections(&mut encoder)?;
        if let Some(tls) = &self.0.tls {
            let max_names = self.0.settings().max_label_values;
            tls_metrics::encode(tls, max_names, self.0.clock.now().wall, &mut encoder)?;
        }
        if let Some(expires) = self.0.certificate.expires_at() {
            tls_metrics::encode_node_certificate(expires, self.0.clock.now().wall, &mut encoder)?;
        }
        self.encode_store(&mut encoder)?;
        if let Some(disk) = &self.0.disk {
            let state = self.0.disk_validity.state(self.0.clock.mono());
            disk_metrics::encode(disk, state, &mut encoder)?;
        }
        self.encode_rechecks(&mut encoder)?;
        self.encode_estimates(&mut encoder)?;
        self.encode_compression(&mut encoder)?;
        self.encode_deltas(&mut encoder)?;
        self.encode_origins(&mut limits.origins, &mut encoder)?;
        self.encode_purges(&mut encoder)?;
        memory_metrics::encode(&self.0.memory.status.lock().clone(), &mut encoder)?;
        function_metrics::encode(&sites, &mut limits.sites, &mut encoder)?;
        let pinned = self.0.store.stats().pinned;
        seed_metrics::encode(&self.0.seed_queue.counters, pinned, &mut encoder)?;
        if let Some(nodes) = &self.0.shield_protocol {
            shield_metrics::encode(&nodes.counters, &mut encoder)?;
            shield_metrics::encode_peers(&self.0, &mut encoder)?;
        }
        self.encode_control_plane(&mut limits.sites, &mut encoder)
    }
}

pub(crate) fn load(value: &AtomicU64) -> u64 {
    value.load(Ordering::Relaxed)
}

fn write_counter(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: u64,
) -> fmt::Result {
    let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    ConstCounter::new(value).encode(metric)
}

fn write_gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    value: u64,
) -> fmt::Result {
    let metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
    ConstGauge::new(value).encode(metric)
}

type ReadCounter = fn(&SiteCounters) -> u64;

/// The counters with one series for each site: their names, help texts and values.
const SITE_TOTALS: [(&str, &str, ReadCounter); 4] = [
    (
        "edge_client_requests",
        "Requests of clients. The sum over all edges counts each once, even with a shield",
        SiteCounters::read_client_requests,
    ),
    (
        "edge_client_hits",
        "Requests of clients that needed no fetch of their own, or were hits at a shield",
        SiteCounters::read_client_hits,
    ),
    (
        "edge_origin_requests",
        "Requests to the site's origins, with seeds, guest checks, refreshes and retries",
        |core| load(&core.origin_requests),
    ),
    (
        "edge_server_errors",
        "Responses with a status of 500 or more, from the origin or the edge itself, but not from \
         a rule's `respond`. edge_fetch_errors_total has the reason",
        |core| load(&core.server_errors),
    ),
];

impl EdgeCollector {
    fn encode_requests(
        &self,
        limit: &mut SeriesLimit,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let sites = self.0.sites.load();
        let metric = encoder.encode_descriptor(
            "edge_requests",
            "Requests by site and cache outcome, at a shield also those of other edges. A rise of \
             uri-miss or stale with a constant number of hits: the cache is too small, or TTLs \
             are too short. A rise of abandoned: clients give up waiting",
            None,
            MetricType::Counter,
        )?;
        let rows = sites.all().iter().flat_map(|site| {
            Outcome::ALL.map(|outcome| {
                let value =
                    site.counters.iter().map(|core| core.read_outcome(outcome)).sum::<u64>();
                (Labels::new(&site.name).with_kind("cache", outcome.as_str()), value)
            })
        });
        limit.encode_counters("edge_requests", metric, rows)?;
        for (name, help, read) in SITE_TOTALS {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            let rows = sites.all().iter().map(|site| {
                (Labels::new(&site.name), site.counters.iter().map(|core| read(core)).sum::<u64>())
            });
            limit.encode_counters(name, metric, rows)?;
        }
        write_counter(
            encoder,
            "edge_misdirected_requests",
            "Requests for an unknown host. A rise: a DNS name that belongs to no site points here",
            load(&self.0.counters.misdirected),
        )
    }

    fn encode_connections(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let metrics = &self.0.counters;
        let open = u64::try_from(metrics.connections.load(Ordering::Relaxed)).unwrap_or(0);
        write_gauge(
            encoder,
            "edge_connections",
            "Open client connections. Near accept.max_connections, new clients wait",
            None,
            open,
        )?;
        write_gauge(
            encoder,
            "edge_requests_in_flight",
            "Requests in flight. A rise: slow clients or a slow origin",
            None,
            self.0.loads.iter().map(|load| load.request_count()).sum(),
        )?;
        write_counter(
            encoder,
            "edge_connections_accepted",
            "Client connections since the start. Near the count of requests: no keep-alive",
            load(&metrics.accepted),
        )?;
        write_gauge(
            encoder,
            "edge_tunnels",
            "Open tunnels. Near accept.max_tunnels, new ones are refused",
            None,
            self.0.tunnels.in_use(),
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
            "Connections closed because of a timeout or the min rate. A rise of head_timeout: slow or \
             hostile clients",
            None,
            MetricType::Counter,
        )?;
        for (limit, count) in TimeoutKind::ALL.iter().zip(&metrics.timeouts) {
            let labels = [("limit", limit.as_str())];
            ConstCounter::new(load(count)).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn encode_store(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let counts = self.0.store.stats();
        let bytes = Some(&Unit::Bytes);
        write_gauge(
            encoder,
            "edge_store",
            "Memory of cached responses, including headers. At edge_store_capacity_bytes, the \
             cache evicts",
            bytes,
            counts.bytes,
        )?;
        write_gauge(
            encoder,
            "edge_store_capacity",
            "The configured cache.capacity",
            bytes,
            self.0.settings().cache.capacity.get(),
        )?;
        write_gauge(
            encoder,
            "edge_store_urls",
            "Cached URLs, each with all its variants",
            None,
            counts.urls,
        )?;
        write_counter(
            encoder,
            "edge_store_evictions",
            "URLs that were evicted or not admitted because the cache was full. A steady rise: \
             more cache.capacity would raise the hit ratio",
            counts.evicted,
        )?;
        write_gauge(
            encoder,
            "edge_in_flight",
            "Memory of bodies that are arriving, or evicted but still being sent. At cache.in_flight, large ones \
             are not cached",
            bytes,
            self.0.memory.in_flight(),
        )?;
        write_gauge(
            encoder,
            "edge_memory_files",
            "Large cached bodies that the kernel sends without copying. At cache.memory_files, or \
             an eighth of the process limit of open files, new ones are copied",
            None,
            self.0.memory_files.used(),
        )?;
        write_gauge(
            encoder,
            "edge_request_bodies",
            "Memory of buffered request bodies. At accept.body_memory, new ones are forwarded \
             while they arrive",
            bytes,
            self.0.body_memory.used(),
        )?;
        write_gauge(
            encoder,
            "edge_request_body_files",
            "Disk space of request bodies without a length. At accept.body_disk, new ones may be \
             forwarded without one",
            bytes,
            self.0.body_disk.used(),
        )?;
        write_gauge(
            encoder,
            "edge_fetches",
            "Collapsed fetches in flight. A rise: the origin is slow",
            None,
            self.0.collapse.flight_count(),
        )
    }

    fn encode_rechecks(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let counters = &self.0.counters;
        let mut metric = encoder.encode_descriptor(
            "edge_rechecks",
            "Background requests for pages that the origin has withdrawn, by result. A rise of \
             restored: the origin refuses some clients, such as bots",
            None,
            MetricType::Counter,
        )?;
        for (result, count) in RecheckResult::ALL.iter().zip(&counters.rechecks) {
            let labels = [("result", result.as_str())];
            ConstCounter::new(load(count)).encode(metric.encode_family(&labels)?)?;
        }
        let help = "Rechecks of withdrawn pages in flight. A rise: the origin is slow";
        write_gauge(encoder, "edge_rechecks_running", help, None, load(&counters.rechecks_running))
    }

    fn encode_compression(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let compressor = &self.0.compressor;
        let counts = &self.0.compressor.counters;
        let mut metric = encoder.encode_descriptor(
            "edge_compressions",
            "Compressed bodies created, by encoding. Each is created once per cached response: a \
             rise with a constant number of requests means that responses are evicted early",
            None,
            MetricType::Counter,
        )?;
        for coding in Coding::ALL {
            let created = counts.compressed.get(coding.index()).map_or(0, load);
            let labels = [("coding", coding.token())];
            ConstCounter::new(created).encode(metric.encode_family(&labels)?)?;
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
                &counts.no_saving,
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
            write_counter(encoder, name, help, load(value))?;
        }
        write_gauge(
            encoder,
            "edge_compression_queue",
            "Bodies that wait for compression. At compression.queue, further ones stay uncompressed",
            None,
            compressor.queue_len(),
        )
    }

    fn encode_deltas(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let counts = &self.0.compressor.counters;
        let mut metric = encoder.encode_descriptor(
            "edge_delta_requests",
            "Hits of clients that have another version of the file, by Delta-Status. A rise of \
             unknown_dictionary: old versions are no longer cached",
            None,
            MetricType::Counter,
        )?;
        for (status, count) in DeltaStatus::ALL.iter().zip(&counts.delta_requests) {
            let labels = [("result", status.token())];
            ConstCounter::new(load(count)).encode(metric.encode_family(&labels)?)?;
        }
        let help =
            "Deltas created. A rise without a release means that responses are evicted early";
        write_counter(encoder, "edge_deltas", help, load(&counts.deltas))?;
        let help = "Bytes that deltas saved, compared with the smallest other cached encoding";
        write_counter(encoder, "edge_delta_saved_bytes", help, load(&counts.delta_saved))
    }

    fn encode_purges(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let epochs = &self.0.epochs;
        let counts = &self.0.purger.counters;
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
                load(&counts.invalid),
            ),
            (
                "edge_purge_drops",
                "Times that the whole cache was invalidated because purges may have been missed. A \
                 rise: this edge fell far behind the log, or started without the control plane",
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
                epochs.folded_count(),
            ),
            ("edge_purge_swept", "Purged responses removed from the cache", load(&counts.swept)),
            (
                "edge_purge_acknowledgements",
                "Acknowledgements that the control plane received",
                load(&self.0.counters.acks),
            ),
        ];
        for (name, help, value) in counters {
            write_counter(encoder, name, help, value)?;
        }
        let gauges = [
            ("edge_purge_epoch", "Number of the newest purge", epochs.current()),
            (
                "edge_purge_selectors",
                "Selectors in the purge table. At purge.max_selectors, the oldest are folded into broader ones",
                epochs.selector_count(),
            ),
            (
                "edge_purge_stream_open",
                "1 while the change stream is open, else 0: purges do not arrive",
                load(&self.0.counters.stream_open),
            ),
        ];
        for (name, help, value) in gauges {
            write_gauge(encoder, name, help, None, value)?;
        }
        self.encode_change_stream(encoder)
    }

    /// Metrics of the change stream, except the purges themselves.
    fn encode_change_stream(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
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
                load(&self.0.counters.site_rejections),
            ),
        ];
        for (name, help, value) in counters {
            write_counter(encoder, name, help, value)?;
        }
        write_gauge(
            encoder,
            "edge_rejected_sites",
            "Sites whose newest value this edge does not use. `meridian status` has the reasons",
            None,
            self.0.counters.problems.count_subjects("site_rejected") as u64,
        )
    }
}
