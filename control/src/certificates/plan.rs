//! Decides the next step for the certificate of a site: a pure function of the registers and the
//! time.
//!
//! # Invariants
//! - At most [`MAX_DUPLICATES`] certificates for the same names in a week, regardless of the CA's
//!   renewal window.
//! - An open order is finished before another one begins, unless its site has other names now,
//!   another CA, has switched to or from DNS-01, or the order has failed for hours.

use meridian_control_tls::site_tls::SiteCertificate;

use crate::certificates::records::{Order, Seconds, SiteState, hash_names};

const MINUTE: Seconds = 60;
const HOUR: Seconds = 60 * MINUTE;
const DAY: Seconds = 24 * HOUR;
/// The window of the CAs' rate limits.
pub(crate) const WEEK: Seconds = 7 * DAY;

/// Delays after consecutive failures; the last one repeats.
const BACKOFF: [Seconds; 5] = [MINUTE, 10 * MINUTE, HOUR, 6 * HOUR, DAY];

/// An approaching expiry shortens the backoff down to this. Let's Encrypt allows five failed
/// validations per hour.
const MIN_URGENT_BACKOFF: Seconds = 15 * MINUTE;

/// Max certificates for the same names per week. CAs allow five: one is left for an emergency.
const MAX_DUPLICATES: usize = 4;
/// Max certificates per site and week, for a site whose names keep changing.
pub(crate) const MAX_PER_SITE: usize = 30;

/// A certificate with a shorter lifetime than this is renewed after half of it, not two thirds.
const SHORT_LIFETIME: Seconds = 10 * DAY;

/// The next action for the certificate of a site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Do nothing before this time.
    Wait(Seconds),
    /// Generate a key, and store it with the names of a new order.
    StartOrder,
    /// Continue the order at the CA.
    ContinueOrder,
    /// Fetch the renewal window from the CA.
    PollWindow,
    /// Record that a site no longer needs a certificate, or that it needs one again.
    UpdateUnwanted,
    /// Forget which hosts the CA has rejected, so that they are ordered again.
    RetryRejected,
    /// Delete the records of a site that no longer needs a certificate.
    Delete,
}

/// The next step for `site` at `now`. `other_issuances` is when other sites got certificates for the same names.
pub(crate) fn next_step(site: &SiteState, other_issuances: &[Seconds], now: Seconds) -> Step {
    let rejected = site.order.rejected.as_ref().filter(|_| !site.rejected.is_empty());
    // Do not retry rejected hosts while an order is open or failing: changing the names would reset
    // its backoff.
    let is_settled = site.order.open.is_none() && site.order.failure.is_none();
    let rejected = rejected.filter(|_| is_settled || site.names.is_empty());
    let Some(rejected) = rejected else { return next_for_names(site, other_issuances, now) };
    let retry = plausible_deadline(rejected.at.saturating_add(DAY), now);
    match next_for_names(site, other_issuances, now) {
        _ if retry <= now => Step::RetryRejected,
        Step::Wait(at) => Step::Wait(at.min(retry)),
        step => step,
    }
}

fn next_for_names(site: &SiteState, other_issuances: &[Seconds], now: Seconds) -> Step {
    let order = &site.order;
    if site.names.is_empty() {
        return next_for_unwanted(site, now);
    }
    if order.unwanted_since.is_some() {
        return Step::UpdateUnwanted;
    }
    let is_same = site.matches_last_order() && order.open.as_ref() == site.current_order();
    let not_before = plausible_deadline(order.not_before, now);
    if is_same && order.open.is_some() {
        return if not_before <= now { Step::ContinueOrder } else { Step::Wait(not_before) };
    }
    // Changed names or another CA justify an early retry, but a script that keeps changing them
    // must not flood the CA.
    let after_failure =
        order.failure.as_ref().map_or(0, |failure| failure.at.saturating_add(MINUTE));
    let retry = if is_same { not_before } else { plausible_deadline(after_failure, now) };
    let start_at = renewal_time(site).max(retry).max(rate_limit_end(site, other_issuances, now));
    if start_at <= now {
        return Step::StartOrder;
    }
    let id = site.current_certificate().and_then(|certificate| certificate.renewal_id.as_ref());
    match order.ask_window {
        at if id.is_none() || at >= start_at => Step::Wait(start_at),
        at if at <= now => Step::PollWindow,
        at => Step::Wait(at),
    }
}

/// Returns `until`, or 0 if it is further ahead than the max backoff. In that case the clock of an
/// earlier leader was ahead, maybe by years, and waiting would let certificates expire.
fn plausible_deadline(until: Seconds, now: Seconds) -> Seconds {
    if until > now.saturating_add(DAY + HOUR) { 0 } else { until }
}

