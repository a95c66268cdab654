//! A generated site and its TOML. It is written as text, so that any build can be tested.

use crate::privacy::request::{OFFICE, SIGNING_KEYS, USERS};

#[derive(Debug, Clone)]
pub(super) struct Site {
    pub(super) number: u64,
    /// The name of its first origin; [`crate::privacy::nodes`] has them all.
    pub(super) origin: &'static str,
    /// The origin that may replace the first one.
    pub(super) backup: Option<&'static str>,
    /// The cookie that does not keep `default_ttl` from storing a response.
    pub(super) harmless_cookie: Option<&'static str>,
    pub(super) shielded: bool,
    pub(super) disk: bool,
    pub(super) preserve_host: bool,
    /// Lines of settings that must not change who gets which page.
    pub(super) settings: Vec<&'static str>,
    pub(super) rules: Vec<Rule>,
    pub(super) function: Option<Function>,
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
    StripSetCookie,
    /// Uses the origin `api`.
    Origin,
    ErrorPage(&'static str),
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
}

/// Settings of `function.js`.
#[derive(Debug, Clone)]
pub(super) struct Function {
    pub(super) paths: Vec<&'static str>,
    /// It refuses clients without the token.
    pub(super) guards: bool,
    /// How it sets `x-user` from the session cookie, or removes it. `none`: it does neither.
    pub(super) style: &'static str,
    pub(super) key_url: &'static str,
}

impl Credential {
    /// The key of its rule.
    pub(super) fn key(self) -> &'static str {
        match self {
            Self::Password(_) => "passwords",
            Self::Signature(_) => "signed",
            Self::Network => "networks",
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
        }
    }
}

impl Action {
    fn to_toml(self) -> String {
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
            Self::StripSetCookie => "set_cookie = \"strip\"".to_owned(),
            Self::Origin => "origin = \"api\"".to_owned(),
            Self::ErrorPage(path) => format!("error_pages = {{ 4xx = {path:?}, 5xx = {path:?} }}"),
        }
    }
}

impl Site {
    /// Its first or its second host.
    pub(super) fn host(&self, www: bool) -> String {
        format!("{}s{}.test", if www { "www." } else { "" }, self.number)
    }

    /// The site as a part of an edge's file.
    pub(super) fn to_toml(&self) -> String {
        let Self { number, origin, shielded, disk, preserve_host, .. } = self;
        let hosts = [self.host(false), self.host(true)];
        let has_api = self.rules.iter().any(|rule| rule.action == Action::Origin);
        let is_listed = has_api && self.backup != Some("api");
        let origins = if is_listed { vec![*origin, "api"] } else { vec![*origin] };
        let mut lines = vec![format!(
            "[[site]]\nname = \"s{number}\"\nhosts = {hosts:?}\norigins = {origins:?}\n\
             shielded = {shielded}\ndisk = {disk}\npreserve_host = {preserve_host}"
        )];
        lines.extend(self.backup.map(|name| format!("backup_origins = [{name:?}]")));
        lines.extend(self.harmless_cookie.map(|name| format!("harmless_cookies = [{name:?}]")));
        lines.extend(self.settings.iter().map(|line| (*line).to_owned()));
        if let Some(Function { paths, guards, style, key_url }) = &self.function {
            lines.push(format!(
                "[site.function]\nfile = \"function.js\"\nwhen = {{ path = {paths:?} }}\n\
                 key_url = {key_url:?}\nenv = {{ GUARDS = \"{guards}\", STYLE = {style:?} }}"
            ));
        }
        for (index, Rule { feature, path, condition, action }) in self.rules.iter().enumerate() {
            let test = |name, value| format!("[{{ name = {name:?}, equals = {value:?} }}]");
            let condition = match condition {
                Condition::Always => String::new(),
                Condition::WwwHost => format!(", host = [{:?}]", self.host(true)),
                Condition::Method(method) => format!(", method = [{method:?}]"),
                Condition::Header(name, value) => format!(", header = {}", test(name, value)),
                Condition::Query(name, value) => format!(", query = {}", test(name, value)),
            };
            lines.push(format!(
                "[[site.rule]]\nname = \"{feature}-{index}\"\n\
                 when = {{ path = [{path:?}]{condition} }}\n{}",
                action.to_toml()
            ));
        }
        lines.join("\n") + "\n"
    }
}
