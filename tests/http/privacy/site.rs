//! A generated site and its TOML. It is written as text, so that any build can be tested.

use std::ops::Range;

use crate::privacy::page::Kind;
use crate::privacy::request::{OFFICE, SIGNING_KEYS, USERS};
use crate::privacy::url::PAGE_PREFIX;

/// Replaced by the URL of the auth service.
pub(super) const AUTH_URL: &str = "http://auth.test";

/// The host of a site without rules, which has the same URLs as all others, and its own origin.
pub(super) const NEIGHBOR: &str = "neighbor.test";

/// Settings that give a TTL to responses without one.
pub(super) const DEFAULT_TTL: &str = "default_ttl = '1h'";
pub(super) const ERROR_TTLS: &str = "negative = { 404 = '1h', 410 = '3s', 5xx = '3s' }";

#[derive(Debug, Clone)]
pub(super) struct Site {
    pub(super) number: u64,
    /// The numbers of its cases.
    pub(super) cases: Range<u64>,
    /// The name of its first origin; [`crate::privacy::nodes`] has them all.
    pub(super) origin: &'static str,
    /// The origin that may replace the first one.
    pub(super) backup: Option<&'static str>,
    /// An empty directory comes first, and `origin` is its `fallback_origin`.
    pub(super) is_behind_files: bool,
    /// No origin has a path that ends with `.none`.
    pub(super) try_files: &'static [&'static str],
    /// A cookie that is no credential.
    pub(super) harmless_cookie: Option<&'static str>,
    pub(super) preset: Option<&'static str>,
    pub(super) serve_with_cookies: bool,
    pub(super) store_with_cookies: bool,
    pub(super) tiers: Tiers,
    /// It uses `tiers`.
    pub(super) shielded: bool,
    /// Some clients use the shield as their edge, if there is one.
    pub(super) has_shield_clients: bool,
    pub(super) disk: bool,
    pub(super) preserve_host: bool,
    /// Its second host is written as a wildcard, which implies `preserve_host`.
    pub(super) has_wildcard: bool,
    /// `failure_ttl` outlasts the test. Otherwise it is off.
    pub(super) remembers_failures: bool,
    /// `serve_stale_after` is very short. Otherwise it outlasts the test.
    pub(super) serves_stale_early: bool,
    /// Lines of settings that must not give a user's page to another client.
    pub(super) settings: Vec<&'static str>,
    pub(super) rules: Vec<Rule>,
    pub(super) function: Option<Function>,
}

/// The other edges between an edge and the origins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tiers {
    Shield,
    /// Another member of its region cache. Each of the two owns half of the URLs.
    Peer,
    PeerAndShield,
}

impl Tiers {
    pub(super) fn has_shield(self) -> bool {
        self != Self::Peer
    }

    pub(super) fn has_peer(self) -> bool {
        self != Self::Shield
    }
}

#[derive(Debug, Clone)]
pub(super) struct Rule {
    /// The name under which the report counts it.
    pub(super) feature: &'static str,
    /// A pattern with at most one `*`.
    pub(super) path: &'static str,
    pub(super) condition: Condition,
    pub(super) action: Action,
}