/// When the certificate of a site is due for renewal: 0 if it has none from this CA for all of its
/// names.
pub(crate) fn renewal_time(site: &SiteState) -> Seconds {
    let Some(certificate) = site.current_certificate() else { return 0 };
    if !site.names.iter().all(|name| certificate.names.contains(name)) {
        return 0;
    }
    schedule_renewal(site, certificate)
}

/// Whether a new certificate would lack a host of the current one, which is not due for renewal.
pub(crate) fn drops_hosts_early(site: &SiteState, now: Seconds) -> bool {
    site.certificate.as_ref().is_some_and(|certificate| {
        now < schedule_renewal(site, certificate)
            && certificate.names.iter().any(|name| !site.names.contains(name))
    })
}

fn schedule_renewal(site: &SiteState, certificate: &SiteCertificate) -> Seconds {
    let lifetime = certificate.expires.saturating_sub(certificate.valid_from);
    // Renew at 90% of the lifetime at the latest, even if the CA suggests a later window.
    let latest = certificate.expires.saturating_sub(lifetime / 10);
    let window = site.order.window.as_ref();
    match window.filter(|window| Some(&window.of) == certificate.renewal_id.as_ref()) {
        Some(window) => window.at.min(latest),
        None if lifetime < SHORT_LIFETIME => certificate.valid_from + lifetime / 2,
        None => certificate.valid_from + lifetime / 3 * 2,
    }
}

/// When the rate limits allow another certificate.
pub(crate) fn rate_limit_end(
    site: &SiteState,
    other_issuances: &[Seconds],
    now: Seconds,
) -> Seconds {
    let names = hash_names(&site.names);
    let issued = site.order.issued.iter();
    let duplicates = issued.clone().filter(|entry| entry.names == names).map(|entry| entry.at);
    let duplicates = duplicates.chain(other_issuances.iter().copied()).collect();
    next_free_slot(duplicates, MAX_DUPLICATES, now).max(next_free_slot(
        issued.map(|entry| entry.at).collect(),
        MAX_PER_SITE,
        now,
    ))
}

/// The earliest time at which fewer than `max` of `times` are within the last week.
fn next_free_slot(mut times: Vec<Seconds>, max: usize, now: Seconds) -> Seconds {
    times.retain(|at| at.saturating_add(WEEK) > now);
    times.sort_unstable();
    let first = times.len().checked_sub(max).and_then(|excess| times.get(excess));
    first.map_or(0, |at| at + WEEK)
}

/// The next step for a site that needs no certificate. A removed site may be added again, so its
/// certificate and its issuance count are retained for a week.
fn next_for_unwanted(site: &SiteState, now: Seconds) -> Step {
    if site.is_fallback || (site.order == Order::default() && site.certificate.is_none()) {
        return Step::Wait(Seconds::MAX);
    }
    // Ignore a time in the future: it was written by a leader whose clock was ahead.
    match site.order.unwanted_since.filter(|since| *since <= now + HOUR) {
        None => Step::UpdateUnwanted,
        Some(since) if since + WEEK > now => Step::Wait(since + WEEK),
        Some(_) => Step::Delete,
    }
}

/// The delay after `failures` consecutive failures: at most a tenth of the time until the current
/// certificate `expires`. After the expiry it grows again, since the site may be abandoned.
pub(crate) fn backoff(failures: u32, expires: Option<Seconds>, now: Seconds) -> Seconds {
    let index = usize::try_from(failures.saturating_sub(1)).unwrap_or(usize::MAX);
    let max = expires.map_or(DAY, |expires| (expires.abs_diff(now) / 10).max(MIN_URGENT_BACKOFF));
    BACKOFF.get(index).copied().unwrap_or(DAY).min(max)
}

/// The delay for a `Retry-After`. [`plausible_deadline`] would ignore a longer one.
pub(crate) fn clamp_retry_after(retry_after: Seconds) -> Seconds {
    retry_after.clamp(MINUTE, DAY)
}

/// A random time between `start` and `end`.
pub(crate) fn random_time(start: Seconds, end: Seconds, random: u64) -> Seconds {
    start + random % end.saturating_sub(start).max(1)
}

/// When to fetch the renewal window again: after the CA's `Retry-After`, clamped to between an hour
/// and a day.
pub(crate) fn next_window_poll(polled_at: Seconds, retry_after: Option<Seconds>) -> Seconds {
    polled_at + retry_after.unwrap_or(6 * HOUR).clamp(HOUR, DAY)
}

