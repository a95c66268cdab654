//! Metrics and status of the disk cache.

use std::fmt;
use std::sync::atomic::Ordering;

use meridian_control_wire::edge_status::DiskStatus;
use meridian_edge_cache::disk::Disk;
use meridian_edge_cache::purge::disk_validity::ValidityState;
use meridian_edge_disk::{DiskState, DiskStats};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// Builds the disk section of `/v1/status`.
pub(crate) fn build_status(disk: &Disk) -> DiskStatus {
    let capacity_bytes = disk.capacity();
    let off = |reason: String| ("off".to_owned(), Some(reason));
    let Some(stats) = disk.totals() else {
        let (state, reason) = off("its folder is in use, or cannot be opened".to_owned());
        return DiskStatus { state, reason, capacity_bytes, ..DiskStatus::default() };
    };
    let (state, reason) = match stats.state {
        DiskState::Loading => ("loading".to_owned(), None),
        DiskState::On => ("on".to_owned(), None),
        DiskState::Off(error) => off(error),
    };
    DiskStatus {
        state,
        reason,
        urls: stats.objects,
        bytes: stats.bytes,
        capacity_bytes,
        waiting_bytes: stats.queue,
    }
}

/// Writes the disk metrics. `validity`: whether responses cached before the last start may be used.
pub(crate) fn encode(
    disk: &Disk,
    validity: ValidityState,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(
        "edge_disk_gate",
        "1 for the current state of cached responses from before the last start, 0 for the others. \
         loading: the disk index is still being read; loaded responses are used as in the other \
         states. behind: not used until missed purges have arrived. current: used normally. \
         alone: no control replica answers, so control_loss applies. off: not used, because the \
         purge journal cannot be written",
        None,
        MetricType::Gauge,
    )?;
    for state in ValidityState::ALL {
        let labels = [("state", state.token())];
        ConstGauge::new(u64::from(state == validity)).encode(metric.encode_family(&labels)?)?;
    }
    let stats = disk.totals();
    encode_gauges(disk, stats.as_ref(), encoder)?;
    encode_counters(disk, stats.as_ref(), encoder)
}

fn encode_gauges(
    disk: &Disk,
    stats: Option<&DiskStats>,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let is_on = stats.is_some_and(|stats| !matches!(stats.state, DiskState::Off(_)));
    let stat = |read: fn(&DiskStats) -> u64| stats.map_or(0, read);
    let gauges = [
        (
            "edge_disk_on",
            "1 while the disk cache accepts responses, else 0: after a failure, or while another \
             process has its folder. The edge then works without it; /v1/status has the reason",
            None,
            u64::from(is_on),
        ),
        (
            "edge_disk_urls",
            "URLs on disk, each with all its variants. The most popular ones are also in memory",
            None,
            stat(|stats| stats.objects),
        ),
        (
            "edge_disk",
            "Size of the cache files. At edge_disk_capacity_bytes, the oldest are removed",
            Some(&Unit::Bytes),
            stat(|stats| stats.bytes),
        ),
        ("edge_disk_capacity", "The configured disk.capacity", Some(&Unit::Bytes), disk.capacity()),
        (
            "edge_disk_index",
            "Memory of the index, in addition to cache.capacity",
            Some(&Unit::Bytes),
            stat(|stats| stats.memory),
        ),
        (
            "edge_disk_queue",
            "Bytes waiting to be written. A rise: the disk cannot keep up with newly popular \
             responses",
            Some(&Unit::Bytes),
            stat(|stats| stats.queue),
        ),
    ];
    for (name, help, unit, value) in gauges {
        let metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
        ConstGauge::new(value).encode(metric)?;
    }
    Ok(())
}

fn encode_counters(
    disk: &Disk,
    stats: Option<&DiskStats>,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let stat = |read: fn(&DiskStats) -> u64| stats.map_or(0, read);
    let counters = [
        (
            "edge_disk_recalls",
            "URLs served from disk instead of an origin. After a restart, this replaces fetches",
            disk.counters.reads.load(Ordering::Relaxed),
        ),
        (
            "edge_disk_useless_reads",
            "Reads without a usable response: purged meanwhile, or damaged",
            disk.counters.failed_reads.load(Ordering::Relaxed),
        ),
        (
            "edge_disk_overtaken",
            "Requests that went to an origin because the disk took longer than it usually does. A rise: \
             the disk is overloaded",
            disk.counters.read_timeouts.load(Ordering::Relaxed),
        ),
        (
            "edge_disk_written_bytes",
            "Bytes written, including rewrites of popular responses. Writes wear out flash memory: \
             see disk.write_rate",
            stat(|stats| stats.written),
        ),
        ("edge_disk_read_bytes", "Bytes read, without large bodies", stat(|stats| stats.read)),
        (
            "edge_disk_drops",
            "Responses that were not written: disk.write_rate is used up, or the disk is too slow",
            stat(|stats| stats.dropped),
        ),
        (
            "edge_disk_errors",
            "Failed operations and damaged records. Any rise: look at the disk, and at the log",
            stat(|stats| stats.errors),
        ),
    ];
    for (name, help, value) in counters {
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(value).encode(metric)?;
    }
    Ok(())
}
