//! The requests and purges of one page.
//!
//! All sites of a deployment play a round together, so that they share its reload and its purge.

use std::fmt;

use serde_json::{Value, json};

use crate::differential::dice::Dice;
use crate::differential::page::{Page, Personal, State};
use crate::differential::site::Site;

/// A round applies its purges, then its site changes, and then sends its requests. All but the
/// mixed rounds send the same requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Round {
    Cold,
    Changed,
    Purged,
    /// With POSTs, conditions, ranges, errors, and changes at the origin that no purge reports.
    Mixed,
    MixedAgain,
    /// After a purge of the whole site.
    Refilled,
    /// After a restart of the edges that have a disk.
    Restarted,
}

pub(super) const ROUNDS: [Round; 7] = [
    Round::Cold,
    Round::Changed,
    Round::Purged,
    Round::Mixed,
    Round::MixedAgain,
    Round::Refilled,
    Round::Restarted,
];

/// The number of requests in a round that is not mixed.
pub(super) const REPEATED_REQUESTS: usize = 3;
const MIXED_REQUESTS: usize = 5;

/// Stands for the last `ETag` that the origin has sent.
pub(super) const LAST_ETAG: &str = "LAST_ETAG";

const PASSWORD: &str = "Basic YW5uYTpnZWhlaW0=";

/// For all paths, with the key of the sample.
const SIGNATURE: &str = "sig=expires=9000000000~prefix=/\
                         ~mac=cd1e8f5044f0976f79e9769b0de223c5aaf2b98405801517cf7e12efb148fc9d";

/// Request headers, the words of a site that make them likely, and their values.
const HEADERS: [(&str, &[&str], &[&str]); 7] = [
    ("accept", &["webp"], &["image/webp,*/*", "text/html"]),
    ("accept-encoding", &["compression", "delta"], &["gzip"]),
    ("accept-language", &["language"], &["de", "en", "de-AT, en;q=0.5"]),
    ("authorization", &["authorization"], &[PASSWORD, "Bearer token"]),
    ("origin", &["cors"], &["https://app.test", "https://other.test"]),
    ("x-device", &["x-device"], &["phone", "tablet"]),
    ("x-forwarded-host", &[], &["forged.test"]),
];

#[derive(Debug, Clone)]
pub(super) struct Script {
    pub(super) page: Page,
    pub(super) steps: Vec<Step>,
    pub(super) purges: Vec<Purge>,
    /// Clients use all nodes, and not just one.
    pub(super) is_roaming: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) round: Round,
    pub(super) state: State,
    pub(super) request: Request,
    /// Selects the node that the client connects to.
    pub(super) entrance: usize,
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) host: String,
    pub(super) target: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) is_from_proxy: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Purge {
    pub(super) round: Round,
    pub(super) selector: Value,
    pub(super) is_soft: bool,
    pub(super) except_immutable: bool,
}