#[cfg(test)]
mod tests {
    use meridian_control_tls::site_tls::{PrivateKeyPem, SiteCertificate};

    use super::*;
    use crate::certificates::records::{Issuance, OpenOrder, OrderFailure, RenewalWindow};

    /// A Tuesday, when the certificate of these tests was issued.
    const NOW: Seconds = 1_800_000_000;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    fn open(url: Option<&str>) -> Option<OpenOrder> {
        let url = url.map(str::to_owned);
        Some(OpenOrder { key: PrivateKeyPem("k".to_owned()), url, directory: None })
    }

    fn certificate(days: u64) -> Option<SiteCertificate> {
        Some(SiteCertificate {
            names: names(&["a.example", "b.example"]),
            chain: String::new(),
            key: PrivateKeyPem(String::new()),
            valid_from: NOW,
            expires: NOW + days * DAY,
            renewal_id: Some("id".to_owned()),
            directory: None,
        })
    }

    fn issued(hosts: &[&str], at: Seconds) -> Issuance {
        Issuance { names: hash_names(&names(hosts)), at }
    }

    fn site(order: Order, certificate: Option<SiteCertificate>) -> SiteState {
        let names = names(&["a.example"]);
        SiteState { names, order, certificate, ..SiteState::default() }
    }

    fn settled() -> Order {
        Order { names: names(&["a.example"]), ask_window: Seconds::MAX, ..Order::default() }
    }

    fn window(of: &str, at: Seconds) -> Option<RenewalWindow> {
        Some(RenewalWindow { of: of.to_owned(), start: at, end: at, at })
    }

    #[test]
    fn decides_by_registers_and_time() {
        let failure = Some(OrderFailure { at: NOW, why: "x".to_owned() });
        let failed = Order { failures: 2, not_before: NOW + 9, failure, ..settled() };
        let rows = [
            ("a new site", site(Order::default(), None), 0, Step::StartOrder),
            (
                "the key is stored",
                site(Order { open: open(None), ..settled() }, None),
                0,
                Step::ContinueOrder,
            ),
            (
                "the CA has the order",
                site(Order { open: open(Some("u")), ..settled() }, None),
                0,
                Step::ContinueOrder,
            ),
            (
                "it cannot be reached",
                site(Order { open: open(Some("u")), ..failed.clone() }, None),
                8,
                Step::Wait(NOW + 9),
            ),
            (
                "other names than the open order",
                site(Order { names: names(&["x"]), open: open(Some("u")), ..settled() }, None),
                0,
                Step::StartOrder,
            ),
            ("after a failure", site(failed.clone(), None), 8, Step::Wait(NOW + 9)),
            ("the pause has passed", site(failed.clone(), None), 9, Step::StartOrder),
            (
                "other names after a failure",
                site(Order { names: names(&["x"]), ..failed }, None),
                9,
                Step::Wait(NOW + MINUTE),
            ),
            (
                "after a leader whose clock was ahead",
                site(Order { not_before: NOW + 2 * DAY, ..settled() }, None),
                0,
                Step::StartOrder,
            ),
            (
                "the same with an open order",
                site(Order { open: open(None), not_before: NOW + 2 * DAY, ..settled() }, None),
                0,
                Step::ContinueOrder,
            ),
            ("90 days", site(settled(), certificate(90)), 0, Step::Wait(NOW + 60 * DAY)),
            ("it is due", site(settled(), certificate(90)), 60 * DAY, Step::StartOrder),
            ("6 days", site(settled(), certificate(6)), 0, Step::Wait(NOW + 3 * DAY)),
            (
                "its window",
                site(Order { window: window("id", NOW + 7), ..settled() }, certificate(90)),
                0,
                Step::Wait(NOW + 7),
            ),
            (
                "the window of an earlier certificate",
                site(Order { window: window("old", NOW), ..settled() }, certificate(90)),
                0,
                Step::Wait(NOW + 60 * DAY),
            ),
            (
                "a window after its end",
                site(Order { window: window("id", NOW + 99 * DAY), ..settled() }, certificate(90)),
                0,
                Step::Wait(NOW + 81 * DAY),
            ),
            (
                "time to ask for a window",
                site(Order { ask_window: NOW, ..settled() }, certificate(90)),
                0,
                Step::PollWindow,
            ),
            (
                "later",
                site(Order { ask_window: NOW + 5, ..settled() }, certificate(90)),
                0,
                Step::Wait(NOW + 5),
            ),
        ];
        for (what, site, later, want) in rows {
            assert_eq!(next_step(&site, &[], NOW + later), want, "{what}");
        }
    }

