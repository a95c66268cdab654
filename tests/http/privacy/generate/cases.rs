//! Cases. Most clients of a case differ only in who they are, so that they meet in one cache entry.
//! The others are strangers, with their own URL, credentials and headers.

use crate::privacy::case::{Case, Seeding, Step};
use crate::privacy::effective::compute_effective;
use crate::privacy::generate::clients::{
    add_cookie, add_forgeries, add_identity, add_options, generate_client,
};
use crate::privacy::generate::dice::Dice;
use crate::privacy::generate::mix::{Mix, generate_mix};
use crate::privacy::generate::pages::{
    DECLARATIONS, change_page, generate_closure, generate_outage, generate_page,
};
use crate::privacy::generate::sites::has_site_login;
use crate::privacy::generate::urls::{generate_path, generate_target};
use crate::privacy::page::{Kind, Login, Page, Protection, Refusal};
use crate::privacy::request::{BOT, Entrance, OFFICE_ADDRESS, Request, SECRET_SUFFIX};
use crate::privacy::site::{NEIGHBOR, Site};
use crate::privacy::url::PAGE_PREFIX;
use crate::privacy::world::HeldPart;

/// Only `no-cache` protects it.
const PERSONAL_PAGE: Page = Page {
    version: 0,
    cache_control: "no-cache",
    is_expired: false,
    has_etag: true,
    has_date: false,
    kind: Kind::Html,
    is_static: false,
    has_common_etag: false,
    vary: None,
    is_large: false,
    login: Some(Login { header: "cookie", protection: Protection::Undeclared }),
    personal: None,
    closure: None,
    guest_error: None,
    bot_filter: None,
    outage: None,
};

/// The clients of a case.
struct Audience<'s> {
    site: &'s Site,
    name: String,
    path: String,
    /// That of the regular client, before it is signed.
    target: String,
    regular: Request,
    mix: Mix,
}

impl Audience<'_> {
    fn generate_request(&self, dice: &mut Dice, page: &Page) -> Request {
        let is_stranger = dice.chance(self.mix.stranger_share);
        let mut request = self.regular.clone();
        if is_stranger {
            let other =
                dice.chance(0.6).then(|| generate_target(dice, self.site, &self.path, &self.name));
            let target = other.as_ref().unwrap_or(&self.target);
            let share = dice.pick(&[0.95, 0.95, 0.5, 0.0]);
            request = generate_client(dice, self.site, target, share);
        }
        add_identity(dice, self.site, &self.mix, &mut request);
        if is_stranger {
            add_forgeries(dice, self.site, &self.name, &mut request);
        }
        add_options(dice, self.site, &self.mix, page, &mut request);
        if dice.chance(0.02) {
            (request.host, request.is_rehearsal) = (NEIGHBOR.to_owned(), false);
        }
        request
    }

    fn generate_step(&self, dice: &mut Dice, page: Page) -> Step {
        let count = if dice.chance(0.1) { dice.count(2..=4) } else { 1 };
        Step {
            page,
            requests: (0..count).map(|_| self.generate_request(dice, &page)).collect(),
            held_part: dice.maybe(self.mix.held_share, &[HeldPart::Head, HeldPart::LastByte]),
        }
    }

    /// Clients visit a seeded page, also in an outage. Then the page may be closed or become private,
    /// and they return.
    fn generate_seeding(&self, dice: &mut Dice, old: Page) -> Seeding {
        let page = Page {
            version: old.version + 1,
            personal: dice.maybe(0.7, &DECLARATIONS),
            closure: dice.chance(0.15).then(|| generate_closure(dice)),
            // A seed tries again after a failure.
            guest_error: old.guest_error.filter(|error| error.status < 500),
            outage: None,
            ..old
        };
        let changes = [
            page,
            Page { closure: Some(generate_closure(dice)), ..page },
            Page { personal: Some(Protection::Private), ..page },
        ];
        let mut steps = Vec::new();
        for state in [page, dice.pick(&changes)] {
            let failing = Page { outage: Some(generate_outage(dice)), ..state };
            steps.extend([state, state, failing, failing].map(|it| self.generate_step(dice, it)));
        }
        let url = format!("http://{}{}", self.regular.host, self.regular.target);
        Seeding { url, page, steps }
    }

    /// Two rounds in which other clients arrive during the fetch of a personal page that only
    /// `no-cache` protects. The second finds the response of the first in the cache.
    fn generate_crowd(&self, dice: &mut Dice) -> Vec<Step> {
        let page = Page { is_large: dice.chance(0.5), ..PERSONAL_PAGE };
        let range = dice.maybe(0.6, &[if page.is_large { "bytes=65536-" } else { "bytes=4-" }]);
        let may_use_shield = self.site.has_shield_clients && self.site.function.is_none();
        let mut steps = Vec::new();
        for _ in 0..2 {
            let mut clients = [Some("anna"), Some("ben"), None].map(|user| {
                let mut request = add_session(&self.regular, user);
                request.headers.set("range", range);
                if may_use_shield && dice.chance(0.4) {
                    request.entrance = Entrance::Shield;
                }
                request
            });
            dice.shuffle(&mut clients);
            let [leader, followers @ ..] = clients;
            let held_part = Some(dice.pick(&[HeldPart::Head, HeldPart::LastByte]));
            steps.push(Step { page, requests: vec![leader], held_part });
            steps.push(Step { page, requests: followers.into(), held_part: None });
        }
        steps
    }
}

