//! What a case consists of. Each case leaves out some kinds of events and clients and has more of
//! the others (swarm testing), because long chains of one kind are rare in an even mix.

use crate::privacy::generate::dice::Dice;
use crate::privacy::generate::sites::has_site_login;
use crate::privacy::request::LOGIN_HEADERS;
use crate::privacy::site::Site;

/// What can happen to a page between two steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    /// The origin fails, or recovers.
    Outage,
    /// The page closes or vanishes, or returns.
    Closure,
    /// It turns personal for all clients, or public again.
    Personalization,
    /// Its `Age` changes.
    Expiry,
    NewVersion,
    /// All its headers change.
    NewPolicy,
}

pub(super) struct Mix {
    pub(super) events: Vec<Event>,
    /// The share of steps that an event follows.
    pub(super) event_share: f64,
    /// The header by which users log in.
    pub(super) login_header: &'static str,
    pub(super) user_share: f64,
    pub(super) bot_share: f64,
    pub(super) cookie_share: f64,
    pub(super) rehearsal_share: f64,
    /// Scales the shares of other methods, conditions and ranges.
    pub(super) option_factor: f64,
    /// The share of clients with their own URL, credentials and headers.
    pub(super) stranger_share: f64,
    /// The clients use a plain path that few access rules cover, and have no credentials for them.
    pub(super) is_direct: bool,
    /// A plain first request puts the page into the cache before anything happens to it.
    pub(super) starts_warm: bool,
    /// The share of steps in which the origin holds a response back.
    pub(super) held_share: f64,
}

pub(super) fn generate_mix(dice: &mut Dice, site: &Site) -> Mix {
    let shares = [
        (Event::Outage, 0.5),
        (Event::Closure, 0.4),
        (Event::Personalization, 0.3),
        (Event::Expiry, 0.25),
        (Event::NewVersion, 0.25),
        (Event::NewPolicy, 0.2),
    ];
    let events = shares.into_iter().filter(|(_, share)| dice.chance(*share));
    let mix = Mix {
        events: events.map(|(event, _)| event).collect(),
        event_share: dice.pick(&[0.2, 0.45, 0.7]),
        login_header: dice.maybe(0.8, &LOGIN_HEADERS).unwrap_or(dice.pick(&LOGIN_HEADERS[..2])),
        user_share: dice.pick(&[0.0, 0.3, 0.55]),
        bot_share: dice.pick(&[0.0, 0.0, 0.4]),
        cookie_share: dice.pick(&[0.0, 0.1, 0.4]),
        rehearsal_share: dice.pick(&[0.0, 0.0, 0.0, 0.2]),
        option_factor: dice.pick(&[0.0, 1.0, 2.5]),
        stranger_share: dice.pick(&[0.0, 0.3, 0.9, 0.9]),
        is_direct: false,
        starts_warm: dice.chance(if has_site_login(&site.rules) { 0.7 } else { 0.3 }),
        held_share: dice.pick(&[0.0, 0.0, 0.2]),
    };
    // Less is promised about time if a function comes between the client and the cache.
    if dice.chance(if site.function.is_some() { 0.8 } else { 0.45 }) {
        return mix;
    }
    // A narrow case is about time alone: one URL, one kind of event, and one kind of client in
    // addition to anonymous ones.
    let event = dice.pick(&[
        Event::Outage,
        Event::Outage,
        Event::Closure,
        Event::Closure,
        Event::Personalization,
        Event::Expiry,
    ]);
    let [user_share, bot_share, cookie_share] = match event {
        Event::Outage => dice.pick(&[[0.4, 0.0, 0.0], [0.0, 0.45, 0.0], [0.0, 0.0, 0.5]]),
        Event::Expiry => [0.6, 0.0, 0.0],
        _ => [dice.pick(&[0.0, 0.25]), 0.0, 0.0],
    };
    Mix {
        events: vec![event],
        event_share: if [Event::Outage, Event::Expiry].contains(&event) { 0.3 } else { 0.55 },
        starts_warm: event != Event::Expiry && dice.chance(0.75),
        user_share,
        bot_share,
        cookie_share,
        option_factor: dice.pick(&[0.0, 0.0, if event == Event::Expiry { 3.0 } else { 1.0 }]),
        stranger_share: 0.0,
        is_direct: true,
        ..mix
    }
}
