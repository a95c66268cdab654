//! Sites and cases, each from the seed and its own number alone.
//!
//! Paths and values come from small sets, so that rules overlap and clients meet in the cache.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::privacy::origin::PAGES;
use crate::privacy::request::{
    Case, Headers, OFFICE_ADDRESS, Request, Signature, USERS, WRONG_PASSWORD,
};
use crate::privacy::site::{Action, Condition, Credential, Function, Rule, Site};
use crate::privacy::url::split_target;

/// A kind of rule: its name, the share of sites that have it, and what it may look like.
pub(super) struct Feature {
    pub(super) name: &'static str,
    share: f64,
    paths: &'static [&'static str],
    conditions: &'static [Condition],
    actions: &'static [Action],
}

const AREAS: &[&str] = &["/staff/*", "/members/*", "/app/*"];
const AREAS_OR_ALL: &[&str] = &["/staff/*", "/members/*", "/app/*", "/*", "/*", "/*"];
const PROTECTED: &[&str] =
    &["/staff/*", "/staff/*", "/members/*", "/app/*", "/metrics", "*.pdf", "/docs/index.html"];

const ALWAYS: &[Condition] = &[Condition::Always];
const BY_URL_OR_METHOD: &[Condition] = &[
    Condition::Always,
    Condition::Always,
    Condition::Always,
    Condition::Always,
    Condition::WwwHost,
    Condition::Method("GET"),
    Condition::Query("view", "full"),
    Condition::Regex,
    Condition::AnyCase,
    Condition::Subdomain,
];
const BY_CLIENT: &[Condition] = &[
    Condition::Cookie("session", "anna"),
    Condition::HeaderIn("x-device", &["PHONE", "watch"]),
    Condition::HeaderStarts("x-tenant", "ot"),
    Condition::Office,
    Condition::Country("DE"),
    Condition::Unless(&Condition::Cookie("theme", "dark")),
    Condition::Unless(&Condition::Office),
];
const WITH_EXCEPTION: &[Condition] = &[
    Condition::Unless(&Condition::Office),
    Condition::Unless(&Condition::Country("DE")),
    Condition::Unless(&Condition::Path("/staff/open/*")),
    Condition::Unless(&Condition::Method("GET")),
    Condition::Unless(&Condition::WwwHost),
];
const ANY: &[Condition] = &[
    Condition::Always,
    Condition::Always,
    Condition::Always,
    Condition::WwwHost,
    Condition::Method("GET"),
    Condition::Method("HEAD"),
    Condition::Header("x-device", "phone"),
    Condition::Header("x-user", "anna"),
    Condition::Query("view", "full"),
    Condition::Query("view", "full"),
];

const fn feature(
    name: &'static str,
    share: f64,
    paths: &'static [&'static str],
    conditions: &'static [Condition],
    actions: &'static [Action],
) -> Feature {
    Feature { name, share, paths, conditions, actions }
}