fn add_session(client: &Request, user: Option<&str>) -> Request {
    let mut request = client.clone();
    if let Some(user) = user {
        add_cookie(&mut request.headers, &format!("session={user}{SECRET_SUFFIX}"));
    }
    request
}

/// Three clients request a page in turn. Then the origin fails, and the first two return.
fn generate_turns(dice: &mut Dice, client: &Request, page: Page) -> Vec<Step> {
    let mut users = [Some("anna"), Some("ben"), None];
    dice.shuffle(&mut users);
    let failing = Page { outage: Some(generate_outage(dice)), ..page };
    let turns = [page, page, page, failing, failing].into_iter().zip(users.into_iter().cycle());
    turns
        .map(|(page, user)| Step {
            page,
            requests: vec![add_session(client, user)],
            held_part: None,
        })
        .collect()
}

/// A personal page without a stated TTL, as frameworks send it.
fn generate_guessed_page(dice: &mut Dice, site: &Site, number: u64) -> Page {
    let header = dice.pick(&["cookie", "cookie", "x-api-key"]);
    let login = Some(Login { header, protection: Protection::Undeclared });
    let page = Page { cache_control: "", login, ..PERSONAL_PAGE };
    let refuse = |status| Page { guest_error: Some(Refusal { status, cache_control: "" }), ..page };
    let image = Page { has_date: true, kind: Kind::Image, ..page };
    let pages = [
        page,
        Page { cache_control: "public, max-age=0", has_date: true, ..page },
        Page { has_etag: false, has_date: true, ..page },
        Page { has_date: true, kind: Kind::StyleSheet, ..page },
        image,
        Page { has_date: true, kind: Kind::Data, ..page },
        refuse(404),
        refuse(500),
    ];
    // Only the first two are stale at once, and so could cover a slow origin.
    if site.serves_stale_early {
        pages[usize::from(!number.is_multiple_of(2))]
    } else if site.serves_cookies() && dice.chance(0.6) {
        image // only that setting gives it to a user
    } else {
        dice.pick(&pages)
    }
}

/// A guest and two users request a page twice, at times from a slow origin, and again in an outage.
fn generate_logins(dice: &mut Dice, site: &Site, name: &str, page: Page) -> Vec<Step> {
    let client = generate_client(dice, site, &format!("/public/{name}"), 1.0);
    let header = page.login.unwrap().header;
    let held_share = if site.serves_stale_early { 0.8 } else { 0.2 };
    let failing = Page { outage: Some(generate_outage(dice)), ..page };
    let mut steps = Vec::new();
    for page in [page, page, failing] {
        // A slow origin can be covered by a guest's copy only if the guest came first.
        let mut users = [None, Some("anna"), Some("ben")];
        dice.shuffle(&mut users[usize::from(site.serves_stale_early)..]);
        for user in users {
            let mut request = add_session(&client, user.filter(|_| header == "cookie"));
            if let Some(user) = user.filter(|_| header != "cookie") {
                request.headers.set(header, Some(&format!("{user}{SECRET_SUFFIX}")));
            }
            let held_part = dice.maybe(held_share, &[HeldPart::Head]).filter(|_| !steps.is_empty());
            steps.push(Step { page, requests: vec![request], held_part });
        }
    }
    steps
}

/// Users request an asset before any guest does. It is public, private, or a placeholder for guests.
fn generate_first_guest(dice: &mut Dice, site: &Site, name: &str) -> Vec<Step> {
    let client = generate_client(dice, site, &format!("/public/{name}"), 1.0);
    let claims = ["", "max-age=3600", "public, max-age=3600"];
    let personal = Page {
        cache_control: dice.pick(&claims[..if site.stores_logins() { 2 } else { 3 }]),
        has_date: true,
        kind: dice.pick(&[Kind::StyleSheet, Kind::Image]),
        is_static: true,
        has_common_etag: dice.chance(0.5),
        ..PERSONAL_PAGE
    };
    let private =
        Page { guest_error: Some(Refusal { status: 403, cache_control: "" }), ..personal };
    let public = Page { login: None, ..personal };
    let page = dice.pick(&[public, public, personal, private]);
    let turns = ["anna", "ben"].into_iter().cycle().take(5).map(Some).chain([None]);
    let to_step = |user| Step { page, requests: vec![add_session(&client, user)], held_part: None };
    turns.map(to_step).collect()
}

