//! Certificates in `meridian status`: those that the control plane orders, and those of nodes.

use std::time::Duration;

use meridian_control_wire::node_problem::NodeProblem;
use meridian_control_wire::replica_status::CertificateStatus;
use meridian_control_wire::seed::Timestamp;
use meridian_support::table::Table;

const DAY: Duration = Duration::from_hours(24);
/// How long before its expiry a node certificate is reported, here and in the node's log.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * DAY.as_secs());
/// Max names in one line.
const MAX_LISTED: usize = 3;

/// Formats the expiry and the order failures of the certificates that need an operator; with `all`,
/// of every certificate.
pub(crate) fn format_acme(certificates: &[CertificateStatus], all: bool) -> String {
    let needs_attention = |cert: &&CertificateStatus| {
        all || cert.failure.is_some() || cert.expires.is_none() || !cert.left_out.is_empty()
    };
    let shown: Vec<_> = certificates.iter().filter(needs_attention).collect();
    if shown.is_empty() {
        return String::new();
    }
    let mut table = Table::default()
        .text_col("certificate of")
        .text_col("hosts")
        .text_col("expires")
        .text_col("last order")
        .text_col("next order");
    for cert in &shown {
        let time = |time: Option<Timestamp>, default: &str| {
            time.map_or_else(|| default.to_owned(), |time| time.to_string())
        };
        let expires = time(cert.expires, "there is none");
        let failed = if cert.failure.is_some() { ", failed" } else { "" };
        let last = format!("{}{failed}", time(cert.last_order, "-"));
        let next = if cert.ordering { "running".to_owned() } else { time(cert.next, "now") };
        table.add_row([cert.site.clone(), format_names(&cert.names), expires, last, next]);
    }
    let failures = shown.iter().filter_map(|cert| {
        Some(format!("\n{}: no new certificate: {}", cert.site, shorten(cert.failure.as_ref()?)))
    });
    let left_out = shown.iter().filter(|cert| !cert.left_out.is_empty()).map(|cert| {
        let reason = cert
            .rejection
            .as_ref()
            .map(|reason| format!(": {}", shorten(reason)))
            .unwrap_or_default();
        format!(
            "\n{}: the CA cannot validate {}, which has no certificate{reason}",
            cert.site,
            format_names(&cert.left_out)
        )
    });
    let cnames = shown.iter().filter(|cert| !cert.cnames.is_empty()).map(|cert| {
        let records: Vec<_> = cert.cnames.iter().map(ToString::to_string).collect();
        format!(
            "\n{}: orders and renewals need these DNS records:\n  {}",
            cert.site,
            records.join("\n  ")
        )
    });
    format!("\n{table}{}", failures.chain(left_out).chain(cnames).collect::<String>())
}

/// Formats the expiry of the node certificates that are due for renewal; with `all`, of every one.
/// `now` is the Unix time.
pub(crate) fn format_node_expiry<'n>(
    nodes: impl Iterator<Item = (&'n str, Timestamp)>,
    now: Duration,
    all: bool,
) -> String {
    let shown = nodes.filter(|(_, expires)| all || expires.remaining(now) < EXPIRY_WARNING);
    let shown: Vec<String> = shown.map(|(name, expires)| format!("{name} {expires}")).collect();
    if shown.is_empty() {
        return String::new();
    }
    format!("\nnode certificates expire: {}\n", shown.join(", "))
}

/// Cuts a reason like the message of a problem. Earlier versions stored much longer ones.
fn shorten(reason: &str) -> String {
    NodeProblem::new("", "", reason).message
}

/// Formats the first `MAX_LISTED` names, and the number of the remaining ones.
fn format_names(names: &[String]) -> String {
    let shown = names.get(..MAX_LISTED).unwrap_or(names).join(", ");
    match names.len().saturating_sub(MAX_LISTED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::replica_status::CertificateStatus;
    use meridian_control_wire::seed::Timestamp;

    use super::{DAY, format_acme, format_node_expiry};

    #[test]
    fn shows_which_nodes_need_a_new_certificate() {
        let now = DAY * 20_000;
        let nodes = [("fra-1", 400_u32), ("iad-1", 29)];
        let shown = |all| {
            let nodes = nodes.map(|(name, days)| (name, Timestamp::from_unix(now + DAY * days)));
            format_node_expiry(nodes.into_iter(), now, all)
        };
        assert_eq!(shown(false), "\nnode certificates expire: iad-1 2024-11-02T00:00:00Z\n");
        assert!(shown(true).contains("fra-1 "));
        assert_eq!(format_node_expiry([].into_iter(), now, true), "");
    }

    #[test]
    fn shows_what_needs_an_operator() {
        let moment = |text: &str| Some(text.parse().unwrap());
        let fine = CertificateStatus {
            site: "shop".to_owned(),
            names: vec!["shop.example".to_owned()],
            expires: moment("2027-03-01T00:00:00Z"),
            next: moment("2027-02-01T00:00:00Z"),
            ..CertificateStatus::default()
        };
        let failure = Some("blog.example: check its DNS records".to_owned());
        let names = vec!["blog.example".to_owned()];
        let failed = CertificateStatus { site: "blog".to_owned(), names, failure, ..fine.clone() };
        let local = CertificateStatus { left_out: vec!["localhost".to_owned()], ..fine.clone() };
        assert_eq!(format_acme(std::slice::from_ref(&fine), false), "");
        assert!(format_acme(std::slice::from_ref(&fine), true).contains("2027-03-01T00:00:00Z"));
        let some = format_acme(&[fine, failed], false);
        assert!(some.ends_with("\nblog: no new certificate: blog.example: check its DNS records"));
        assert!(!some.contains("shop"), "{some}");
        assert!(format_acme(&[local], false).contains("cannot validate localhost"));
    }
}