pub(super) const RULES: &[Feature] = {
    use Action::*;
    use Credential::*;
    &[
        feature("strip-prefix", 0.5, &["/en/*"], ALWAYS, &[Rewrite("/$1")]),
        feature("alias", 0.3, &["/dl-*"], ALWAYS, &[Rewrite("/docs/$1"), Rewrite("/staff/$1")]),
        feature("move", 0.35, AREAS, BY_URL_OR_METHOD, &[Rewrite("/app/$1"), Rewrite("/docs/$1")]),
        feature("set-query", 0.15, &["/full/*"], ALWAYS, &[Rewrite("/$1?view=full&$query")]),
        feature("redirect", 0.2, &["/old/*"], ALWAYS, &[Redirect("/$1")]),
        feature("password", 0.5, PROTECTED, BY_URL_OR_METHOD, &[Require(Password(0))]),
        feature("other-password", 0.15, PROTECTED, BY_URL_OR_METHOD, &[Require(Password(1))]),
        feature("signed", 0.4, PROTECTED, BY_URL_OR_METHOD, &[Require(Signature(0))]),
        feature("other-key", 0.15, PROTECTED, BY_URL_OR_METHOD, &[Require(Signature(1))]),
        feature("network", 0.4, PROTECTED, BY_URL_OR_METHOD, &[Require(Network)]),
        feature(
            "password-unless",
            0.25,
            &["/staff/*", "/members/*"],
            WITH_EXCEPTION,
            &[Require(Password(0))],
        ),
        feature("login", 0.35, PROTECTED, BY_URL_OR_METHOD, &[Require(Login)]),
        feature("check-misses", 0.15, AREAS_OR_ALL, ALWAYS, &[CheckMisses]),
        feature("deny", 0.1, PROTECTED, BY_URL_OR_METHOD, &[Require(Unobtainable)]),
        feature(
            "deny-unless",
            0.15,
            &["/staff/*", "/app/*"],
            WITH_EXCEPTION,
            &[Require(Unobtainable)],
        ),
        feature(
            "open",
            0.3,
            &["/staff/open/*"],
            ALWAYS,
            &[
                Open(Password(0)),
                Open(Signature(0)),
                Open(Network),
                Open(Login),
                Open(Unobtainable),
            ],
        ),
        feature(
            "set-header",
            0.3,
            AREAS_OR_ALL,
            ANY,
            &[SetHeader("x-tenant", "own"), SetHeader("x-user", "robot")],
        ),
        feature(
            "remove-header",
            0.3,
            AREAS_OR_ALL,
            ANY,
            &[RemoveHeader("cookie"), RemoveHeader("x-user"), RemoveHeader("authorization")],
        ),
        feature(
            "key-header",
            0.3,
            AREAS_OR_ALL,
            ANY,
            &[KeyHeader("x-tenant"), KeyHeader("x-user")],
        ),
        feature("key-cookie", 0.25, AREAS_OR_ALL, ANY, &[KeyCookie("session")]),
        feature("key-query", 0.3, AREAS_OR_ALL, ALWAYS, &[DropParameter("view")]),
        feature("bypass", 0.15, AREAS, ANY, &[Bypass]),
        feature("ttl", 0.2, AREAS_OR_ALL, ANY, &[Ttl { override_no_store: false }]),
        feature("strip-cookie", 0.15, AREAS_OR_ALL, ANY, &[StripSetCookie]),
        feature("origin", 0.35, AREAS, ANY, &[Origin]),
        feature("route", 0.25, &["/members/*", "/app/*"], BY_URL_OR_METHOD, &[Route("/staff/$1")]),
        feature("respond", 0.1, AREAS, BY_CLIENT, &[Respond]),
        feature("redirect-table", 0.1, &["/app/*"], ALWAYS, &[RedirectTable]),
        feature(
            "cookies",
            0.25,
            AREAS_OR_ALL,
            ANY,
            &[KeepCookie("theme"), RemoveCookie("session")],
        ),
        feature("send-country", 0.2, AREAS_OR_ALL, ANY, &[SendCountry("accept-language")]),
        feature("show-client", 0.25, AREAS_OR_ALL, ANY, &[ShowClient]),
        feature("last-resort", 0.6, &["/*"], ALWAYS, &[LastResort]),
        feature("image-types", 0.25, AREAS_OR_ALL, ALWAYS, &[ImageTypes]),
        feature("delta", 0.5, &["/*"], ALWAYS, &[Delta]),
        feature("upload-limit", 0.1, AREAS_OR_ALL, ANY, &[LimitUploads]),
        feature(
            "by-client",
            0.6,
            AREAS_OR_ALL,
            BY_CLIENT,
            &[
                SetHeader("x-tenant", "own"),
                RemoveCookie("session"),
                Bypass,
                Origin,
                KeyHeader("x-user"),
            ],
        ),
        feature(
            "error-page",
            0.25,
            &["/*"],
            ALWAYS,
            &[
                ErrorPage("/sorry.html"),
                ErrorPage("/staff/sorry.html"),
                ErrorPage("/en/members/sorry.html"),
            ],
        ),
    ]
};

