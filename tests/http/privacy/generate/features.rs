//! The kinds of rules that generated sites have.

use crate::privacy::site::{Action, Condition, Credential};

/// A kind of rule: its name, the share of sites that have it, and what it may look like.
pub(crate) struct Feature {
    pub(crate) name: &'static str,
    pub(super) share: f64,
    pub(super) paths: &'static [&'static str],
    pub(super) conditions: &'static [Condition],
    pub(super) actions: &'static [Action],
}

pub(super) const AREAS: &[&str] = &["/staff/*", "/members/*", "/app/*"];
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
    Condition::Cookie("session", "anna-secret"),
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

const LOGINS: &[Action] = &[
    Action::Require(Credential::Login { copies_user: true }),
    Action::Require(Credential::Login { copies_user: false }),
    Action::Require(Credential::Login { copies_user: false }),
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

/// Rules for a whole site. Sites with few rules have them as often as the others.
pub(crate) const SITE_RULES: &[Feature] = &[
    feature("last-resort", 0.55, &["/*"], ALWAYS, &[Action::LastResort]),
    feature("site-login", 0.18, &["/*"], ALWAYS, LOGINS),
    feature("key-session", 0.12, &["/*"], ALWAYS, &[Action::KeyCookie("session")]),
];

pub(crate) const RULES: &[Feature] = {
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
        feature("login", 0.35, PROTECTED, BY_URL_OR_METHOD, LOGINS),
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
                Open(Login { copies_user: true }),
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
            &[
                RemoveHeader("cookie"),
                RemoveHeader("cook*"),
                RemoveHeader("x-user"),
                RemoveHeader("authorization"),
            ],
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
        feature("strip-cookie", 0.15, AREAS_OR_ALL, ANY, &[SetCookie("strip")]),
        feature(
            "cookieless",
            0.4,
            &["/*"],
            &[Condition::NoCookie],
            &[Ttl { override_no_store: false }, SetCookie("strip")],
        ),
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
