//! Converts OpenMetrics to the older Prometheus text format, version 0.0.4.
//!
//! Nodes write only counters, gauges and histograms, without timestamps or exemplars. Their samples
//! are the same in both formats, down to `le="1.0"`: another spelling would be another series.

/// Adds `_total` to the families of counters, and omits `# UNIT` and `# EOF`.
pub(super) fn from_open_metrics(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    // The encoder writes the help of a family before its type.
    let mut help = "";
    for line in open_metrics.lines() {
        let split = |keyword| line.strip_prefix(keyword)?.split_once(' ');
        if let Some((_name, rest)) = split("# HELP ") {
            help = rest;
        } else if let Some((name, kind)) = split("# TYPE ") {
            let suffix = if kind == "counter" { "_total" } else { "" };
            text.extend(["# HELP ", name, suffix, " ", help, "\n"]);
            text.extend(["# TYPE ", name, suffix, " ", kind, "\n"]);
        } else if !line.starts_with('#') {
            text.extend([line, "\n"]);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::gauge::Gauge;
    use prometheus_client::metrics::histogram::Histogram;
    use prometheus_client::registry::{Registry, Unit};

    use super::from_open_metrics;

    #[test]
    fn converts_what_the_encoder_writes() {
        let mut registry = Registry::default();
        registry.register_with_unit("a", "Sent", Unit::Bytes, Counter::<u64>::default());
        registry.register("b", "Open now", Gauge::<i64>::default());
        registry.register("c", "Time", Histogram::new([1.0]));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        let want = "# HELP a_bytes_total Sent.\n# TYPE a_bytes_total counter\na_bytes_total 0\n\
                    # HELP b Open now.\n# TYPE b gauge\nb 0\n\
                    # HELP c Time.\n# TYPE c histogram\nc_sum 0.0\nc_count 0\n\
                    c_bucket{le=\"1.0\"} 0\nc_bucket{le=\"+Inf\"} 0\n";
        assert_eq!(from_open_metrics(&text), want);
    }
}