/// These reach other clients only when the origin fails.
const OUTAGE_PAGES: [&str; 4] = ["no-ttl", "bare", "no-cache", "public-no-cache"];

const SETTINGS: [&str; 6] = [
    "default_ttl = \"1h\"",
    "compression = { codings = [\"gzip\"], min_size = \"64B\", uncacheable = true }",
    "range_fill = \"slices\"",
    "slice_size = \"64KiB\"\nslice_run = \"64KiB\"",
    "spread = true",
    "honour_client_directives = true",
];

/// A rule that shares private pages, for the broken variant.
pub(super) fn store_everything() -> Rule {
    let action = Action::Ttl { override_no_store: true };
    Rule { feature: "broken", path: "/*", condition: Condition::Always, action }
}

struct Dice(StdRng);

impl Dice {
    fn new(seed: u64, purpose: u8, number: u64) -> Self {
        let mut bytes = [purpose; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        bytes[8..16].copy_from_slice(&number.to_le_bytes());
        Self(StdRng::from_seed(bytes))
    }

    fn chance(&mut self, share: f64) -> bool {
        self.0.random_bool(share)
    }

    fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values.choose(&mut self.0).unwrap().clone()
    }

    fn maybe<T: Clone>(&mut self, share: f64, values: &[T]) -> Option<T> {
        self.chance(share).then(|| self.pick(values))
    }
}

fn generate_rules(dice: &mut Dice) -> Vec<Rule> {
    let mut rules = Vec::new();
    for Feature { name, share, paths, conditions, actions } in RULES {
        if dice.chance(*share) {
            let (path, condition) = (dice.pick(paths), dice.pick(conditions));
            let action = dice.pick(actions);
            // The edge refuses a rule that a later one always overrides.
            let repeats = |rule: &Rule| match (rule.action, action) {
                (Action::Require(one), Action::Require(other)) => {
                    one.key() == other.key() && (rule.path, rule.condition) == (path, condition)
                }
                (Action::Rewrite(_), Action::Route(_)) | (Action::Origin, Action::Route(_)) => {
                    (rule.path, rule.condition) == (path, condition)
                }
                _ => false,
            };
            if !rules.iter().any(repeats) {
                rules.push(Rule { feature: name, path, condition, action });
            }
        }
    }
    rules
}

pub(super) fn generate_site(seed: u64, number: u64) -> Site {
    let dice = &mut Dice::new(seed, 0, number);
    let mut rules = generate_rules(dice);
    // A shield must apply the same rules as its edge, also those on a parameter that is not in the key.
    let splits_tiers = dice.chance(0.1);
    if splits_tiers {
        rules.retain(|rule| !["key-query", "origin"].contains(&rule.feature));
        let rule = |feature, condition, action| Rule { feature, path: "/*", condition, action };
        let action = dice.pick(&[Action::RemoveHeader("cookie"), Action::Origin]);
        rules.push(rule("by-dropped-parameter", Condition::Query("view", "full"), action));
        rules.push(rule("key-query", Condition::Always, Action::DropParameter("view")));
    }
    if dice.chance(0.5) {
        rules.shuffle(&mut dice.0);
    }
    let moved = rules.iter().find(|rule| rule.feature == "move").map(|rule| rule.path);
    let function = dice.chance(0.45).then(|| {
        let guards = dice.chance(if moved.is_some() { 0.6 } else { 0.2 });
        let area = moved.filter(|_| dice.chance(0.7)).unwrap_or(dice.pick(AREAS));
        let paths = if guards { vec![area] } else { vec!["/*"] };
        let key_url = dice.pick(&["both", "fetched"]);
        Function {
            paths,
            guards,
            style: dice.pick(&["none", "copy", "copy", "append", "object"]),
            key_url,
            caching: match number % 3 {
                0 => "key",
                // The function cannot know the rules for a URL that is rewritten after it.
                1 if !guards => "api",
                _ => "none",
            },
        }
    });
    let has_api = rules.iter().any(|rule| rule.action.uses_api());
    let backup = dice.maybe(0.2, &["backup", "backup", "api"]);
    // The edge refuses a route that could lead around a function at the same server.
    let shares_api =
        backup == Some("api") || rules.iter().any(|rule| rule.action == Action::Origin);
    if shares_api && function.as_ref().is_some_and(|function| function.guards) {
        rules.retain(|rule| rule.feature != "route");
    }
    let fails = if has_api || backup.is_some() { 0.35 } else { 0.0 };
    let preserve_host = dice.chance(0.3);
    Site {
        number,
        origin: dice.maybe(fails, &["down", "failing"]).unwrap_or("main"),
        backup,
        harmless_cookie: dice.maybe(0.3, &["theme"]),
        preset: dice.maybe(0.2, &["wordpress", "drupal", "django", "nextjs", "spa"]),
        shielded: splits_tiers || dice.chance(0.3),
        disk: dice.chance(0.15),
        preserve_host,
        has_wildcard: preserve_host && dice.chance(0.5),
        settings: SETTINGS.into_iter().filter(|_| dice.chance(0.4)).collect(),
        rules,
        function,
    }
}

