//! `when` and `unless` of a rule, and their checks.

use serde::{Deserialize, Serialize};

use crate::checks::is_token;
use crate::countries::country_location;
use crate::host_pattern::HostPattern;
use crate::network_set::NetworkSet;
use crate::pattern::{PathPattern, glob_match};
use crate::regex_pattern::RegexPattern;
use crate::site_rule::condition::{Condition, ResponseKind};
use crate::site_rule::foreign_syntax;
use crate::site_rule::value_matcher::FieldTest;
use crate::violation::{KeyPath, Violation};

/// Max entries of a list in a rule: a request may be compared with all of them.
pub(super) const MAX_ENTRIES: usize = 64;

/// The conditions of the rule. All must match, and by default there are none. Of a list, one
/// matching entry is enough, unless its description says otherwise. Each list except `network` may
/// have 64 entries.
#[derive(Debug, Clone, PartialEq, Default, Deserialize, Serialize)]
#[serde(from = "RawWhen", into = "RawWhen")]
pub struct When {
    /// Patterns for the path. `*` matches any characters, including `/`. The path is normalized as
    /// in the cache key, so `%41` is `A`.
    /// Example: `["/img/*", "*.png"]`
    pub path: Vec<PathPattern>,
    /// Regular expressions for the URL-encoded path, in place of `path`. They match anywhere in it
    /// unless they have `^` or `$`. Their groups are `$1` to `$9` in `redirect` and `rewrite`.
    /// Example: `["^/blog/([0-9]+)$"]`
    pub path_regex: Vec<RegexPattern>,
    /// Ignores letter case in `path`, `path_regex` and `cookie`.
    pub ignore_case: bool,
    /// Hosts of the request, without port. `*.shop.example` matches all names below that one.
    /// Example: `["shop.example"]`
    pub host: Vec<HostPattern>,
    /// Request methods.
    /// Example: `["GET"]`
    pub method: Vec<String>,
    /// Cookies of the request, as `name` or `name=value`. `*` matches any characters.
    /// Example: `["session*", "lang=de"]`
    pub cookie: Vec<String>,
    /// Networks or addresses of the client.
    /// Example: `["203.0.113.0/24"]`
    pub network: NetworkSet,
    /// Countries of the client, as two-letter codes. They need `[geoip]`.
    /// Example: `["DE"]`
    pub country: Vec<String>,
    /// A condition on a request header. All must match.
    pub header: Vec<FieldTest>,
    /// A condition on a query parameter. All must match. Names and values are compared after
    /// percent-decoding. The name `*` matches any parameter, so with `present = false` it selects
    /// URLs without a query.
    pub query: Vec<FieldTest>,
    /// Response statuses, or classes of them.
    /// Example: `["404", "5xx"]`
    pub status: Vec<String>,
    /// Kinds of response, by their `Content-Type`.
    /// Example: `["page", "asset"]`
    pub kind: Vec<ResponseKind>,
    /// A condition on a response header. All must match.
    pub response_header: Vec<FieldTest>,
    /// How it was written.
    pub form: Form,
}

/// Metadata about the conditions, for the checks and the serializer. It does not affect matching,
/// so all values compare equal.
#[derive(Debug, Clone, Default)]
pub struct Form {
    /// The conditions exempt requests from an access rule.
    pub(crate) is_exception: bool,
    /// The keys that were written without entries.
    empty_lists: Vec<&'static str>,
}

impl PartialEq for Form {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

/// The keys as they are written.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct RawWhen {
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<Vec<PathPattern>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    path_regex: Option<Vec<RegexPattern>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ignore_case: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<Vec<HostPattern>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cookie: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    network: Option<NetworkSet>,
    #[serde(skip_serializing_if = "Option::is_none")]
    country: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Vec<FieldTest>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    query: Option<Vec<FieldTest>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<Vec<ResponseKind>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_header: Option<Vec<FieldTest>>,
}

impl From<RawWhen> for When {
    fn from(raw: RawWhen) -> Self {
        let mut empty_lists = Vec::new();
        macro_rules! read {
            ($key:ident) => {{
                if raw.$key.as_ref().is_some_and(|list| list.is_empty()) {
                    empty_lists.push(stringify!($key));
                }
                raw.$key.unwrap_or_default()
            }};
        }
        Self {
            path: read!(path),
            path_regex: read!(path_regex),
            ignore_case: raw.ignore_case,
            host: read!(host),
            method: read!(method),
            cookie: read!(cookie),
            network: read!(network),
            country: read!(country),
            header: read!(header),
            query: read!(query),
            status: read!(status),
            kind: read!(kind),
            response_header: read!(response_header),
            form: Form { is_exception: false, empty_lists },
        }
    }
}