impl Script {
    pub(super) fn generate(dice: &mut Dice, site: &Site) -> Self {
        let page = Page::generate(dice, format!("{}-0", site.name));
        let repeated = [(); REPEATED_REQUESTS].map(|()| generate_request(dice, site, &page));
        let is_roaming = dice.chance(0.25) && !dice.has_hint("shielded");
        let entrances = Vec::from_iter(0..60);
        let home = dice.pick(&entrances);
        let mut state = State { version: 1, is_expired: false, error: None };
        let mut steps = Vec::new();
        let mut purges = Vec::new();
        for round in ROUNDS {
            let is_mixed = matches!(round, Round::Mixed | Round::MixedAgain);
            if round == Round::Refilled {
                let selector = json!({ "host": format!("{}.test", site.name) });
                purges.push(Purge { round, selector, is_soft: false, except_immutable: false });
            } else if is_mixed || round == Round::Purged {
                // A purge is more likely to miss a page if it names another host than the first.
                let any = dice.pick(&repeated);
                let aliased = repeated.iter().find(|one| !is_mixed && one.host.starts_with("www."));
                let selector = generate_selector(dice, &page, aliased.unwrap_or(&any));
                let except_immutable = !is_mixed && selector.get("prefix").is_some();
                purges.push(Purge { round, selector, is_soft: dice.chance(0.3), except_immutable });
                let is_kept = except_immutable && page.is_immutable();
                state.version += u32::from(!is_kept && (!is_mixed || dice.chance(0.5)));
            }
            state = State { is_expired: is_mixed && dice.chance(0.5), error: None, ..state };
            for index in 0..if is_mixed { MIXED_REQUESTS } else { REPEATED_REQUESTS } {
                let mut request = repeated[index % REPEATED_REQUESTS].clone();
                if is_mixed {
                    if dice.chance(0.3) {
                        request = generate_request(dice, site, &page);
                    }
                    change_state(dice, &mut state);
                    change_request(dice, &mut request, &mut state, is_roaming);
                }
                let entrance = if is_roaming { dice.pick(&entrances) } else { home };
                steps.push(Step { round, state, request, entrance });
            }
        }
        let mut script = Self { page, steps, purges, is_roaming };
        if script.page.vary.is_none() && dice.chance(0.25) {
            script.add_encoding_outage(&repeated[0], home);
        }
        script
    }

    /// Adds a client whose encoding is not cached, during an outage and after it.
    fn add_encoding_outage(&mut self, request: &Request, entrance: usize) {
        self.page.vary = Some("accept-encoding");
        let round = Round::MixedAgain;
        let end = self.steps.partition_point(|step| step.round <= round);
        let last = self.steps[end - 1].state;
        let added =
            [("identity", None), ("gzip", Some(500)), ("gzip", None)].map(|(coding, error)| {
                let mut request = request.clone();
                request.set_header("accept-encoding", coding);
                Step { round, state: State { error, ..last }, request, entrance }
            });
        self.steps.splice(end..end, added);
    }

    pub(super) fn has_condition_or_range(&self) -> bool {
        self.steps
            .iter()
            .any(|step| step.request.has_header("if-") || step.request.has_header("range"))
    }

    pub(super) fn avoid_fast_path(&mut self) {
        for step in &mut self.steps {
            step.request.set_header("connection", "x-nothing");
        }
    }
}

impl Request {
    pub(super) fn has_header(&self, prefix: &str) -> bool {
        self.headers.iter().any(|(name, _)| name.starts_with(prefix))
    }

    fn set_header(&mut self, name: &'static str, value: &str) {
        self.headers.retain(|header| header.0 != name);
        self.headers.push((name, value.to_owned()));
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Request { method, host, target, headers, is_from_proxy } = &self.request;
        write!(f, "{method} {host}{target}")?;
        headers.iter().try_for_each(|(name, value)| write!(f, " [{name}: {value}]"))?;
        f.write_str(if *is_from_proxy { " from a proxy" } else { "" })?;
        write!(f, "; origin has version {}", self.state.version)?;
        f.write_str(if self.state.is_expired { ", expired" } else { "" })?;
        self.state.error.iter().try_for_each(|status| write!(f, ", sends {status}"))
    }
}

fn generate_selector(dice: &mut Dice, page: &Page, request: &Request) -> Value {
    if dice.chance(0.3) || dice.chance_for(&[page.tag_header]) {
        return json!({ "tag": page.id });
    }
    if dice.chance(0.5) {
        return json!({ "url": format!("http://{}{}", request.host, request.target) });
    }
    let host = dice.pick(&[request.host.as_str(), ""]);
    json!({ "prefix": format!("{host}{}", page.path.split('.').next().unwrap()) })
}

