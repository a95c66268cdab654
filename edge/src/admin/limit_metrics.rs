//! Metrics of the limits of sites.

use std::fmt;
use std::sync::atomic::Ordering;

use meridian_edge_access::limit::decide::Limit;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::site::Sites;

/// Nothing for sites without limits.
pub(crate) fn encode(sites: &Sites, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let limits = || {
        let sites = sites.all().iter();
        sites.flat_map(|site| site.limits().map(|limit| (site.name.as_str(), limit)))
    };
    if limits().next().is_none() {
        return Ok(());
    }
    let mut metric = encoder.encode_descriptor(
        "edge_limit_refusals",
        "Requests refused by a rate limit of a site: too many per period (rate), or too many in \
         flight. A rise: a client sends too many requests, or the limit is too strict",
        None,
        MetricType::Counter,
    )?;
    for (site, limit) in limits() {
        let counts = limit.counts();
        for (reason, count) in [("rate", &counts.over_rate), ("in_flight", &counts.over_in_flight)]
        {
            let labels = [("site", site), ("limit", &*limit.name), ("reason", reason)];
            let value = ConstCounter::new(count.load(Ordering::Relaxed));
            value.encode(metric.encode_family(&labels)?)?;
        }
    }
    let mut metric = encoder.encode_descriptor(
        "edge_limit_shared",
        "Requests counted in the shared overflow counter because max_counters was reached. A rise: \
         many clients at once, or one that requests random paths. A higher max_counters takes \
         more memory",
        None,
        MetricType::Counter,
    )?;
    for (site, limit) in limits() {
        let value = ConstCounter::new(limit.counts().shared.load(Ordering::Relaxed));
        value.encode(metric.encode_family(&[("site", site), ("limit", &*limit.name)])?)?;
    }
    type Gauge = (&'static str, &'static str, fn(&Limit) -> usize);
    let gauges: [Gauge; 2] = [
        (
            "edge_limit_counters",
            "Clients, values or paths with a rate limit counter. At max_counters, further ones \
             share one counter",
            |limit| limit.counts().counters.used(),
        ),
        ("edge_limit_clients_in_flight", "Clients with a request in flight", |limit| {
            limit.counts().in_flight.clients()
        }),
    ];
    for (name, help, read) in gauges {
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (site, limit) in limits() {
            let value = ConstGauge::new(u64::try_from(read(limit)).unwrap_or(u64::MAX));
            value.encode(metric.encode_family(&[("site", site), ("limit", &*limit.name)])?)?;
        }
    }
    Ok(())
}
