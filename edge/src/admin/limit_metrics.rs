//! Metrics of the rate limits of sites.

use std::fmt;
use std::sync::atomic::Ordering;

use meridian_edge_access::limit::decide::Limit;
use meridian_edge_proxy::site::Sites;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use crate::admin::series_limit::{Labels, SeriesLimit};

/// Writes the rate limit metrics, or nothing if no site has a rate limit.
pub(crate) fn encode(
    sites: &Sites,
    series: &mut SeriesLimit,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let limits = || {
        let sites = sites.all().iter();
        sites.flat_map(|site| {
            site.limits()
                .map(|limit| (Labels::new(&site.name).with_part("limit", &limit.name), limit))
        })
    };
    if limits().next().is_none() {
        return Ok(());
    }
    let metric = encoder.encode_descriptor(
        "edge_limit_refusals",
        "Requests refused by a rate limit of a site: too many per period (rate), or too many in \
         flight. A rise: a client sends too many requests, or the limit is too strict",
        None,
        MetricType::Counter,
    )?;
    let rows = limits().flat_map(|(labels, limit)| {
        let counts = limit.state();
        let reasons = [("rate", &counts.over_rate), ("in_flight", &counts.over_in_flight)];
        reasons.map(|(reason, count)| {
            (labels.with_kind("reason", reason), count.load(Ordering::Relaxed))
        })
    });
    series.encode_counters("edge_limit_refusals", metric, rows)?;
    let metric = encoder.encode_descriptor(
        "edge_limit_shared",
        "Requests counted in the shared overflow counter because max_counters was reached. A rise: \
         many clients at once, or one that requests random paths. A higher max_counters takes \
         more memory",
        None,
        MetricType::Counter,
    )?;
    let rows =
        limits().map(|(labels, limit)| (labels, limit.state().shared.load(Ordering::Relaxed)));
    series.encode_counters("edge_limit_shared", metric, rows)?;
    type Gauge = (&'static str, &'static str, fn(&Limit) -> usize);
    let gauges: [Gauge; 2] = [
        (
            "edge_limit_counters",
            "Clients, values or paths with a rate limit counter. At max_counters, further ones \
             share one counter",
            |limit| limit.state().counters.used(),
        ),
        ("edge_limit_clients_in_flight", "Clients with a request in flight", |limit| {
            limit.state().in_flight.clients()
        }),
    ];
    for (name, help, read) in gauges {
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let rows = limits().map(|(labels, limit)| (labels, read(limit) as u64));
        series.encode_gauges(metric, rows, |_, a, b| a + b)?;
    }
    Ok(())
}