impl From<When> for RawWhen {
    fn from(when: When) -> Self {
        // The oldest keys are written even if empty, because edges keep a hash of this text.
        let keep_empty = !when.form.is_exception;
        macro_rules! write_list {
            ($key:ident, $is_kept:expr) => {
                ($is_kept || !when.$key.is_empty()).then_some(when.$key)
            };
        }
        Self {
            path: write_list!(path, keep_empty),
            path_regex: write_list!(path_regex, false),
            ignore_case: when.ignore_case,
            host: write_list!(host, keep_empty),
            method: write_list!(method, keep_empty),
            cookie: write_list!(cookie, false),
            network: write_list!(network, false),
            country: write_list!(country, false),
            header: write_list!(header, keep_empty),
            query: write_list!(query, keep_empty),
            status: write_list!(status, keep_empty),
            kind: write_list!(kind, false),
            response_header: write_list!(response_header, keep_empty),
        }
    }
}

impl When {
    /// The conditions that are set.
    pub fn conditions(&self) -> impl Iterator<Item = Condition<'_>> {
        let Self {
            path,
            path_regex,
            ignore_case: _,
            host,
            method,
            cookie,
            network,
            country,
            header,
            query,
            status,
            kind,
            response_header,
            form: _,
        } = self;
        let all = [
            Condition::Path(path),
            Condition::PathRegex(path_regex),
            Condition::Host(host),
            Condition::Method(method),
            Condition::Cookie(cookie),
            Condition::Network(network),
            Condition::Country(country),
            Condition::Header(header),
            Condition::Query(query),
            Condition::Status(status),
            Condition::Kind(kind),
            Condition::ResponseHeader(response_header),
        ];
        all.into_iter().filter(|condition| condition.entry_count() > 0)
    }

    /// The keys that were written without entries, and so are no condition. Returns none for the
    /// serialized form, which has all of the oldest keys.
    fn list_empty_keys(&self) -> &[&'static str] {
        let empty = &self.form.empty_lists;
        let is_written = |key: &&str| {
            empty.contains(key) || self.conditions().any(|condition| condition.name() == *key)
        };
        if OLDEST_KEYS.iter().all(is_written) { &[] } else { empty }
    }

    /// Whether there is a condition on the path.
    pub fn has_path(&self) -> bool {
        !self.path.is_empty() || !self.path_regex.is_empty()
    }

    /// Whether its conditions on the path, if any, match `path`. Too slow for requests.
    pub(crate) fn matches_path(&self, path: &str) -> bool {
        let matches = |pattern: &PathPattern| {
            pattern.matches(path)
                || self.ignore_case
                    && glob_match(&pattern.as_str().to_lowercase(), &path.to_lowercase())
        };
        let mut regexes = self.path_regex.iter().map(|regex| regex.compile(self.ignore_case));
        !self.has_path()
            || self.path.iter().any(matches)
            || regexes.any(|regex| regex.is_match(path.as_ref()))
    }
}

/// The keys that the serialized form has even if they are empty.
const OLDEST_KEYS: [&str; 7] =
    ["path", "host", "method", "header", "query", "status", "response_header"];

/// The statuses matched by `404` or `5xx`, both ends included.
pub fn status_range(text: &str) -> Option<(u16, u16)> {
    let range = match text.strip_suffix("xx") {
        Some(class) => class.parse().ok().and_then(|class: u16| {
            class.checked_mul(100).map(|first| (first, first.saturating_add(99)))
        }),
        None => text.parse().ok().map(|status| (status, status)),
    };
    // Rules see only final responses, not 1xx.
    range.filter(|(first, last)| *first >= 200 && *last <= 599)
}

/// Checks conditions, of a rule or of a function.
pub(crate) fn check_when(when: &When, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    for condition in when.conditions() {
        let here = at.key(condition.name());
        let count = condition.entry_count();
        if count > MAX_ENTRIES && !matches!(condition, Condition::Network(_)) {
            errors.push(here.invalid(&count, format!("must have at most {MAX_ENTRIES} entries")));
        }
        check_condition(condition, &here, errors);
    }
    if when.form.is_exception {
        let rule = "is empty, which would exempt more requests from an access rule: add an entry, or remove the key";
        errors.extend(when.form.empty_lists.iter().map(|key| at.key(key).error(rule)));
    } else {
        let rule = "is empty, so it matches every request: add an entry, or remove the key";
        errors.extend(when.list_empty_keys().iter().map(|key| at.key(key).misread(rule)));
    }
    if !when.path.is_empty() && !when.path_regex.is_empty() {
        let rule = "cannot be combined with path: use one of them, or two rules";
        errors.push(at.key("path_regex").error(rule).with(&at.key("path")));
    }
    if when.ignore_case && !when.has_path() && when.cookie.is_empty() {
        let rule = "applies only to path, path_regex and cookie: a header or parameter has its own";
        errors.push(at.key("ignore_case").invalid(&true, rule).with(at));
    }
}