pub(super) fn generate_case(seed: u64, site: &Site, number: u64) -> Case {
    let dice = &mut Dice::new(seed, 1, number);
    // Sites use the same URLs, and the cases of one site use different ones.
    let name = format!("p{}", number % 100);
    let path = generate_path(dice, site, &name);
    let targets = [(); 2].map(|()| generate_target(dice, site, &path, &name));
    let page = match dice.chance(0.25) {
        true => "public",
        false if dice.chance(0.2) => dice.pick(&OUTAGE_PAGES),
        false => dice.pick(&PAGES).name,
    };
    let (count, is_concurrent) = (dice.0.random_range(2..=6), dice.chance(0.2));
    let is_large = dice.chance(0.1);
    let generate_request = |index: usize| {
        let target = &targets[usize::from(dice.chance(0.25))];
        let mut request = generate_client(dice, site, target);
        request.http2 &= !is_concurrent;
        if is_large {
            request.headers.set("x-large", Some("1"));
            request
                .headers
                .set("range", dice.pick(&[None, Some("bytes=0-9"), Some("bytes=65536-")]));
        }
        if OUTAGE_PAGES.contains(&page) && index >= count / 2 {
            request.headers.set("x-fail", Some("1"));
        } else if OUTAGE_PAGES.contains(&page) && dice.chance(0.8) {
            // These would prevent a copy, whatever the cookies are.
            ["x-user", "x_user", "x-token"]
                .into_iter()
                .for_each(|name| request.headers.set(name, None));
        }
        request.headers.set("x-page", Some(page));
        request.headers.set("x-request", Some(&format!("{number}.{index}")));
        request
    };
    Case { number, requests: (0..count).map(generate_request).collect(), is_concurrent }
}

/// The path of a page, mostly one that a rule or the function is about.
fn generate_path(dice: &mut Dice, site: &Site, name: &str) -> String {
    let mut patterns = vec!["/docs/*", dice.pick(AREAS)];
    for rule in &site.rules {
        let weight = match rule.action {
            Action::Require(_) => 2,
            _ => usize::from(AREAS.contains(&rule.path) || rule.path == "/staff/open/*"),
        };
        patterns.extend([rule.path].repeat(weight));
        if let Condition::Unless(Condition::Path(exception)) = rule.condition {
            patterns.push(exception);
        }
    }
    if let Some(function) = site.function.as_ref().filter(|function| function.guards) {
        patterns.extend(function.paths.repeat(4));
    }
    match dice.pick(&patterns) {
        "*.pdf" => format!("/docs/{name}.pdf"),
        pattern => pattern.replace('*', name),
    }
}

