//! What to do next for the certificate of a site: a pure function of the registers and the time.
//!
//! # Invariants
//! - At most [`MAX_SAME`] certificates for the same names in a week, whatever the CA's window says.
//! - An open order is finished before another one begins, unless its site has other names now, another CA, has
//!   switched to or from DNS-01, or the order has failed for hours.

use crate::certificates::records::{Order, Seconds, Site, fingerprint};

const MINUTE: Seconds = 60;
const HOUR: Seconds = 60 * MINUTE;
const DAY: Seconds = 24 * HOUR;
/// The time for which certificates are counted, as CAs do.
pub(crate) const WEEK: Seconds = 7 * DAY;

/// Pauses after failures in a row; the last one repeats.
const PAUSES: [Seconds; 5] = [MINUTE, 10 * MINUTE, HOUR, 6 * HOUR, DAY];

/// The expiry shortens pauses down to this. Let's Encrypt allows five failed validations per hour.
const MIN_URGENT_PAUSE: Seconds = 15 * MINUTE;

/// Certificates for the same names in a week. CAs allow five: one is left for an emergency.
const MAX_SAME: usize = 4;
/// Certificates of one site in a week, for a site whose names change again and again.
pub(crate) const MAX_OF_SITE: usize = 30;

/// A certificate that is valid for less is renewed after half of its lifetime, not two thirds.
const SHORT: Seconds = 10 * DAY;

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing before this time.
    Wait(Seconds),
    /// Make a key, and store it with the names of a new order.
    Begin,
    /// Go on with the order at the CA.
    Proceed,
    /// Ask the CA when to renew the certificate.
    AskWindow,
    /// Store since when a site needs no certificate, or that it needs one again.
    Note,
    /// Forget which hosts the CA has rejected, so that they are ordered again.
    RetryRejected,
    /// Forget a site that needs no certificate any more.
    Forget,
}

/// The next step for `site` at `now`. `elsewhere` is when other sites got certificates for the same names.
pub(crate) fn next(site: &Site, elsewhere: &[Seconds], now: Seconds) -> Step {
    let rejected = site.order.rejected.as_ref().filter(|_| !site.rejected.is_empty());
    // Other names would restart the backoff of a failing order.
    let is_settled = site.order.open.is_none() && site.order.failure.is_none();
    let rejected = rejected.filter(|_| is_settled || site.names.is_empty());
    let Some(rejected) = rejected else { return next_for_names(site, elsewhere, now) };
    let retry = credible(rejected.at.saturating_add(DAY), now);
    match next_for_names(site, elsewhere, now) {
        _ if retry <= now => Step::RetryRejected,
        Step::Wait(at) => Step::Wait(at.min(retry)),
        step => step,
    }
}

fn next_for_names(site: &Site, elsewhere: &[Seconds], now: Seconds) -> Step {
    let order = &site.order;
    if site.names.is_empty() {
        return unwanted(site, now);
    }
    if order.unwanted_since.is_some() {
        return Step::Note;
    }
    let is_same = site.is_as_ordered() && order.open.as_ref() == site.order_at_ca();
    let not_before = credible(order.not_before, now);
    if is_same && order.open.is_some() {
        return if not_before <= now { Step::Proceed } else { Step::Wait(not_before) };
    }
    // Other names, or another CA, are worth another try soon, but a script that changes them must not ask all
    // the time.
    let failed = order.failure.as_ref().map_or(0, |failure| failure.at.saturating_add(MINUTE));
    let retry = if is_same { not_before } else { credible(failed, now) };
    let begin = renewal(site).max(retry).max(allowed(site, elsewhere, now));
    if begin <= now {
        return Step::Begin;
    }
    let id = site.certificate_of_ca().and_then(|certificate| certificate.renewal_id.as_ref());
    match order.ask_window {
        at if id.is_none() || at >= begin => Step::Wait(begin),
        at if at <= now => Step::AskWindow,
        at => Step::Wait(at),
    }
}

/// The end of a pause, or 0 if no pause is that long: then the clock of an earlier leader was ahead, maybe by
/// years, and waiting for it would let certificates expire.
fn credible(until: Seconds, now: Seconds) -> Seconds {
    if until > now.saturating_add(DAY + HOUR) { 0 } else { until }
}

/// When the certificate of a site is due: 0 if there is none of this CA for all of its names.
pub(crate) fn renewal(site: &Site) -> Seconds {
    let Some(certificate) = site.certificate_of_ca() else { return 0 };
    if !site.names.iter().all(|name| certificate.names.contains(name)) {
        return 0;
    }
    let lifetime = certificate.expires.saturating_sub(certificate.valid_from);
    let latest = certificate.expires.saturating_sub(lifetime / 10);
    let window = site.order.window.as_ref();
    match window.filter(|window| Some(&window.of) == certificate.renewal_id.as_ref()) {
        Some(window) => window.at.min(latest),
        None if lifetime < SHORT => certificate.valid_from + lifetime / 2,
        None => certificate.valid_from + lifetime / 3 * 2,
    }
}