fn check_condition(condition: Condition<'_>, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let mut check_each = |entries: &[String], is_valid: fn(&str) -> bool, rule: &str| {
        let invalid = entries.iter().enumerate().filter(|(_, entry)| !is_valid(entry));
        errors.extend(invalid.map(|(index, entry)| at.index(index).invalid(entry, rule)));
    };
    match condition {
        Condition::Network(_) | Condition::Kind(_) => {} // these are validated when they are parsed
        Condition::Path(patterns) => foreign_syntax::check_paths(patterns, at, errors),
        Condition::Host(hosts) => foreign_syntax::check_hosts(hosts, at, errors),
        Condition::PathRegex(regexes) => {
            let texts: Vec<String> = regexes.iter().map(ToString::to_string).collect();
            let is_valid =
                |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
            check_each(&texts, is_valid, "must match a URL-encoded path: write é as %C3%A9");
        }
        Condition::Method(methods) => {
            let is_valid = |name: &str| is_token(name) && !name.contains(char::is_lowercase);
            check_each(methods, is_valid, "must be a method, such as \"GET\"");
        }
        Condition::Status(statuses) => {
            let rule = "must be a status or a class of them, such as \"404\" or \"5xx\"";
            check_each(statuses, |status| status_range(status).is_some(), rule);
        }
        Condition::Country(codes) => {
            let rule = "must be a two-letter country code, such as \"DE\"";
            check_each(codes, |code| country_location(code).is_some(), rule);
        }
        Condition::Cookie(cookies) => {
            let is_valid = |cookie: &str| {
                !cookie.starts_with('=') && !cookie.is_empty() && !cookie.contains([';', ' '])
            };
            check_each(
                cookies,
                is_valid,
                "must be one cookie, such as \"session*\" or \"lang=de\"",
            );
            foreign_syntax::check_names(cookies, at, errors);
        }
        Condition::Header(matchers) | Condition::ResponseHeader(matchers) => {
            check_matchers(matchers, is_token, "must be a header name", at, errors);
        }
        Condition::Query(matchers) => {
            check_matchers(
                matchers,
                |name| !name.is_empty(),
                "must be a parameter name",
                at,
                errors,
            );
        }
    }
}

fn check_matchers(
    matchers: &[FieldTest],
    is_name: fn(&str) -> bool,
    rule: &str,
    at: &KeyPath<'_>,
    errors: &mut Vec<Violation>,
) {
    for (index, matcher) in matchers.iter().enumerate() {
        let here = at.index(index);
        if !is_name(&matcher.name) {
            errors.push(here.key("name").invalid(&matcher.name, rule));
        }
        check_matcher(matcher, &here, errors);
    }
}

fn check_matcher(matcher: &FieldTest, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let given = [
        ("present", matcher.present.is_some()),
        ("equals", matcher.equals.is_some()),
        ("one_of", matcher.one_of.is_some()),
        ("matches", matcher.matches.is_some()),
        ("regex", matcher.regex.is_some()),
    ];
    let mut given = given.into_iter().filter_map(|(key, is_set)| is_set.then_some(key));
    match (given.next(), given.next()) {
        (Some(first), Some(second)) => {
            let rule = format!("sets both {first} and {second} for {}: use only one", matcher.name);
            errors.push(at.error(rule).with(&at.key(first)).with(&at.key(second)));
        }
        (None | Some("present"), _) if matcher.ignore_case => {
            let rule = "needs a value to compare: equals, one_of, matches or regex";
            errors.push(at.key("ignore_case").invalid(&true, rule).with(at));
        }
        _ => {}
    }
    if matcher.one_of.as_ref().is_some_and(|values| !(1..=MAX_ENTRIES).contains(&values.len())) {
        errors.push(at.key("one_of").error(format!("must have 1 to {MAX_ENTRIES} entries")));
    }
    if let Some(pattern) = &matcher.matches {
        foreign_syntax::check_value_pattern(pattern, &at.key("matches"), errors);
    }
}

/// Checks the `unless` table at `at`.
pub(super) fn check_unless(unless: &When, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    check_when(unless, at, errors);
    let on_response = unless.conditions().filter(|condition| condition.needs_response()).count();
    let all = unless.conditions().count();
    if all == 0 {
        errors.push(at.error("has no condition, so the rule would never apply"));
    } else if on_response != 0 && on_response != all {
        errors.push(at.error("cannot combine conditions on the request and on the response"));
    }
}