fn generate_request(dice: &mut Dice, site: &Site, page: &Page) -> Request {
    let own = format!("{}.test", site.name);
    let mut foreign = vec![format!("www.{own}"), format!("www.{own}"), format!("{own}:8443")];
    foreign.extend(site.find("/default").map(|_| "other.test".to_owned()));
    let mut request = Request {
        method: "GET",
        host: if dice.chance_for(&["host", "\"default\""]) { dice.pick(&foreign) } else { own },
        target: page.path.clone(),
        headers: Vec::new(),
        is_from_proxy: dice.chance_for(&["countr", "network", "https", "hsts", "$scheme"]),
    };
    let mut query = Vec::new();
    if dice.chance_for(&["query", "preset"]) {
        query.push(dice.pick(&[
            "view=list",
            "view=grid&utm_id=7",
            "utm_id=7&view=grid",
            "utm_id=8",
        ]));
    }
    let mut cookies = Vec::new();
    let session_matters = page.personal != Personal::No || page.has_guessed_ttl();
    if dice.chance(if session_matters { 0.5 } else { 0.2 }) {
        cookies.push(dice.pick(&["session=anna", "session=anna", "session=ben"]));
    }
    if dice.chance_for(&["theme", "preset"]) {
        cookies.push(dice.pick(&["theme=dark", "theme=light", "_ga=1"]));
    }
    if dice.has_hint("signed") && dice.chance(0.85) {
        let list = if dice.chance(0.5) { &mut query } else { &mut cookies };
        list.push(SIGNATURE);
    }
    if !query.is_empty() {
        request.target += &format!("?{}", query.join("&"));
    }
    if !cookies.is_empty() {
        request.set_header("cookie", &cookies.join("; "));
    }
    for (name, hints, values) in HEADERS {
        if dice.chance_for(hints) || (page.vary == Some(name) && dice.chance(0.5)) {
            request.set_header(name, dice.pick(values));
        }
    }
    // These clients are scripts.
    if request.has_header("x-device") || request.has_header("origin") {
        request.set_header("hx-request", "true");
    }
    if dice.has_hint("basic_auth") && dice.chance(0.85) {
        request.set_header("authorization", PASSWORD);
    }
    // Some other clients forge these.
    if request.is_from_proxy || dice.chance(0.05) {
        request.set_header("x-forwarded-for", dice.pick(&["10.1.2.3", "10.9.9.9, 192.0.2.7"]));
        request.set_header("x-forwarded-proto", dice.pick(&["https", "https", "http"]));
        request.set_header("x-country", dice.pick(&["DE", "FR"]));
        if !request.is_from_proxy {
            request.set_header("remote-email", "root@forged.test");
        }
    }
    request
}

fn change_state(dice: &mut Dice, state: &mut State) {
    state.version += u32::from(dice.chance(0.15));
    state.is_expired &= dice.chance(0.7);
    // A bucket gets no headers of clients, so it could not tell the recheck of a 404 from their requests.
    let gone = if dice.has_hint("\"s3\"") { 403 } else { 404 };
    state.error = dice.chance(0.15).then(|| dice.pick(&[503, 503, 500, gone, 403]));
}

fn change_request(dice: &mut Dice, request: &mut Request, state: &mut State, is_roaming: bool) {
    if dice.chance(0.15) {
        // Other edges may keep their copies after a POST.
        request.method = if is_roaming { "OPTIONS" } else { dice.pick(&["POST", "POST", "PUT"]) };
        state.version += 1;
        if dice.chance(0.5) {
            request.target = format!("{}/edit", request.target.split('?').next().unwrap());
        }
    } else if dice.chance(0.08) {
        request.method = "HEAD";
    } else if dice.chance(0.1) {
        request.set_header("if-none-match", LAST_ETAG);
    } else if dice.chance(0.04) {
        request.set_header("if-modified-since", &state.format_date());
    } else if dice.chance_for(&["range", "slice"]) && !request.has_header("accept-encoding") {
        request.set_header("range", dice.pick(&["bytes=0-11", "bytes=5-"]));
    } else if dice.chance_for(&["client_directives"]) && !is_roaming {
        request.set_header("cache-control", "no-cache");
    }
}