/// When the limits allow another certificate.
fn allowed(site: &Site, elsewhere: &[Seconds], now: Seconds) -> Seconds {
    let names = fingerprint(&site.names);
    let own = site.order.issued.iter();
    let same = own.clone().filter(|one| one.names == names).map(|one| one.at);
    let same = same.chain(elsewhere.iter().copied()).collect();
    free_at(same, MAX_SAME, now).max(free_at(own.map(|one| one.at).collect(), MAX_OF_SITE, now))
}

/// When fewer than `most` of these times are within a week.
fn free_at(mut times: Vec<Seconds>, most: usize, now: Seconds) -> Seconds {
    times.retain(|at| at.saturating_add(WEEK) > now);
    times.sort_unstable();
    let first = times.len().checked_sub(most).and_then(|surplus| times.get(surplus));
    first.map_or(0, |at| at + WEEK)
}

/// A site that was removed may come back: its certificate, and the count of them, stay for a week.
fn unwanted(site: &Site, now: Seconds) -> Step {
    if site.order == Order::default() && site.certificate.is_none() {
        return Step::Wait(Seconds::MAX);
    }
    // A later time is of a leader whose clock was ahead.
    match site.order.unwanted_since.filter(|since| *since <= now + HOUR) {
        None => Step::Note,
        Some(since) if since + WEEK > now => Step::Wait(since + WEEK),
        Some(_) => Step::Forget,
    }
}

/// The pause after so many failures in a row: at most a tenth of the time until the current certificate
/// `expires`. After that it grows again, since the site may be abandoned.
pub(crate) fn pause(failures: u32, expires: Option<Seconds>, now: Seconds) -> Seconds {
    let index = usize::try_from(failures.saturating_sub(1)).unwrap_or(usize::MAX);
    let max = expires.map_or(DAY, |expires| (expires.abs_diff(now) / 10).max(MIN_URGENT_PAUSE));
    PAUSES.get(index).copied().unwrap_or(DAY).min(max)
}

/// The pause for a `Retry-After`. A longer one would not be [`credible`].
pub(crate) fn pause_as_requested(retry_after: Seconds) -> Seconds {
    retry_after.clamp(MINUTE, DAY)
}

/// A moment between `start` and `end`, chosen by a random number.
pub(crate) fn moment(start: Seconds, end: Seconds, random: u64) -> Seconds {
    start + random % end.saturating_sub(start).max(1)
}

/// When to ask for a window again: as the CA wishes, but neither all the time nor hardly ever.
pub(crate) fn next_question(asked: Seconds, wish: Option<Seconds>) -> Seconds {
    asked + wish.unwrap_or(6 * HOUR).clamp(HOUR, DAY)
}

#[cfg(test)]
mod tests {
    use meridian_control_tls::site_tls::{Private, SiteCertificate};

    use super::*;
    use crate::certificates::records::{Failure, Issued, Open, Window};

    /// A Tuesday, when the certificate of these tests was issued.
    const NOW: Seconds = 1_800_000_000;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    fn open(url: Option<&str>) -> Option<Open> {
        let url = url.map(str::to_owned);
        Some(Open { key: Private("k".to_owned()), url, directory: None })
    }

    fn certificate(days: u64) -> Option<SiteCertificate> {
        Some(SiteCertificate {
            names: names(&["a.example", "b.example"]),
            chain: String::new(),
            key: Private(String::new()),
            valid_from: NOW,
            expires: NOW + days * DAY,
            renewal_id: Some("id".to_owned()),
            directory: None,
        })
    }

    fn issued(hosts: &[&str], at: Seconds) -> Issued {
        Issued { names: fingerprint(&names(hosts)), at }
    }

    fn site(order: Order, certificate: Option<SiteCertificate>) -> Site {
        let names = names(&["a.example"]);
        Site { names, order, certificate, ..Site::default() }
    }

    fn settled() -> Order {
        Order { names: names(&["a.example"]), ask_window: Seconds::MAX, ..Order::default() }
    }

    fn window(of: &str, at: Seconds) -> Option<Window> {
        Some(Window { of: of.to_owned(), start: at, end: at, at })
    }

