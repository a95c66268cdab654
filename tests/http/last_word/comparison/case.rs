//! Generates a case: a resource, what the origin answers at each step, and the clients of that step.

use std::time::Duration;

use crate::differential::dice::Dice;
use crate::last_word::fixtures::{ANNA, BEARER, BEN, BROWSER, Header, RELOAD};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Page,
    /// A script, style sheet or font.
    Code,
    /// An image, audio or video.
    Media,
    Data,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Validator {
    None,
    Tag,
    Date,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cors {
    None,
    Anyone,
    Echo,
}

const ADDRESSES: [&str; 6] =
    ["198.51.100.1", "198.51.100.2", "198.51.100.3", "203.0.113.1", "192.0.2.9", "2001:db8::1"];

/// Which addresses the origin admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    Open,
    OfficeOnly,
    /// All but those of the office, as for a banned bot.
    OfficeBanned,
}

impl Gate {
    pub(super) fn admits(self, address: &str) -> bool {
        let is_office = address.starts_with("198.51.100.");
        self == Self::Open || is_office == (self == Self::OfficeOnly)
    }
}

/// The `breaker.slow_call` of edges in front of a late origin, and a delay above it.
pub(super) const SLOW_CALL: Duration = Duration::from_millis(50);
const LATE: Duration = Duration::from_millis(150);

/// What stays the same throughout a case.
#[derive(Debug, Clone, Copy)]
pub(super) struct Resource {
    pub(super) kind: Kind,
    pub(super) content_type: Option<&'static str>,
    /// Empty for none.
    pub(super) cache_control: &'static str,
    /// Whether statuses other than 200 have `cache_control` too.
    pub(super) marks_errors: bool,
    pub(super) validator: Validator,
    pub(super) varies_by_cookie: bool,
    pub(super) sets_cookie: bool,
    /// Never announced with `Vary`.
    pub(super) cors: Cors,
    pub(super) gate: Gate,
    /// Whether requests of the edge itself have the delay of their step too.
    pub(super) is_late: bool,
}