    #[test]
    fn a_name_that_is_missing_is_ordered_at_once() {
        let more = SiteState {
            names: names(&["a.example", "c.example"]),
            ..site(settled(), certificate(90))
        };
        assert_eq!(next_step(&more, &[], NOW), Step::StartOrder);
        let fewer = SiteState { names: names(&["b.example"]), ..site(settled(), certificate(90)) };
        assert_eq!(next_step(&fewer, &[], NOW), Step::Wait(NOW + 60 * DAY));
    }

    #[test]
    fn another_ca_is_asked_at_once() {
        let step = |order: Order, certificate: Option<SiteCertificate>| {
            let site = SiteState { directory: "new".to_owned(), ..site(order, certificate) };
            next_step(&site, &[], NOW)
        };
        let rows = [(None, Step::Wait(NOW + 60 * DAY)), (Some("old"), Step::StartOrder)];
        for (directory, want) in rows {
            let mut other = certificate(90).unwrap();
            other.directory = directory.map(str::to_owned);
            assert_eq!(step(settled(), Some(other)), want, "a certificate of {directory:?}");
        }
        for (directory, want) in [("new", Step::ContinueOrder), ("old", Step::StartOrder)] {
            let mut open = open(Some("u")).unwrap();
            open.directory = Some(directory.to_owned());
            let order = Order { open: Some(open), ..settled() };
            assert_eq!(step(order, None), want, "an order at {directory}");
        }
    }

    #[test]
    fn never_more_than_four_for_the_same_names_in_a_week() {
        let now = NOW + 10;
        let stale = |issued| {
            site(Order { window: window("id", NOW - DAY), issued, ..settled() }, certificate(90))
        };
        let of = |count: u64| (0..count).map(|n| issued(&["a.example"], NOW + n)).collect();
        assert_eq!(next_step(&stale(of(3)), &[], now), Step::StartOrder);
        assert_eq!(next_step(&stale(of(4)), &[], now), Step::Wait(NOW + WEEK));
        assert_eq!(next_step(&stale(of(4)), &[], NOW + WEEK), Step::StartOrder);
        assert_eq!(
            next_step(&stale(of(2)), &[NOW, NOW + 1], now),
            Step::Wait(NOW + WEEK),
            "of other sites"
        );
        let other = (0..4).map(|n| issued(&["b.example"], NOW + n)).collect();
        assert_eq!(next_step(&stale(other), &[], now), Step::StartOrder);
        let changing = (0..30).map(|n| issued(&[&format!("{n}.example")], NOW)).collect();
        assert_eq!(next_step(&stale(changing), &[], now), Step::Wait(NOW + WEEK));
    }

    #[test]
    fn a_removed_site_is_forgotten_after_a_week() {
        let since = |unwanted_since| {
            site(Order { unwanted_since, ..settled() }, certificate(90)) // issued long ago
        };
        let gone = |unwanted_since| SiteState { names: Vec::new(), ..since(unwanted_since) };
        let fallback = SiteState { is_fallback: true, ..gone(Some(0)) };
        assert_eq!(next_step(&fallback, &[], 2 * WEEK), Step::Wait(u64::MAX));
        assert_eq!(next_step(&gone(None), &[], NOW), Step::UpdateUnwanted);
        assert_eq!(next_step(&gone(Some(NOW)), &[], NOW), Step::Wait(NOW + WEEK));
        assert_eq!(next_step(&gone(Some(NOW)), &[], NOW + WEEK), Step::Delete);
        assert_eq!(
            next_step(&gone(Some(NOW + DAY)), &[], NOW),
            Step::UpdateUnwanted,
            "a clock was ahead"
        );
        assert_eq!(next_step(&since(Some(NOW)), &[], NOW), Step::UpdateUnwanted, "it is back");
        assert_eq!(next_step(&SiteState::default(), &[], NOW), Step::Wait(Seconds::MAX));
    }

    #[test]
    fn pauses_grow_to_a_day() {
        let pauses: Vec<_> = (1..=7).map(|failures| backoff(failures, None, NOW)).collect();
        assert_eq!(pauses, [MINUTE, 10 * MINUTE, HOUR, 6 * HOUR, DAY, DAY, DAY]);
        assert_eq!([random_time(5, 5, 9), random_time(5, 8, 9), random_time(9, 5, 3)], [5, 5, 9]);
        let asked = [None, Some(1), Some(9 * DAY)].map(|wish| next_window_poll(0, wish));
        assert_eq!(asked, [6 * HOUR, HOUR, DAY]);
    }
}
