//! `[[site.rule]]`: exceptions for some requests or responses of a site.
//!
//! All matching rules apply, in the order of the file. For single settings the last one wins; lists
//! (fields, parts of the key) are combined.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::control_loss::ControlLoss;
use crate::pattern::PathPattern;
use crate::query::Query;
use crate::site_rule::cors::Cors;
use crate::site_rule::limits::Limit;
use crate::site_rule::networks::Networks;
use crate::site_rule::passwords::Passwords;
use crate::site_rule::redirect::Redirect;
use crate::site_rule::security_fields::SecurityFields;
use crate::site_rule::signed::Signed;
use crate::site_secrets::SecretFields;
use crate::units::{Host, HumanDuration, NodeName, SiteName};

pub(crate) mod check;
pub mod condition;
pub mod cors;
pub mod error_pages;
pub mod limits;
pub mod networks;
pub mod passwords;
pub mod redirect;
pub(crate) mod rewrite;
pub mod security_fields;
pub mod signed;
pub mod template;

/// One rule of a site.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct SiteRule {
    /// Its name in `explain`, written like a site's name.
    pub name: SiteName,
    /// Conditions. Default: it always applies.
    #[serde(default)]
    pub when: When,
    /// Neither uses the store nor shares fetches; with conditions on the response, only prevents
    /// storing. `false` cancels an earlier rule.
    #[serde(default)]
    pub bypass: Option<bool>,
    /// Uses only this origin. Unless it is the site's first or one of `backup_origins`, it serves no other requests.
    #[serde(default)]
    pub origin: Option<NodeName>,
    /// Replaces the site's rules for the query string in the key.
    #[serde(default)]
    pub query: Option<Query>,
    /// Request fields whose values are part of the key.
    #[serde(default)]
    pub key_headers: Vec<String>,
    /// Cookies whose values are part of the key.
    #[serde(default)]
    pub key_cookies: Vec<String>,
    /// How long the edge reuses a response, counted from its arrival, whatever the origin says.
    #[serde(default)]
    pub edge_lifetime: Option<HumanDuration>,
    /// With `edge_lifetime`: also stores responses with `no-store`, `no-cache` or `private`.
    #[serde(default)]
    pub override_no_store: bool,
    /// How long clients reuse a response, counted from when they get it.
    #[serde(default)]
    pub browser_lifetime: Option<HumanDuration>,
    /// How long after its lifetime a response is served during a background fetch.
    #[serde(default)]
    pub stale_while_revalidate: Option<HumanDuration>,
    /// How long after its lifetime a response is served instead of an error.
    #[serde(default)]
    pub stale_if_error: Option<HumanDuration>,
    /// Replaces the site's `control_loss`.
    #[serde(default)]
    pub control_loss: Option<ControlLoss>,
    /// Replaces the site's `max_control_lag`.
    #[serde(default)]
    pub max_control_lag: Option<HumanDuration>,
    /// Whether responses may be written to the edge's disk. Default: the site's setting.
    #[serde(default)]
    pub disk: Option<bool>,
    /// How to handle responses with `Set-Cookie`.
    #[serde(default)]
    pub set_cookie: Option<SetCookie>,
    /// Request fields for the origin, `Name: value`, which replace the client's.
    #[serde(default)]
    pub request_set: SecretFields,
    /// Client fields that are not forwarded to the origin.
    #[serde(default)]
    pub request_remove: Vec<String>,
    /// Response fields for clients, `Name: value`, which replace the origin's.
    #[serde(default)]
    pub response_set: Vec<String>,
    /// Origin fields that are not forwarded to clients.
    #[serde(default)]
    pub response_remove: Vec<String>,
    /// Sends clients to another URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<Redirect>,
    /// The path by which the key and the origin know the request. Empty: cancels an earlier rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrite: Option<String>,
    /// Where clients may come from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks: Option<Networks>,
    /// Which web pages of other origins may read responses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors: Option<Cors>,
    /// Adds response fields that tell browsers to be careful.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_fields: Option<SecurityFields>,
    /// Pages of the site in place of errors, by status (`404`) or class of statuses (`5xx`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_pages: Option<BTreeMap<String, String>>,
    /// Basic authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords: Option<Passwords>,
    /// Signed URLs and cookies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<Signed>,
    /// How often clients may ask.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<Vec<Limit>>,
}

/// `[site.rule.when]`: all conditions must match; for a list, one of its entries.
#[derive(Debug, Clone, PartialEq, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct When {
    /// Patterns for the normalised path.
    pub path: Vec<PathPattern>,
    /// Hosts of the request.
    pub host: Vec<Host>,
    /// Methods.
    pub method: Vec<String>,
    /// Conditions on request fields; all must match.
    pub header: Vec<FieldTest>,
    /// Conditions on query parameters; all must match.
    pub query: Vec<FieldTest>,
    /// Statuses of the response: `404`, `5xx`.
    pub status: Vec<String>,
    /// Conditions on response fields; all must match.
    pub response_header: Vec<FieldTest>,
}

/// A condition on a field or parameter; with only a name, it must exist.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct FieldTest {
    /// Its name; field names are case-insensitive.
    pub name: String,
    /// `false`: it must not exist.
    #[serde(default)]
    pub present: Option<bool>,
    /// The complete value.
    #[serde(default)]
    pub equals: Option<String>,
    /// A pattern for the value; a `*` matches any run of characters.
    #[serde(default)]
    pub matches: Option<String>,
}

/// How to handle responses with `Set-Cookie`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SetCookie {
    /// Do not store them.
    Pass,
    /// Store them with the cookie: all clients get the same one.
    Store,
    /// Remove the field, and store them without it.
    Strip,
}

/// Splits `Name: value`.
pub fn field_line(line: &str) -> (&str, &str) {
    match line.split_once(':') {
        Some((name, value)) => (name, value.trim()),
        None => ("", ""),
    }
}

/// The statuses matched by `404` or `5xx`, both ends included.
pub fn status_range(text: &str) -> Option<(u16, u16)> {
    let range = match text.strip_suffix("xx") {
        Some(class) => class.parse().ok().and_then(|class: u16| {
            class.checked_mul(100).map(|first| (first, first.saturating_add(99)))
        }),
        None => text.parse().ok().map(|status| (status, status)),
    };
    // Only final responses are checked.
    range.filter(|(first, last)| *first >= 200 && *last <= 599)
}