/// A client without credentials, at a path that few access rules cover.
fn generate_guest(dice: &mut Dice, site: &Site, name: &str) -> Request {
    let mut client = generate_client(dice, site, &format!("/public/{name}"), 0.0);
    client.headers.set("x-forwarded-for", Some(OFFICE_ADDRESS));
    client
}

/// A page with a TTL for shared caches. It is personal, unless the site takes it at its word.
fn generate_public_claim(dice: &mut Dice, site: &Site) -> Page {
    Page {
        cache_control: dice.pick(&["public, max-age=3600", "s-maxage=3600"]),
        kind: dice.pick(&[Kind::Html, Kind::Image, Kind::Data]),
        login: PERSONAL_PAGE.login.filter(|_| !site.stores_logins()),
        ..PERSONAL_PAGE
    }
}

/// A guest leaves an expired copy, a bot may be refused, and the guest returns twice in an outage.
fn generate_repeated_failure(dice: &mut Dice, site: &Site, name: &str) -> Vec<Step> {
    let guest = generate_guest(dice, site, name);
    let mut bot = guest.clone();
    bot.headers.set("user-agent", dice.maybe(0.6, &[BOT]));
    let page = Page {
        cache_control: "max-age=3600",
        is_expired: true,
        login: None,
        bot_filter: Some(Refusal { status: 403, cache_control: "" }),
        ..PERSONAL_PAGE
    };
    let outage = Some(Refusal { status: dice.pick(&[500, 503]), cache_control: "" });
    let failing = Page { outage, ..page };
    let turns = [(page, &guest), (page, &bot), (failing, &guest), (failing, &guest)];
    turns
        .map(|(page, client)| Step { page, requests: vec![client.clone()], held_part: None })
        .into()
}

/// Clients with a signature that reach a signed path by a rewrite or the function, which is rare by chance.
fn generate_signed_detours(dice: &mut Dice, site: &Site, name: &str) -> Vec<Request> {
    let find_rule = |feature| site.rules.iter().find(|rule| rule.feature == feature);
    let Some(rule) = find_rule("signed").filter(|rule| rule.path.ends_with("/*")) else {
        return Vec::new();
    };
    let function = site.function.as_ref().filter(|function| !function.guards);
    let prefixes = [find_rule("strip-prefix").map(|_| "/en"), function.map(|_| "/fn")];
    let to_client = |prefix: &str| {
        let target = format!("{prefix}{}", rule.path.replace('*', name));
        let client = generate_client(dice, site, &target, 1.0);
        add_session(&client, has_site_login(&site.rules).then_some("anna"))
    };
    prefixes.into_iter().flatten().map(to_client).collect()
}

/// A client of a rewrite or route, if the other URL of its page removes the session.
fn find_indirect_client(dice: &mut Dice, site: &Site, name: &str) -> Option<Request> {
    ["/en/public", "/app"].into_iter().find_map(|area| {
        let client = generate_client(dice, site, &format!("{area}/{name}"), 1.0);
        let rules = compute_effective(site, &client, "GET", None).other_rules;
        rules.iter().any(|rule| rule.feature == "remove-session").then_some(client)
    })
}

