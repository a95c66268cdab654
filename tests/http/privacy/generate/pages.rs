//! Pages, and how they change between steps.

use crate::privacy::generate::dice::Dice;
use crate::privacy::generate::mix::{Event, Mix};
use crate::privacy::generate::sites::has_site_login;
use crate::privacy::page::{Kind, Login, Page, Protection, Refusal};
use crate::privacy::site::Site;

const CACHE_CONTROLS: [&str; 14] = [
    "",
    "",
    "max-age=3600",
    "max-age=3600",
    "public, max-age=3600",
    "public, max-age=3600",
    "s-maxage=3600",
    "max-age=3600, must-revalidate",
    "max-age=3600, stale-while-revalidate=86400",
    "max-age=3600, stale-while-revalidate=86400",
    "no-cache",
    "public, no-cache",
    "public, max-age=0",
    "max-age=0, stale-if-error=86400",
];

const VARIED_HEADERS: [&str; 7] =
    ["cookie", "authorization", "x-user", "x-tenant", "x-device", "accept", "accept-language"];

pub(super) const DECLARATIONS: [Protection; 3] =
    [Protection::Private, Protection::NoStore, Protection::SetCookie];

/// Whether the manual lets the origin send a personal page with these directives and no others.
fn may_omit_protection(site: &Site, header: &str, cache_control: &str) -> bool {
    // caching.md: by default, a user's response is shared only after a guest got the same.
    !site.stores_logins()
        // caching.md: with `store_with_cookies`, it is shared only with a stated TTL above zero.
        || (cache_control.is_empty() || cache_control.contains("max-age=0")) && !site.has_ttl_rule()
        // caching.md: a plain `max-age` is for the user's browser.
        || header != "authorization" && cache_control.starts_with("max-age") && !site.has_ttl_rule()
        // RFC 9111 §5.2.2.4.
        || cache_control == "no-cache" && !site.has_ttl_rule()
        // RFC 9111 §3.5.
        || header == "authorization"
            && !["public", "s-maxage", "must-revalidate"].iter().any(|one| cache_control.contains(one))
        // caching.md: `key_cookies`.
        || header == "cookie" && site.rules.iter().any(|rule| rule.feature == "key-session")
}

/// `header` is the one by which the users of the case log in.
fn generate_login(dice: &mut Dice, site: &Site, header: &'static str, page: &Page) -> Login {
    let protection = if may_omit_protection(site, header, page.cache_control) && dice.chance(0.6) {
        Protection::Undeclared
    } else if dice.chance(0.25) {
        Protection::Vary
    } else {
        // A rule that strips the cookie would make the page public.
        dice.pick(&DECLARATIONS[..if site.strips_cookies() { 2 } else { 3 }])
    };
    Login { header, protection }
}

pub(super) fn generate_page(dice: &mut Dice, site: &Site, mix: &Mix) -> Page {
    // The applications of the presets send the same directives to all clients.
    let typical = site
        .preset
        .and(dice.maybe(0.6, &["", "", "s-maxage=3600", "s-maxage=3600", "public, max-age=3600"]));
    let mut page = Page {
        version: 0,
        cache_control: typical.unwrap_or_else(|| dice.pick(&CACHE_CONTROLS)),
        is_expired: dice.chance(0.7),
        has_etag: dice.chance(0.8),
        has_date: dice.chance(0.4),
        kind: dice
            .maybe(0.4, &[Kind::StyleSheet, Kind::Image, Kind::Data, Kind::Data])
            .unwrap_or(Kind::Html),
        is_static: false,
        has_common_etag: false,
        vary: None,
        is_large: dice.chance(0.08),
        login: None,
        personal: None,
        closure: None,
        guest_error: None,
        bot_filter: None,
        outage: dice.chance(0.06).then(|| generate_outage(dice)),
    };
    // A bucket gets no headers of clients.
    if site.origin != "bucket" {
        // Behind an auth service, most pages are the same for all users.
        let login_share = if has_site_login(&site.rules) { 0.3 } else { 0.8 };
        page.vary =
            dice.maybe(0.6 * mix.cookie_share, &["cookie"]).or(dice.maybe(0.25, &VARIED_HEADERS));
        page.login =
            dice.chance(login_share).then(|| generate_login(dice, site, mix.login_header, &page));
        // A leak shows only while the page is fresh.
        if page.login.is_some_and(|login| login.protection == Protection::Undeclared) {
            page.is_expired &= dice.chance(0.6);
        }
        page.personal = dice.maybe(0.06, &DECLARATIONS);
        page.closure = dice.chance(0.1).then(|| generate_closure(dice));
        page.bot_filter = dice
            .maybe(0.8, &[(403, ""), (403, ""), (404, "no-store"), (429, "")])
            .map(|(status, cache_control)| Refusal { status, cache_control });
    }
    page
}

pub(super) fn generate_closure(dice: &mut Dice) -> Refusal {
    Refusal {
        status: dice.pick(&[401, 401, 403, 403, 451, 302, 303, 404, 410]),
        cache_control: dice.pick(&["", "", "", "no-cache", "no-store", "max-age=3600"]),
    }
}

pub(super) fn generate_outage(dice: &mut Dice) -> Refusal {
    Refusal {
        status: dice.pick(&[500, 503, 0]),
        cache_control: dice.pick(&["", "", "no-cache", "no-store"]),
    }
}

/// The page after one event.
pub(super) fn change_page(dice: &mut Dice, site: &Site, mix: &Mix, old: Page) -> Page {
    if mix.events.is_empty() {
        return old;
    }
    let (page, version) = (Page { outage: None, ..old }, old.version + 1);
    let mut event = dice.pick(&mix.events);
    // A page that has been withdrawn mostly stays so.
    if old.is_withdrawn() && dice.chance(0.6) {
        event = Event::Outage;
    }
    match event {
        Event::Outage if old.outage.is_some() => page,
        Event::Outage => Page { outage: Some(generate_outage(dice)), ..page },
        Event::Closure if old.closure.is_some() => Page { closure: None, ..page },
        // buckets.md: to the edge, most other errors of a bucket are failures.
        Event::Closure if site.origin == "bucket" => {
            Page { closure: Some(Refusal { status: 404, cache_control: "" }), ..page }
        }
        Event::Closure => Page { closure: Some(generate_closure(dice)), ..page },
        Event::Personalization if old.personal.is_some() || site.origin == "bucket" => {
            Page { personal: None, ..page }
        }
        Event::Personalization => Page {
            personal: Some(dice.pick(&DECLARATIONS)),
            is_expired: page.is_expired && dice.chance(0.7),
            ..page
        },
        Event::Expiry => Page { is_expired: !page.is_expired, ..page },
        Event::NewVersion => Page { version, ..page },
        Event::NewPolicy => {
            Page { version, is_large: old.is_large, ..generate_page(dice, site, mix) }
        }
    }
}
