//! Metrics of functions, by site and version.

use std::fmt;

use meridian_edge_proxy::function_runtime::activity::FunctionOutcome;
use meridian_edge_proxy::function_runtime::version::short_name;
use meridian_edge_proxy::site::Sites;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;

use crate::admin::series_limit::{Labels, SeriesLimit};

pub(super) fn encode(
    sites: &Sites,
    limit: &mut SeriesLimit,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let functions: Vec<_> = sites
        .all()
        .iter()
        .filter_map(|site| Some((site.name.as_str(), site.function.as_ref()?.activity.versions())))
        .collect();
    if functions.is_empty() {
        return Ok(());
    }
    let versions = || {
        functions.iter().flat_map(|(site, versions)| {
            versions.iter().map(|(name, counters)| {
                (Labels::new(site).with_part("version", short_name(name)), counters)
            })
        })
    };
    let metric = encoder.encode_descriptor(
        "edge_function_requests",
        "Requests to the function of a site, by version and outcome. A rise of threw: `meridian \
         function logs` has the errors. A rise of stopped, memory or shed: it exceeds its limits \
         ([functions])",
        None,
        MetricType::Counter,
    )?;
    let rows = versions().flat_map(|(labels, counters)| {
        FunctionOutcome::ALL
            .map(|outcome| (labels.with_kind("outcome", outcome.as_str()), counters.get(outcome)))
    });
    limit.encode_counters("edge_function_requests", metric, rows)?;
    let mut metric = encoder.encode_descriptor(
        "edge_function_cpu",
        "CPU time of the function of a site, by version. Not included in the CPU time of the edge",
        Some(&Unit::Seconds),
        MetricType::Counter,
    )?;
    let rows = versions().map(|(labels, counters)| (labels, [counters.cpu_time().as_secs_f64()]));
    for (labels, [seconds]) in limit.fold_counters("edge_function_cpu", rows) {
        ConstCounter::new(seconds).encode(metric.encode_family(&labels)?)?;
    }
    Ok(())
}
