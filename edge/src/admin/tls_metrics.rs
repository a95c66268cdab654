//! Metrics of HTTPS and HTTP/3: connections, handshakes, and how long certificates are valid.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use meridian_edge_http::http3::shared::{HandshakeOutcome, Http3Shared};
use meridian_edge_proxy::tls::{Tls, TlsHandshakeOutcome, unix_time};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use crate::admin::series_limit::OTHER;

pub(crate) fn encode(
    tls: &Tls,
    max_names: usize,
    now: SystemTime,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let metric = encoder.encode_descriptor(
        "edge_tls_connections",
        "Open client connections over TLS, which are also in edge_connections",
        None,
        MetricType::Gauge,
    )?;
    ConstGauge::new(tls.connections.load(Ordering::Relaxed)).encode(metric)?;
    let mut metric = encoder.encode_descriptor(
        "edge_tls_handshakes",
        "TLS handshakes by result. A rise of no_certificate: a DNS name without a certificate \
         points here. Of handshake_timeout: slow or hostile clients, or too little CPU. Of \
         failed: clients that do not trust the CA of a certificate, or only support old TLS \
         versions",
        None,
        MetricType::Counter,
    )?;
    for (outcome, count) in TlsHandshakeOutcome::ALL.iter().zip(&tls.handshakes) {
        let labels = [("result", outcome.token())];
        ConstCounter::new(count.load(Ordering::Relaxed)).encode(metric.encode_family(&labels)?)?;
    }
    let mut metric = encoder.encode_descriptor(
        "edge_certificate_validity",
        "Time until the certificate served for a name expires; negative if expired. Below a third \
         of its lifetime: it was not renewed",
        Some(&Unit::Seconds),
        MetricType::Gauge,
    )?;
    let now = unix_time(now).as_secs_f64();
    let mut expiries: Vec<_> = tls.names.expiries().into_iter().collect();
    if expiries.len() > max_names {
        // Keep the names that expire first, since alerts need them.
        expiries.sort_by_key(|(_, expires)| *expires);
        let other = expiries.drain(max_names..).next();
        expiries.extend(other.map(|(_, expires)| (OTHER.to_owned(), expires)));
    }
    for (name, expires) in expiries {
        let labels = [("name", name.as_str())];
        ConstGauge::new(expires.as_secs_f64() - now).encode(metric.encode_family(&labels)?)?;
    }
    tls.http3.as_ref().map_or(Ok(()), |http3| encode_http3(http3, encoder))
}

/// Writes the remaining validity of this node's certificate. `expires` is a Unix time.
pub(crate) fn encode_node_certificate(
    expires: Duration,
    now: SystemTime,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let metric = encoder.encode_descriptor(
        "edge_own_certificate_validity",
        "Time until the mTLS certificate of this node expires; negative if expired. Below 30 days: \
         renew it, or the nodes will reject each other",
        Some(&Unit::Seconds),
        MetricType::Gauge,
    )?;
    ConstGauge::new(expires.as_secs_f64() - unix_time(now).as_secs_f64()).encode(metric)
}

fn encode_http3(http3: &Http3Shared, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let metric = encoder.encode_descriptor(
        "edge_http3_connections",
        "Open client connections over HTTP/3, which are also in edge_connections",
        None,
        MetricType::Gauge,
    )?;
    ConstGauge::new(http3.connections.load(Ordering::Relaxed)).encode(metric)?;
    let mut metric = encoder.encode_descriptor(
        "edge_http3_handshakes",
        "Attempts to connect over HTTP/3 by result. A rise of address_unproven: many clients at \
         once, or a flood with spoofed addresses. Of refused: accept.max_connections is reached; \
         these clients use TCP. Of handshake_timeout: a firewall that lets datagrams pass in one \
         direction",
        None,
        MetricType::Counter,
    )?;
    for (outcome, count) in HandshakeOutcome::ALL.iter().zip(&http3.handshakes) {
        let labels = [("result", outcome.label())];
        ConstCounter::new(count.load(Ordering::Relaxed)).encode(metric.encode_family(&labels)?)?;
    }
    let mut metric = encoder.encode_descriptor(
        "edge_http3_moved_datagrams",
        "Datagrams of clients whose address has changed, forwarded to the core that has their \
         connection. A rise of dropped: that core is overloaded",
        None,
        MetricType::Counter,
    )?;
    for (result, count) in [("handed_over", &http3.handed_over), ("dropped", &http3.dropped)] {
        let labels = [("result", result)];
        ConstCounter::new(count.load(Ordering::Relaxed)).encode(metric.encode_family(&labels)?)?;
    }
    Ok(())
}
