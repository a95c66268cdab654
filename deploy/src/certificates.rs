//! Certificates in `meridian status`: those that the control plane orders, and those of nodes.

use std::time::Duration;

use meridian_control_wire::replica_status::CertificateStatus;
use meridian_control_wire::seed::Timestamp;

use crate::table::Table;

const DAY: Duration = Duration::from_secs(86_400);
/// The time before the end of a node's certificate in which its log reminds of it, too.
const SOON: Duration = Duration::from_secs(30 * DAY.as_secs());
/// Names in one line.
const SHOWN: usize = 3;

/// When each certificate expires, and why orders failed: all of them, or those that need an operator.
pub(crate) fn table(certificates: &[CertificateStatus], all: bool) -> String {
    let needs_care = |one: &&CertificateStatus| {
        all || one.failure.is_some() || one.expires.is_none() || !one.left_out.is_empty()
    };
    let shown: Vec<_> = certificates.iter().filter(needs_care).collect();
    if shown.is_empty() {
        return String::new();
    }
    let mut table = Table::default()
        .words("certificate of")
        .words("hosts")
        .words("expires")
        .words("next order");
    for one in &shown {
        let moment = |moment: Option<Timestamp>, none: &str| {
            moment.map_or_else(|| none.to_owned(), |moment| moment.to_string())
        };
        let (expires, next) = (moment(one.expires, "there is none"), moment(one.next, "now"));
        table.row([one.site.clone(), some(&one.names), expires, next]);
    }
    let failures = shown.iter().filter_map(|one| {
        Some(format!("\n{}: no new certificate: {}", one.site, one.failure.as_ref()?))
    });
    let left_out = shown.iter().filter(|one| !one.left_out.is_empty()).map(|one| {
        let why = one.rejection.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        format!(
            "\n{}: the CA cannot validate {}, which has no certificate{why}",
            one.site,
            some(&one.left_out)
        )
    });
    let cnames = shown.iter().filter(|one| !one.cnames.is_empty()).map(|one| {
        let records: Vec<_> = one.cnames.iter().map(ToString::to_string).collect();
        format!(
            "\n{}: orders and renewals need these DNS records:\n  {}",
            one.site,
            records.join("\n  ")
        )
    });
    format!("\n{table}{}", failures.chain(left_out).chain(cnames).collect::<String>())
}

/// When the certificates expire by which these nodes know each other: all of them, or those that have to be renewed
/// `now`, given as the time since 1970.
pub(crate) fn of_nodes<'n>(
    nodes: impl Iterator<Item = (&'n str, Timestamp)>,
    now: Duration,
    all: bool,
) -> String {
    let shown = nodes.filter(|(_, expires)| all || expires.remaining(now) < SOON);
    let shown: Vec<String> = shown.map(|(name, expires)| format!("{name} {expires}")).collect();
    if shown.is_empty() {
        return String::new();
    }
    format!("\nnode certificates expire: {}\n", shown.join(", "))
}

/// The first names, and how many more there are.
fn some(names: &[String]) -> String {
    let shown = names.get(..SHOWN).unwrap_or(names).join(", ");
    match names.len().saturating_sub(SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::replica_status::CertificateStatus;
    use meridian_control_wire::seed::Timestamp;

    use super::{DAY, of_nodes, table};

    #[test]
    fn shows_which_nodes_need_a_new_certificate() {
        let now = DAY * 20_000;
        let nodes = [("fra-1", 400_u32), ("iad-1", 29)];
        let shown = |all| {
            let nodes = nodes.map(|(name, days)| (name, Timestamp::from_unix(now + DAY * days)));
            of_nodes(nodes.into_iter(), now, all)
        };
        assert_eq!(shown(false), "\nnode certificates expire: iad-1 2024-11-02T00:00:00Z\n");
        assert!(shown(true).contains("fra-1 "));
        assert_eq!(of_nodes([].into_iter(), now, true), "");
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
        assert_eq!(table(std::slice::from_ref(&fine), false), "");
        assert!(table(std::slice::from_ref(&fine), true).contains("2027-03-01T00:00:00Z"));
        let some = table(&[fine, failed], false);
        assert!(some.ends_with("\nblog: no new certificate: blog.example: check its DNS records"));
        assert!(!some.contains("shop"), "{some}");
        assert!(table(&[local], false).contains("cannot validate localhost"));
    }
}