/// What a rule demands in addition to its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    /// The second host of the site.
    WwwHost,
    Method(&'static str),
    Header(&'static str, &'static str),
    Query(&'static str, &'static str),
    /// The path is written as a regular expression.
    Regex,
    /// The path matches in any letter case.
    AnyCase,
    /// All hosts below the first one.
    Subdomain,
    Cookie(&'static str, &'static str),
    NoCookie,
    /// A header with one of these values, in any letter case.
    HeaderIn(&'static str, &'static [&'static str]),
    /// A header that starts with this text, written as a regular expression.
    HeaderStarts(&'static str, &'static str),
    /// A client in [`OFFICE`].
    Office,
    Country(&'static str),
    /// A further pattern for the path, for use in [`Self::Unless`].
    Path(&'static str),
    Unless(&'static Condition),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Rewrite(&'static str),
    Redirect(&'static str),
    Require(Credential),
    /// Cancels an earlier rule that requires a credential of this kind.
    Open(Credential),
    SetHeader(&'static str, &'static str),
    RemoveHeader(&'static str),
    KeyHeader(&'static str),
    KeyCookie(&'static str),
    DropParameter(&'static str),
    Bypass,
    Ttl {
        override_no_store: bool,
    },
    /// The value of `set_cookie`.
    SetCookie(&'static str),
    /// Uses the origin `api`.
    Origin,
    ErrorPage(&'static str),
    /// Uses the origin `api`, which gets this path.
    Route(&'static str),
    /// A fixed response with status 200.
    Respond,
    /// Redirects every second page of `/app` to `/staff`.
    RedirectTable,
    KeepCookie(&'static str),
    RemoveCookie(&'static str),
    /// Sets this request header to the client's country.
    SendCountry(&'static str),
    /// Sets the response header `x-client` to the client's address.
    ShowClient,
    /// A setting that changes the caching headers for clients, and so also for a function.
    EditResponse(&'static str),
    LimitUploads,
    LastResort,
    StoreWithCookies,
    ImageTypes,
    /// Makes each page a dictionary for all others.
    Delta,
    /// Forward auth for misses, which must not replace that of [`Credential::Login`].
    CheckMisses,
}

/// What an access rule asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Credential {
    /// That of this entry of [`USERS`].
    Password(usize),
    /// One by this entry of [`SIGNING_KEYS`].
    Signature(usize),
    /// An address in [`OFFICE`].
    Network,
    /// The consent of the auth service, which may name the user in `remote-user`.
    Login { copies_user: bool },
    /// No client has it: `respond` with status 403.
    Unobtainable,
}

/// Settings of `function.js`.
#[derive(Debug, Clone)]
pub(super) struct Function {
    pub(super) paths: Vec<&'static str>,
    /// It refuses clients without the token.
    pub(super) guards: bool,
    /// It does so if the path of its URL starts with this text.
    pub(super) guarded_prefix: Option<&'static str>,
    /// How it sets `x-user` from the session cookie, or removes it. `none`: it does neither.
    pub(super) style: &'static str,
    pub(super) key_url: &'static str,
    /// `key`: it sets `cf.cacheKey`. `api`: it uses the Cache API. With `-broken`, its key lacks the user.
    /// With `-client`, the key has the client's URL instead of the fetched one.
    pub(super) caching: &'static str,
}

impl Credential {
    /// The key of its rule.
    pub(super) fn key(self) -> &'static str {
        match self {
            Self::Password(_) => "basic_auth",
            Self::Signature(_) => "signed",
            Self::Network => "networks",
            Self::Login { .. } => "forward_auth",
            Self::Unobtainable => "respond",
        }
    }

    fn to_toml(self) -> String {
        match self {
            Self::Password(user) => {
                format!("users = {{ {} = {:?} }}", USERS[user].name, USERS[user].hash)
            }
            Self::Signature(key) => {
                format!("keys = [{:?}], cookie = \"ticket\"", SIGNING_KEYS[key])
            }
            Self::Network => format!("allow = [{OFFICE:?}]"),
            Self::Login { copies_user } => {
                let headers = copies_user.then_some("Remote-User");
                let headers = headers.as_slice();
                format!("url = \"{AUTH_URL}/login\", timeout = \"1m\", copy_headers = {headers:?}")
            }
            Self::Unobtainable => "status = 403".to_owned(),
        }
    }
}

impl Action {
    pub(super) fn copies_user(self) -> bool {
        self == Self::Require(Credential::Login { copies_user: true })
    }

    pub(super) fn uses_api(self) -> bool {
        matches!(self, Self::Origin | Self::Route(_))
    }

    fn to_toml(self, cases: Range<u64>) -> String {
        match self {
            Self::Rewrite(to) => format!("rewrite = {to:?}"),
            Self::Redirect(to) => format!("redirect = {{ to = {to:?} }}"),
            Self::Require(what) => format!("{} = {{ {} }}", what.key(), what.to_toml()),
            Self::Open(what) => format!("{} = {{}}", what.key()),
            Self::SetHeader(name, value) => format!("request_set = [\"{name}: {value}\"]"),
            Self::RemoveHeader(name) => format!("request_remove = [{name:?}]"),
            Self::KeyHeader(name) => format!("key_headers = [{name:?}]"),
            Self::KeyCookie(name) => format!("key_cookies = [{name:?}]"),
            Self::DropParameter(name) => format!("query = {{ drop = [{name:?}] }}"),
            Self::Bypass => "bypass = true".to_owned(),
            Self::Ttl { override_no_store } => {
                format!("ttl = \"1h\"\noverride_no_store = {override_no_store}")
            }
            Self::SetCookie(mode) => format!("set_cookie = {mode:?}"),
            Self::Origin => "origin = \"api\"".to_owned(),
            Self::ErrorPage(path) => format!("error_pages = {{ 4xx = {path:?}, 5xx = {path:?} }}"),
            Self::Route(to) => format!("origin = \"api\"\nrewrite = {to:?}"),
            Self::Respond => "respond = { body = \"fixed\" }".to_owned(),
            Self::RedirectTable => {
                let names = cases.step_by(2).map(|case| format!("{PAGE_PREFIX}{case}"));
                let rows = names.map(|name| format!("/app/{name},/staff/{name}"));
                format!("redirects = {:?}", rows.collect::<Vec<_>>().join("\n"))
            }
            Self::KeepCookie(name) => format!("cookies = {{ keep = [{name:?}] }}"),
            Self::RemoveCookie(name) => format!("cookies = {{ remove = [{name:?}] }}"),
            Self::SendCountry(name) => format!("request_set = [\"{name}: $country\"]"),
            Self::ShowClient => "response_set = [\"x-client: $client_ip\"]".to_owned(),
            Self::EditResponse(setting) => setting.to_owned(),
            Self::CheckMisses => {
                let url = format!("{AUTH_URL}/bots");
                format!("forward_auth = {{ url = {url:?}, on = \"misses\", timeout = \"1m\" }}")
            }
            Self::ImageTypes => "image_types = [\"image/webp\"]".to_owned(),
            Self::Delta => "delta = \"/*\"".to_owned(),
            Self::LastResort => "last_resort = \"1d\"".to_owned(),
            Self::StoreWithCookies => "store_with_cookies = true".to_owned(),
            Self::LimitUploads => "body_size = \"1KiB\"".to_owned(),
        }
    }
}

impl Site {
    /// Its first or its second host.
    pub(super) fn host(&self, www: bool) -> String {
        format!("{}s{}.test", if www { "www." } else { "" }, self.number)
    }

    pub(super) fn has_action(&self, is_wanted: impl Fn(Action) -> bool) -> bool {
        self.rules.iter().any(|rule| is_wanted(rule.action))
    }

    /// That of a preset covers no data.
    pub(super) fn has_last_resort(&self, kind: Kind) -> bool {
        self.preset.is_some() && kind != Kind::Data
            || self.has_action(|action| action == Action::LastResort)
    }

    pub(super) fn has_default_ttl(&self, kind: Kind) -> bool {
        matches!(self.preset, Some("wordpress" | "django")) && kind != Kind::Data
            || self.settings.contains(&DEFAULT_TTL)
    }

    pub(super) fn caches_errors(&self) -> bool {
        self.settings.contains(&ERROR_TTLS)
    }

    /// Whether the operator declares for some URLs that a public TTL means what it says.
    pub(super) fn stores_logins(&self) -> bool {
        self.store_with_cookies || self.has_action(|action| action == Action::StoreWithCookies)
    }

    pub(super) fn has_ttl_rule(&self) -> bool {
        self.preset == Some("spa") || self.has_action(|action| matches!(action, Action::Ttl { .. }))
    }

    /// Whether clients with cookies get all that guests do. Presets that bypass logins choose that.
    pub(super) fn serves_cookies(&self) -> bool {
        self.serve_with_cookies || self.preset.is_some_and(|name| name != "spa")
    }

    /// With such a rule, the operator declares pages public although they set a cookie.
    pub(super) fn strips_cookies(&self) -> bool {
        self.has_action(|action| action == Action::SetCookie("strip"))
    }

    /// The further paths that its own origin may get for `path`.
    pub(super) fn list_candidates(&self, path: &str) -> Vec<String> {
        let templates = match self.try_files {
            _ if self.is_behind_files => &[][..],
            [] if self.preset == Some("spa") => &["$path.html", "/index.html"],
            templates => templates,
        };
        templates.iter().map(|template| template.replace("$path", path)).collect()
    }

    pub(super) fn uses_shield(&self) -> bool {
        self.shielded && self.tiers.has_shield()
    }

    /// The site as a part of an edge's file.
    pub(super) fn to_toml(&self) -> String {
        let Self { number, origin, shielded, disk, preserve_host, .. } = self;
        let second =
            if self.has_wildcard { format!("*.{}", self.host(false)) } else { self.host(true) };
        let hosts = [self.host(false), second];
        let has_api = self.rules.iter().any(|rule| rule.action.uses_api());
        let is_listed = has_api && self.backup != Some("api");
        let first = if self.is_behind_files { "./public" } else { origin };
        let origins = if is_listed { vec![first, "api"] } else { vec![first] };
        let mut lines = vec![format!(
            "[[site]]\nname = \"s{number}\"\nhosts = {hosts:?}\norigins = {origins:?}\n\
             shielded = {shielded}\ndisk = {disk}\npreserve_host = {preserve_host}"
        )];
        lines.extend(self.is_behind_files.then(|| format!("fallback_origin = {origin:?}")));
        if !self.try_files.is_empty() {
            lines.push(format!("try_files = {:?}", self.try_files));
        }
        lines.extend(self.backup.map(|name| format!("backup_origins = [{name:?}]")));
        lines.extend(self.harmless_cookie.map(|name| format!("harmless_cookies = [{name:?}]")));
        lines.extend(self.preset.map(|name| format!("preset = {name:?}")));
        lines.extend(self.serve_with_cookies.then(|| "serve_with_cookies = true".to_owned()));
        lines.extend(self.store_with_cookies.then(|| "store_with_cookies = true".to_owned()));
        let failure_ttl = if self.remembers_failures { "1h" } else { "0s" };
        let wait = if self.serves_stale_early { "10ms" } else { "1h" };
        lines.push(format!("failure_ttl = {failure_ttl:?}\nserve_stale_after = {wait:?}"));
        lines.extend(self.settings.iter().map(|line| (*line).to_owned()));
        if let Some(Function { paths, guards, guarded_prefix, style, key_url, caching }) =
            &self.function
        {
            let prefix = guarded_prefix.unwrap_or_default();
            lines.push(format!(
                "[site.function]\nfile = \"function.js\"\nwhen = {{ path = {paths:?} }}\n\
                 key_url = {key_url:?}\nenv = {{ GUARDS = \"{guards}\", STYLE = {style:?}, \
                 CACHING = {caching:?}, GUARDED_PREFIX = {prefix:?} }}"
            ));
        }
        for (index, Rule { feature, path, condition, action }) in self.rules.iter().enumerate() {
            let when = match condition {
                Condition::Regex => {
                    let regex = path.replace('.', r"\.").replace('*', "(.*)");
                    format!("when = {{ path_regex = ['^{regex}$'] }}")
                }
                Condition::Always => format!("when = {{ path = [{path:?}] }}"),
                Condition::Unless(inner) => {
                    format!(
                        "when = {{ path = [{path:?}] }}\nunless = {{ {} }}",
                        self.write_condition(**inner)
                    )
                }
                _ => {
                    format!("when = {{ path = [{path:?}], {} }}", self.write_condition(*condition))
                }
            };
            let action = action.to_toml(self.cases.clone());
            lines.push(format!("[[site.rule]]\nname = \"{feature}-{index}\"\n{when}\n{action}"));
        }
        lines.join("\n") + "\n"
    }

    fn write_condition(&self, condition: Condition) -> String {
        let test = |name, test| format!("[{{ name = {name:?}, {test} }}]");
        match condition {
            Condition::Always | Condition::Regex | Condition::Unless(_) => String::new(),
            Condition::WwwHost => format!("host = [{:?}]", self.host(true)),
            Condition::Subdomain => format!("host = [\"*.{}\"]", self.host(false)),
            Condition::Method(method) => format!("method = [{method:?}]"),
            Condition::Header(name, value) => {
                format!("header = {}", test(name, format!("equals = {value:?}")))
            }
            Condition::HeaderIn(name, values) => {
                format!(
                    "header = {}",
                    test(name, format!("one_of = {values:?}, ignore_case = true"))
                )
            }
            Condition::HeaderStarts(name, start) => {
                format!("header = {}", test(name, format!("regex = '^{start}'")))
            }
            Condition::Query(name, value) => {
                format!("query = {}", test(name, format!("equals = {value:?}")))
            }
            Condition::AnyCase => "ignore_case = true".to_owned(),
            Condition::Cookie(name, value) => format!("cookie = [\"{name}={value}\"]"),
            Condition::NoCookie => {
                format!("header = {}", test("cookie", "present = false".to_owned()))
            }
            Condition::Office => format!("network = [{OFFICE:?}]"),
            Condition::Country(code) => format!("country = [{code:?}]"),
            Condition::Path(pattern) => format!("path = [{pattern:?}]"),
        }
    }
}