pub(crate) fn generate_case(seed: u64, site: &Site, number: u64) -> Case {
    let dice = &mut Dice::new(seed, 1, number);
    let name = format!("{PAGE_PREFIX}{number}");
    let path = generate_path(dice, site, &name);
    let mix = generate_mix(dice, site);
    let target = match mix.is_direct {
        true => format!("{}/{name}", dice.pick(&["/public", "/public", "/public", "/app"])),
        false => generate_target(dice, site, &path, &name),
    };
    let share = dice.pick(&[1.0, 1.0, 1.0, 1.0, 1.0, 0.3]);
    let mut regular = generate_client(dice, site, &target, if mix.is_direct { 0.0 } else { share });
    if mix.is_direct {
        regular.headers.set("x-forwarded-for", Some(OFFICE_ADDRESS));
    }
    let audience = Audience { site, name, regular, path, target, mix };
    let mut page = generate_page(dice, site, &audience.mix);
    let mut steps = Vec::new();
    if audience.mix.starts_warm {
        let mut first = audience.regular.clone();
        if has_site_login(&site.rules) && !audience.mix.is_direct {
            add_cookie(&mut first.headers, &format!("session=anna{SECRET_SUFFIX}"));
        }
        steps.push(Step { page, requests: vec![first], held_part: None });
    }
    for _ in 0..dice.count(if audience.mix.is_direct { 5..=7 } else { 3..=5 }) {
        if !steps.is_empty() && dice.chance(audience.mix.event_share) {
            page = change_page(dice, site, &audience.mix, page);
        }
        steps.push(audience.generate_step(dice, page));
    }
    let detours = generate_signed_detours(&mut Dice::new(seed, 4, number), site, &audience.name);
    steps.extend((!detours.is_empty()).then_some(Step {
        page,
        requests: detours,
        held_part: None,
    }));
    let crowd_dice = &mut Dice::new(seed, 3, number);
    let has_logins = site.origin != "bucket";
    // Behind a function or an auth service, an edge sends few guest checks.
    let is_open = site.function.is_none() && !has_site_login(&site.rules);
    let check_share = if is_open { 0.3 } else { 0.06 };
    if has_logins && !site.has_ttl_rule() && crowd_dice.chance(0.08) {
        steps = audience.generate_crowd(crowd_dice);
        page = steps[0].page;
    } else if has_logins
        && site.function.is_none()
        && crowd_dice.chance(0.25)
        && let Some(client) = find_indirect_client(crowd_dice, site, &audience.name)
    {
        // rules.md: only the removal protects this page, so no client may take another way to it.
        page = Page { cache_control: "max-age=3600", ..PERSONAL_PAGE };
        return Case {
            number,
            steps: generate_turns(crowd_dice, &client, page),
            seeding: None,
            epilogue: Vec::new(),
        };
    } else if has_logins && !site.has_ttl_rule() && crowd_dice.chance(0.12) {
        page = crowd_dice.pick(&[
            Page { has_common_etag: true, ..PERSONAL_PAGE },
            Page { cache_control: "max-age=0", ..PERSONAL_PAGE },
        ]);
        steps = generate_turns(crowd_dice, &audience.regular, page);
    } else if has_logins
        && !site.has_ttl_rule()
        && crowd_dice.chance(if site.serves_stale_early { 0.6 } else { 0.25 })
    {
        page = generate_guessed_page(crowd_dice, site, number);
        steps = generate_logins(crowd_dice, site, &audience.name, page);
    } else if has_logins && !site.has_ttl_rule() && crowd_dice.chance(check_share) {
        steps = generate_first_guest(crowd_dice, site, &audience.name);
        page = steps[0].page;
    } else if has_logins && crowd_dice.chance(if site.stores_logins() { 0.35 } else { 0.06 }) {
        page = generate_public_claim(crowd_dice, site);
        let client = generate_guest(crowd_dice, site, &audience.name);
        steps = generate_turns(crowd_dice, &client, page);
    } else if is_open && crowd_dice.chance(if site.remembers_failures { 0.3 } else { 0.1 }) {
        steps = generate_repeated_failure(crowd_dice, site, &audience.name);
        page = steps[0].page;
    }
    // Only an edge without a control plane takes seeds itself.
    let has_working_origin = !["down", "failing"].contains(&site.origin);
    let may_seed =
        has_logins && has_working_origin && site.function.is_none() && !site.tiers.has_peer();
    let seed_dice = &mut Dice::new(seed, 5, number);
    let seeding =
        (may_seed && seed_dice.chance(0.2)).then(|| audience.generate_seeding(seed_dice, page));
    let page = seeding.as_ref().and_then(|it| it.steps.last()).map_or(page, |step| step.page);
    let outages = [dice.chance(0.6).then(|| generate_outage(dice)), None];
    let epilogue = outages.map(|outage| audience.generate_step(dice, Page { outage, ..page }));
    let mut case = Case { number, steps, seeding, epilogue: epilogue.into() };
    if site.shielded && site.tiers.has_peer() {
        spread_clients(&mut Dice::new(seed, 2, number), &mut case);
    }
    case
}

/// In half of the cases, sends some clients of the edge to its peer.
fn spread_clients(dice: &mut Dice, case: &mut Case) {
    let share = dice.pick(&[0.0, 0.4]);
    let steps = case.steps.iter_mut().chain(&mut case.epilogue);
    for request in steps.flat_map(|step| &mut step.requests) {
        if request.entrance == Entrance::Edge && dice.chance(share) {
            request.entrance = Entrance::Peer;
        }
    }
}
