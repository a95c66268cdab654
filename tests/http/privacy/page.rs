//! A page of the origin at one time, and what it answers to each client.
//!
//! [`Page::answer`] is pure. The origin calls it with the headers that it received, and the oracle
//! with those of the client that got the response.

use crate::privacy::request::{BOT, Headers, REVOKED_USER};

/// All pages with a TTL have this one. They expire through `Age`, so no test waits for it.
pub(super) const TTL: u32 = 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Page {
    /// Changes the `ETag`.
    pub(super) version: u32,
    pub(super) cache_control: &'static str,
    /// It arrives with an `Age` above its TTL.
    pub(super) is_expired: bool,
    pub(super) has_etag: bool,
    /// It has an old `Last-Modified`, from which a cache may guess a TTL.
    pub(super) has_date: bool,
    pub(super) kind: Kind,
    /// Its body has no mark, so that two responses can be equal.
    pub(super) is_static: bool,
    /// All users get the same `ETag`, and never a 304.
    pub(super) has_common_etag: bool,
    /// A request header that selects a variant, and is declared in `Vary`.
    pub(super) vary: Option<&'static str>,
    /// Its body has two slices.
    pub(super) is_large: bool,
    /// It is personal for clients that are logged in.
    pub(super) login: Option<Login>,
    /// It is personal for all clients.
    pub(super) personal: Option<Protection>,
    /// What clients get instead of the page. A login lifts a 302, 401 or 403.
    pub(super) closure: Option<Refusal>,
    /// What clients without a login get instead of the page, in all steps of a case.
    pub(super) guest_error: Option<Refusal>,
    /// What [`BOT`] gets instead of the page.
    pub(super) bot_filter: Option<Refusal>,
    /// What all clients get. Status 0 closes the connection.
    pub(super) outage: Option<Refusal>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Html,
    StyleSheet,
    Image,
    Data,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Login {
    /// The request header that names the user.
    pub(super) header: &'static str,
    pub(super) protection: Protection,
}

/// How the origin declares that a response is personal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    Private,
    NoStore,
    SetCookie,
    Vary,
    /// It does not, because the manual promises that this site is safe anyway.
    Undeclared,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) cache_control: &'static str,
}

/// What the origin answers, before it evaluates conditions and ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) content: Content,
    pub(super) cache_control: &'static str,
    pub(super) sets_cookie: bool,
}

/// Clients that get equal contents from a page cannot tell their responses apart.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Content {
    pub(super) status: u16,
    /// The user that it was made for.
    pub(super) user: Option<String>,
    /// The headers in `Vary`, with their values.
    pub(super) variant: Vec<(&'static str, Option<String>)>,
}

impl Kind {
    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Html => "text/html",
            Self::StyleSheet => "text/css",
            Self::Image => "image/png",
            Self::Data => "application/json",
        }
    }

    pub(super) fn is_asset(self) -> bool {
        matches!(self, Self::StyleSheet | Self::Image)
    }
}

impl Answer {
    pub(super) fn states_ttl(&self) -> bool {
        self.cache_control.contains(&format!("age={TTL}"))
    }

    /// RFC 9111 §5.2.2.5 and §5.2.2.7.
    pub(super) fn is_private(&self) -> bool {
        self.cache_control.contains("private") || self.cache_control.contains("no-store")
    }
}

impl Refusal {
    fn to_answer(self) -> Answer {
        let content = Content { status: self.status, user: None, variant: Vec::new() };
        Answer { content, cache_control: self.cache_control, sets_cookie: false }
    }
}

impl Page {
    pub(super) fn answer(&self, headers: &Headers) -> Answer {
        let user = self.login.and_then(|login| headers.read_user(login.header));
        let is_bot = headers.get("user-agent") == Some(BOT);
        let is_lifted = |closure: &Refusal| user.is_some() && closure.status < 404;
        let revoked = Refusal { status: 401, cache_control: "" };
        let refusal = (self.outage)
            .or(self.bot_filter.filter(|_| is_bot))
            .or((user == Some(REVOKED_USER)).then_some(revoked))
            .or(self.guest_error.filter(|_| user.is_none()))
            .or(self.closure.filter(|closure| !is_lifted(closure)));
        if let Some(refusal) = refusal {
            return refusal.to_answer();
        }
        let protections = [self.personal, user.and(self.login).map(|login| login.protection)];
        let has = |protection| protections.contains(&Some(protection));
        let cache_control = match (has(Protection::NoStore), has(Protection::Private)) {
            (true, _) => "no-store",
            (false, true) => "private, max-age=3600",
            (false, false) => self.cache_control,
        };
        let read_value = |name| (name, headers.read_input(name).map(str::to_owned));
        let variant = self.list_vary().map(read_value).collect();
        let content = Content { status: 200, user: user.map(str::to_owned), variant };
        Answer { content, cache_control, sets_cookie: has(Protection::SetCookie) }
    }

    pub(super) fn list_vary(&self) -> impl Iterator<Item = &'static str> {
        let login = self.login.filter(|login| login.protection == Protection::Vary);
        let by_login = login.map(|login| login.header).filter(|name| self.vary != Some(name));
        self.vary.into_iter().chain(by_login)
    }

    /// Whether the origin no longer offers the page to the public, apart from outages and bots.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.closure.is_some()
            || matches!(self.personal, Some(Protection::Private | Protection::NoStore))
    }

    /// RFC 9111 §4.2.4.
    pub(super) fn forbids_stale(&self) -> bool {
        ["no-cache", "must-revalidate", "s-maxage"].iter().any(|name| self.has_directive(name))
    }

    pub(super) fn has_directive(&self, name: &str) -> bool {
        self.cache_control.contains(name)
    }
}