/// What the origin answers during a step.
#[derive(Debug, Clone, Copy)]
pub(super) struct State {
    pub(super) version: u64,
    pub(super) guest_status: u16,
    pub(super) user_status: u16,
    /// Whether the body of a 200 names its client.
    pub(super) is_personal: bool,
    pub(super) is_expired: bool,
    pub(super) delay: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Visit {
    /// Unique in its case.
    pub(super) id: usize,
    pub(super) step: usize,
    pub(super) address: &'static str,
    pub(super) login: Option<Header>,
    pub(super) accepts_html: bool,
    pub(super) is_reload: bool,
    pub(super) foreign_origin: Option<&'static str>,
}

impl Visit {
    pub(super) fn list_headers(&self) -> Vec<Header> {
        let accept = if self.accepts_html { BROWSER } else { ("accept", "*/*") };
        let origin = self.foreign_origin.map(|origin| ("origin", origin));
        let address = Some(("x-forwarded-for", self.address));
        let headers = [address, self.login, Some(accept), self.is_reload.then_some(RELOAD), origin];
        headers.into_iter().flatten().collect()
    }
}

pub(super) struct Step {
    pub(super) state: State,
    /// They are concurrent.
    pub(super) visits: Vec<Visit>,
}

pub(super) struct Case {
    pub(super) resource: Resource,
    pub(super) steps: Vec<Step>,
}

pub(super) fn generate_case(seed: usize, number: usize) -> Case {
    let dice = &mut Dice::new(seed, number);
    let resource = generate_resource(dice);
    let mut state = State {
        version: 1,
        guest_status: 200,
        user_status: 200,
        is_personal: dice.chance(0.25),
        is_expired: dice.chance(0.55),
        delay: Duration::ZERO,
    };
    let mut steps = Vec::new();
    for step in 0..7 {
        if dice.chance(if step == 0 { 0.2 } else { 0.45 }) {
            change_state(dice, &mut state);
        }
        let count = dice.pick(&[1, 1, 1, 1, 3]);
        // The longest is above the default of `serve_stale_after`; the others let requests overlap.
        let millis = if dice.chance(0.03) { 1_200 } else { dice.pick(&[0, 0, 40]) };
        state.delay = Duration::from_millis(millis);
        let visits = (0..count).map(|index| generate_visit(dice, step, index)).collect();
        steps.push(Step { state, visits });
    }
    Case { resource, steps }
}

/// Changes a case so that the origin answers late: always or, for a long poll, at times. Users send no
/// cookies, since the oracle could not date a late guest check.
pub(super) fn delay_answers(case: &mut Case) {
    let Resource { kind, cache_control, .. } = case.resource;
    let is_long_poll = kind == Kind::Data && !cache_control.ends_with("=3600");
    case.resource.is_late = true;
    for step in &mut case.steps {
        if !is_long_poll || !step.state.delay.is_zero() {
            step.state.delay = LATE;
        }
        for visit in &mut step.visits {
            visit.login = visit.login.and(Some(BEARER));
        }
    }
}

fn generate_resource(dice: &mut Dice) -> Resource {
    let (kind, content_type) = dice.pick(&[
        (Kind::Page, Some("text/html; charset=utf-8")),
        (Kind::Page, Some("text/html")),
        (Kind::Page, None),
        (Kind::Code, Some("text/css")),
        (Kind::Code, Some("font/woff2")),
        (Kind::Media, Some("image/png")),
        (Kind::Media, Some("video/mp4")),
        (Kind::Data, Some("application/json")),
        (Kind::Data, Some("application/pdf")),
    ]);
    let shared = ["max-age=3600", "public, max-age=3600", "public, max-age=3600", "s-maxage=3600"];
    let limited = ["no-cache", "no-store", "private, max-age=3600", "public, max-age=0"];
    let choices: &[&str] = dice.pick(&[&[""][..], &[""], &shared, &shared, &limited]);
    Resource {
        kind,
        content_type,
        cache_control: dice.pick(choices),
        marks_errors: dice.chance(0.35),
        validator: dice.pick(&[Validator::None, Validator::Tag, Validator::Date, Validator::Date]),
        varies_by_cookie: dice.chance(0.12),
        sets_cookie: dice.chance(0.06),
        cors: dice.pick(&[Cors::None, Cors::Anyone, Cors::Echo]),
        gate: dice.pick(&[
            Gate::Open,
            Gate::Open,
            Gate::Open,
            Gate::OfficeOnly,
            Gate::OfficeBanned,
        ]),
        is_late: false,
    }
}

fn change_state(dice: &mut Dice, state: &mut State) {
    let failure = dice.pick(&[500, 500, 502, 503, 503, 504]);
    let refusal = dice.pick(&[302, 401, 403, 404]);
    (state.guest_status, state.user_status) = dice.pick(&[
        (200, 200),
        (200, 200),
        (200, 200),
        (failure, failure),
        (failure, failure),
        (failure, 200),
        (200, failure),
        (refusal, 200),
        (refusal, refusal),
    ]);
    state.version += u64::from(dice.chance(0.4));
    state.is_personal ^= dice.chance(0.15);
    state.is_expired = dice.chance(0.5);
}

fn generate_visit(dice: &mut Dice, step: usize, index: usize) -> Visit {
    let foreign = dice.pick(&["https://app.example", "https://blog.example"]);
    Visit {
        id: step * 10 + index,
        step,
        address: dice.pick(&ADDRESSES),
        login: dice.pick(&[
            None,
            None,
            None,
            None,
            Some(ANNA),
            Some(ANNA),
            Some(BEN),
            Some(BEARER),
        ]),
        accepts_html: dice.chance(0.7),
        is_reload: dice.chance(0.1),
        foreign_origin: dice.chance(0.15).then_some(foreign),
    }
}
