//! Metrics of functions, by site and version.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;

use crate::functions::record::Ending;
use crate::functions::version::short;
use crate::site::Sites;

pub(super) fn encode(sites: &Sites, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let functions = || {
        let all = sites.all().iter();
        all.filter_map(|site| Some((site.name.as_str(), site.function.as_deref()?)))
    };
    if functions().next().is_none() {
        return Ok(());
    }
    let mut metric = encoder.encode_descriptor(
        "edge_function_requests",
        "Requests to the function of a site, by version and outcome. A rise of threw: `meridian \
         function logs` has the errors. A rise of stopped, memory or shed: it exceeds its limits \
         ([functions])",
        None,
        MetricType::Counter,
    )?;
    for (site, function) in functions() {
        for (name, counters) in function.record.versions() {
            for ending in Ending::ALL {
                let labels =
                    [("site", site), ("version", short(&name)), ("outcome", ending.token())];
                let count = ConstCounter::new(counters.of(ending));
                count.encode(metric.encode_family(&labels)?)?;
            }
        }
    }
    let mut metric = encoder.encode_descriptor(
        "edge_function_cpu",
        "CPU time of the function of a site, by version. Not included in the CPU time of the edge",
        Some(&Unit::Seconds),
        MetricType::Counter,
    )?;
    for (site, function) in functions() {
        for (name, counters) in function.record.versions() {
            let labels = [("site", site), ("version", short(&name))];
            let time = ConstCounter::new(counters.time().as_secs_f64());
            time.encode(metric.encode_family(&labels)?)?;
        }
    }
    Ok(())
}