/// One of the ways to `path`: through a rewrite, a redirect or the function, in some spelling.
fn generate_target(dice: &mut Dice, site: &Site, path: &str, name: &str) -> String {
    let path = if dice.chance(0.25) { misspell_path(dice, path) } else { path.to_owned() };
    let mut ways = vec![path.clone(); 3];
    if site.function.as_ref().is_some_and(|function| !function.guards) {
        ways.extend(
            ["/fn", "/go", "/www", "/skip", "/skip/go"].map(|prefix| format!("{prefix}{path}")),
        );
        ways.extend(path.strip_suffix("index.html").map(str::to_owned));
    }
    for rule in site.rules.iter().filter(|rule| !AREAS.contains(&rule.path)) {
        let (Action::Rewrite(to) | Action::Redirect(to)) = rule.action else { continue };
        let way = dice.pick(&ways);
        let start = to.split_once("$1").unwrap().0;
        // From another folder, as with the alias traversal of nginx.
        let rest = way.strip_prefix(start).map_or_else(|| format!("..{way}"), str::to_owned);
        ways.extend([rule.path.replace('*', &rest), rule.path.replace('*', &rest)]);
    }
    let path = dice.pick(&ways);
    if path.contains(name) { path } else { format!("{path}?case={name}") }
}

/// A spelling that some origins route like `path`.
fn misspell_path(dice: &mut Dice, path: &str) -> String {
    let rest = &path[1..];
    let with_slash = |slash: &str| format!("/{}", rest.replacen('/', slash, 1));
    let spellings = [
        format!("{path}/"),
        format!("{path}/"),
        format!("{path}//"),
        format!("{path}/."),
        format!("{path};v=1"),
        format!("{path}%2F"),
        format!("{path}.json"),
        format!("/index.php{path}"),
        path.trim_end_matches("/index.html").to_owned(),
        path.rsplit_once("/p").map_or(path, |(folder, _)| folder).to_owned(),
        format!("/{path}"),
        format!("/.{path}"),
        format!("/%{:x}{}", rest.as_bytes()[0], &rest[1..]),
        format!("/{}{}", rest[..1].to_uppercase(), &rest[1..]),
        format!("/docs/..{path}"),
        format!("/docs/%2e%2e{path}"),
        format!("/docs/..;{path}"),
        format!("/staff/open/..%2F..%2F{rest}"),
        with_slash("//"),
        with_slash("%2f"),
        with_slash("%252F"),
        with_slash("\\"),
        with_slash(";v=1/"),
    ];
    dice.pick(&spellings)
}

fn add_parameter(target: &mut String, parameter: &str) {
    *target += &format!("{}{parameter}", if target.contains('?') { '&' } else { '?' });
}

