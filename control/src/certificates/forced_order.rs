//! The order that an operator requests. It skips the backoff and the renewal time, but not the
//! rate limits.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_config::timestamp;

use crate::certificates::plan::rate_limit_end;
use crate::certificates::records::{Order, RecordError, Seconds, SiteState, hash_names};

/// The order to store for the site `name`, and the revision that it replaces. There is none if an
/// order is running.
pub(crate) fn plan_forced_order(
    sites: &BTreeMap<String, Result<SiteState, RecordError>>,
    name: &str,
    now: Seconds,
) -> Result<(Option<Order>, Option<u64>), String> {
    let site = sites.get(name).map(Result::as_ref).transpose().map_err(ToString::to_string)?;
    let site = site.filter(|site| !site.names.is_empty() || !site.rejected.is_empty());
    let site = site.ok_or_else(|| {
        format!("no site {name} has certificate = \"acme\" and a host that a CA can validate")
    })?;
    if site.is_ordering() {
        return Ok((None, site.order_revision));
    }
    let names = hash_names(&site.names);
    let others = sites.iter().filter(|(other, _)| *other != name).flat_map(|(_, other)| other);
    let duplicates = others.flat_map(|other| &other.order.issued).filter(|old| old.names == names);
    let duplicates: Vec<Seconds> = duplicates.map(|old| old.at).collect();
    let allowed_at = rate_limit_end(site, &duplicates, now);
    if allowed_at > now {
        let time = timestamp::format_seconds(Duration::from_secs(allowed_at));
        return Err(format!("{name} has had too many certificates in 7 days: wait until {time}"));
    }
    let order = site.open_order().map_err(|error| error.to_string())?;
    Ok((Some(Order { failure: None, rejected: None, ..order }), site.order_revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::plan::{Step, WEEK, next_step};
    use crate::certificates::records::{Issuance, OrderFailure};

    const NOW: Seconds = 1_800_000_000;

    fn plan(site: &SiteState) -> Result<Option<Order>, String> {
        let sites = BTreeMap::from([("shop".to_owned(), Ok(site.clone()))]);
        plan_forced_order(&sites, "shop", NOW).map(|(order, _)| order)
    }

    #[test]
    fn skips_the_backoff_but_not_the_rate_limit() {
        let names = vec!["shop.example".to_owned()];
        let failure = Some(OrderFailure { at: NOW, why: String::new() });
        let order =
            Order { names: names.clone(), failure, not_before: NOW + 3_600, ..Order::default() };
        let mut site = SiteState { names, order, ..SiteState::default() };
        assert_eq!(next_step(&site, &[], NOW), Step::Wait(NOW + 3_600));
        let forced = SiteState { order: plan(&site).unwrap().unwrap(), ..site.clone() };
        assert_eq!(next_step(&forced, &[], NOW), Step::ContinueOrder);
        assert_eq!(plan(&forced), Ok(None));

        let issuance = Issuance { names: hash_names(&site.names), at: NOW - WEEK / 2 };
        site.order.issued = vec![issuance; 4];
        assert!(plan(&site).unwrap_err().contains("too many certificates"));
        assert!(plan(&SiteState::default()).unwrap_err().starts_with("no site shop"));
    }
}