    #[test]
    fn decides_by_registers_and_time() {
        let failure = Some(Failure { at: NOW, why: "x".to_owned() });
        let failed = Order { failures: 2, not_before: NOW + 9, failure, ..settled() };
        let rows = [
            ("a new site", site(Order::default(), None), 0, Step::Begin),
            (
                "the key is stored",
                site(Order { open: open(None), ..settled() }, None),
                0,
                Step::Proceed,
            ),
            (
                "the CA has the order",
                site(Order { open: open(Some("u")), ..settled() }, None),
                0,
                Step::Proceed,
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
                Step::Begin,
            ),
            ("after a failure", site(failed.clone(), None), 8, Step::Wait(NOW + 9)),
            ("the pause has passed", site(failed.clone(), None), 9, Step::Begin),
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
                Step::Begin,
            ),
            (
                "the same with an open order",
                site(Order { open: open(None), not_before: NOW + 2 * DAY, ..settled() }, None),
                0,
                Step::Proceed,
            ),
            ("90 days", site(settled(), certificate(90)), 0, Step::Wait(NOW + 60 * DAY)),
            ("it is due", site(settled(), certificate(90)), 60 * DAY, Step::Begin),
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
                Step::AskWindow,
            ),
            (
                "later",
                site(Order { ask_window: NOW + 5, ..settled() }, certificate(90)),
                0,
                Step::Wait(NOW + 5),
            ),
        ];
        for (what, site, later, want) in rows {
            assert_eq!(next(&site, &[], NOW + later), want, "{what}");
        }
    }

    #[test]
    fn a_name_that_is_missing_is_ordered_at_once() {
        let more =
            Site { names: names(&["a.example", "c.example"]), ..site(settled(), certificate(90)) };
        assert_eq!(next(&more, &[], NOW), Step::Begin);
        let fewer = Site { names: names(&["b.example"]), ..site(settled(), certificate(90)) };
        assert_eq!(next(&fewer, &[], NOW), Step::Wait(NOW + 60 * DAY));
    }

    #[test]
    fn another_ca_is_asked_at_once() {
        let step = |order: Order, certificate: Option<SiteCertificate>| {
            let site = Site { directory: "new".to_owned(), ..site(order, certificate) };
            next(&site, &[], NOW)
        };
        let rows = [(None, Step::Wait(NOW + 60 * DAY)), (Some("old"), Step::Begin)];
        for (directory, want) in rows {
            let mut other = certificate(90).unwrap();
            other.directory = directory.map(str::to_owned);
            assert_eq!(step(settled(), Some(other)), want, "a certificate of {directory:?}");
        }
        for (directory, want) in [("new", Step::Proceed), ("old", Step::Begin)] {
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
        assert_eq!(next(&stale(of(3)), &[], now), Step::Begin);
        assert_eq!(next(&stale(of(4)), &[], now), Step::Wait(NOW + WEEK));
        assert_eq!(next(&stale(of(4)), &[], NOW + WEEK), Step::Begin);
        assert_eq!(
            next(&stale(of(2)), &[NOW, NOW + 1], now),
            Step::Wait(NOW + WEEK),
            "of other sites"
        );
        let other = (0..4).map(|n| issued(&["b.example"], NOW + n)).collect();
        assert_eq!(next(&stale(other), &[], now), Step::Begin);
        let changing = (0..30).map(|n| issued(&[&format!("{n}.example")], NOW)).collect();
        assert_eq!(next(&stale(changing), &[], now), Step::Wait(NOW + WEEK));
    }

    #[test]
    fn a_removed_site_is_forgotten_after_a_week() {
        let since = |unwanted_since| {
            site(Order { unwanted_since, ..settled() }, certificate(90)) // issued long ago
        };
        let gone = |unwanted_since| Site { names: Vec::new(), ..since(unwanted_since) };
        assert_eq!(next(&gone(None), &[], NOW), Step::Note);
        assert_eq!(next(&gone(Some(NOW)), &[], NOW), Step::Wait(NOW + WEEK));
        assert_eq!(next(&gone(Some(NOW)), &[], NOW + WEEK), Step::Forget);
        assert_eq!(next(&gone(Some(NOW + DAY)), &[], NOW), Step::Note, "a clock was ahead");
        assert_eq!(next(&since(Some(NOW)), &[], NOW), Step::Note, "it is back");
        assert_eq!(next(&Site::default(), &[], NOW), Step::Wait(Seconds::MAX));
    }

    #[test]
    fn pauses_grow_to_a_day() {
        let pauses: Vec<_> = (1..=7).map(|failures| pause(failures, None, NOW)).collect();
        assert_eq!(pauses, [MINUTE, 10 * MINUTE, HOUR, 6 * HOUR, DAY, DAY, DAY]);
        assert_eq!([moment(5, 5, 9), moment(5, 8, 9), moment(9, 5, 3)], [5, 5, 9]);
        let asked = [None, Some(1), Some(9 * DAY)].map(|wish| next_question(0, wish));
        assert_eq!(asked, [6 * HOUR, HOUR, DAY]);
    }
}