/// A request for `target` by a client with its own credentials, cookies and headers.
fn generate_client(dice: &mut Dice, site: &Site, target: &str) -> Request {
    let (mut target, mut headers) = (target.to_owned(), Headers::default());
    let is_used = |condition| {
        site.rules.iter().any(|rule| match rule.condition {
            Condition::Unless(inner) => *inner == condition,
            Condition::Subdomain => condition == Condition::WwwHost,
            own => own == condition,
        })
    };
    let share = |condition| if is_used(condition) { 0.4 } else { 0.05 };
    if dice.chance(share(Condition::Query("view", "full"))) {
        add_parameter(&mut target, "view=full");
    }
    let session = dice.maybe(0.55, &["anna", "ben"]);
    let mut cookies: Vec<String> = session.iter().map(|user| format!("session={user}")).collect();
    cookies.extend(dice.maybe(0.2, &["theme=dark"]).map(str::to_owned));
    let signature = add_credentials(dice, site, &target, &mut headers);
    let mut signed_prefix = String::new();
    match &signature {
        Some(signature) if target.starts_with('/') && dice.chance(0.25) => {
            signed_prefix = format!("/_signed/{}", URL_SAFE_NO_PAD.encode(signature.to_string()));
        }
        Some(signature) if dice.chance(0.4) => cookies.push(format!("ticket={signature}")),
        Some(signature) => add_parameter(&mut target, &format!("signature={signature}")),
        None => {}
    }
    let cookies = cookies.join("; ");
    // A client may send the very value that the function would set.
    let user = dice.maybe(0.45, &[session, session, Some("anna")]).flatten();
    let has_login = site.rules.iter().any(|rule| rule.action == Action::Require(Credential::Login));
    let others = [
        ("cookie", Some(cookies.as_str()).filter(|line| !line.is_empty())),
        ("x-user", user),
        (dice.pick(&["x_user", "x_tenant"]), dice.maybe(0.1, &["forged"])),
        (
            dice.pick(&["remote-user", "remote_user", "remote.user"]),
            dice.maybe(if has_login { 0.3 } else { 0.0 }, &["root"]),
        ),
        ("x-tenant", dice.maybe(0.4, &["own", "other"])),
        ("x-device", dice.maybe(0.5, &["phone", "phone", "tablet"])),
        ("accept", dice.maybe(0.7, &["image/webp", "image/avif,image/webp", "image/png"])),
        ("accept-language", dice.maybe(0.3, &["de", "en"])),
        ("cache-control", dice.maybe(0.04, &["no-cache", "max-stale", "only-if-cached"])),
        ("connection", dice.maybe(0.02, &["cookie", "x-user", "x-tenant", "x-device"])),
        ("x-original-url", dice.maybe(0.02, &["/staff/original", "/members/original"])),
        ("x-country", dice.maybe(0.7, &["DE", "DE", "FR"])),
        ("x-fail", dice.maybe(0.05, &["1"])),
        dice.pick(&[("accept-encoding", Some("gzip")), ("range", Some("bytes=4-")), ("te", None)]),
    ];
    others.into_iter().for_each(|(name, value)| headers.set(name, value));
    let head = if is_used(Condition::Method("HEAD")) || is_used(Condition::Method("GET")) {
        0.25
    } else {
        0.05
    };
    let method = dice.maybe(head, &["HEAD"]).or(dice.maybe(0.05, &["POST"])).unwrap_or("GET");
    Request {
        method,
        host: site.host(dice.chance(share(Condition::WwwHost))),
        target,
        signature,
        signed_prefix,
        http2: dice.chance(0.15) && headers.get("connection").is_none(),
        at_shield: site.shielded && site.function.is_none() && dice.chance(0.15),
        headers,
    }
}

/// Gives a client most of the credentials, a few, or none; some of them are wrong.
fn add_credentials(
    dice: &mut Dice,
    site: &Site,
    target: &str,
    headers: &mut Headers,
) -> Option<Signature> {
    let share = dice.pick(&[0.95, 0.95, 0.5, 0.0]);
    let uses = |key: &str| {
        let requires =
            |rule: &Rule| matches!(rule.action, Action::Require(one) if one.key() == key);
        if site.rules.iter().any(requires) { share } else { 0.0 }
    };
    let [anna, ben] = USERS.map(|user| user.authorization);
    let basic = dice.maybe(uses("passwords"), &[anna, anna, anna, anna, ben, WRONG_PASSWORD]);
    headers.set("authorization", basic.or(dice.maybe(0.15, &["Bearer anna", "Bearer ben"])));
    let forged = format!("{OFFICE_ADDRESS}, 198.51.100.7");
    let outside = dice.pick(&["198.51.100.7", &forged]);
    headers.set("x-forwarded-for", dice.maybe(share, &[OFFICE_ADDRESS]).or(Some(outside)));
    headers.set("x-token", dice.maybe(share, &["sesame"]));
    dice.chance(uses("signed")).then(|| {
        let own = split_target(target).0;
        let path = dice.maybe(0.4, &[own, own, own, "/staff/other"]).map(str::to_owned);
        Signature { key: usize::from(dice.chance(0.15)), path, is_expired: dice.chance(0.08) }
    })
}
