//! The conditions of a rule, compiled once: matching a request neither parses patterns nor
//! allocates.

use std::borrow::Cow;

use http::header::{CONTENT_TYPE, HeaderName};
use http::{HeaderMap, Method, StatusCode};
use meridian_config::host_pattern::HostPattern;
use meridian_config::network_set::NetworkSet;
use meridian_config::pattern::PathPattern;
use meridian_config::regex_pattern::RegexPattern;
use meridian_config::site_rule::condition::Condition;
use meridian_config::site_rule::value_matcher::ANY_PARAMETER;
use meridian_config::site_rule::{FieldTest, ResponseKind, When as WhenConfig, status_range};
use meridian_edge_access::aliases;
use meridian_edge_access::countries::Country;
use meridian_edge_access::interpretations::Interpretations;
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_base::message::unkeyed_input::OverriddenParts;
use meridian_edge_semantics::content_kind::ContentKind;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use regex::bytes::Regex;

use crate::rules::cookie_patterns::CookiePatterns;
use crate::rules::glob::Glob;
use crate::rules::index::Anchor;
use crate::visitor::Visitor;

/// Bytes that a regular expression has to match in percent-encoded form, besides non-ASCII ones.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ');

/// The parts of a request that conditions use.
#[derive(Debug, Clone, Copy)]
pub struct RuleInput<'a> {
    pub method: &'a Method,
    /// The host without its port.
    pub host: Option<&'a str>,
    /// The path, normalized as in the cache key.
    pub path: &'a str,
    pub(crate) query: Option<&'a str>,
    pub headers: &'a HeaderMap,
    pub visitor: &'a Visitor,
}

/// The conditions of one rule. All must hold; for a list, one entry is enough.
#[derive(Debug, Clone, Default)]
pub struct When {
    /// Separate from the other conditions, because access rules match it against several
    /// interpretations of the path.
    path: Option<PathMatcher>,
    request: Vec<RequestMatcher>,
    response: Vec<ResponseMatcher>,
}

/// A path condition: either glob patterns or regular expressions.
#[derive(Debug, Clone, Default)]
struct PathMatcher {
    /// For the path as in the cache key.
    literal: Box<[Glob]>,
    /// For the origins' interpretations of the path ([`Interpretations`]).
    decoded: Box<[Glob]>,
    /// See [`aliases::short_forms`].
    short_forms: Box<[Glob]>,
    /// See [`aliases::directory`].
    directories: Box<[Glob]>,
    regexes: Box<[PathRegex]>,
}

#[derive(Debug, Clone)]
struct PathRegex {
    literal: Regex,
    /// Case-insensitive, for matching `Interpretations`, which are in lower case.
    any_case: Regex,
    prefix: Box<[u8]>,
}

#[derive(Debug, Clone)]
enum RequestMatcher {
    Host(Box<[HostPattern]>),
    Cookie(CookiePatterns),
    Network(NetworkSet),
    Country(Box<[Country]>),
    Method(Box<[Method]>),
    Header(Box<[(HeaderName, ValueTest)]>),
    Query(Box<[(Box<str>, ValueTest)]>),
}

#[derive(Debug, Clone)]
enum ResponseMatcher {
    Status(Box<[(u16, u16)]>),
    Kind(Box<[ResponseKind]>),
    Header(Box<[(HeaderName, ValueTest)]>),
}

impl When {
    /// `normalize` normalizes text as in cache keys. `check` has already validated the conditions.
    pub fn new(config: &WhenConfig, normalize: impl Fn(&str) -> String) -> Self {
        let headers = |tests: &[FieldTest]| {
            let compile = |test: &FieldTest| {
                let name = HeaderName::from_bytes(test.name.as_bytes()).ok()?;
                Some((name, ValueTest::new(test)))
            };
            tests.iter().filter_map(compile).collect()
        };
        let mut when = Self::default();
        let ignore_case = config.ignore_case;
        for condition in config.conditions() {
            match condition {
                Condition::Path(patterns) => {
                    when.path = Some(PathMatcher::new(patterns, ignore_case, &normalize))
                }
                Condition::PathRegex(regexes) => {
                    when.path = Some(PathMatcher::from_regexes(regexes, ignore_case))
                }
                Condition::Host(hosts) => when.request.push(RequestMatcher::Host(hosts.into())),
                Condition::Cookie(cookies) => {
                    let patterns = CookiePatterns::new(cookies, ignore_case);
                    when.request.push(RequestMatcher::Cookie(patterns));
                }
                Condition::Network(networks) => {
                    when.request.push(RequestMatcher::Network(networks.clone()))
                }
                Condition::Country(codes) => {
                    let countries = codes.iter().filter_map(|code| Country::from_code(code));
                    when.request.push(RequestMatcher::Country(countries.collect()));
                }
                Condition::Method(names) => {
                    let methods = names.iter().filter_map(|name| name.parse().ok());
                    when.request.push(RequestMatcher::Method(methods.collect()));
                }
                Condition::Header(tests) => {
                    when.request.push(RequestMatcher::Header(headers(tests)))
                }
                Condition::Query(tests) => {
                    let tests =
                        tests.iter().map(|test| (Box::from(&*test.name), ValueTest::new(test)));
                    when.request.push(RequestMatcher::Query(tests.collect()));
                }
                Condition::Status(statuses) => {
                    let ranges = statuses.iter().filter_map(|status| status_range(status));
                    when.response.push(ResponseMatcher::Status(ranges.collect()));
                }
                Condition::Kind(kinds) => when.response.push(ResponseMatcher::Kind(kinds.into())),
                Condition::ResponseHeader(tests) => {
                    when.response.push(ResponseMatcher::Header(headers(tests)));
                }
            }
        }
        when
    }

    pub(crate) fn names_status(&self) -> bool {
        self.response.iter().any(|matcher| matches!(matcher, ResponseMatcher::Status(_)))
    }

    pub(super) fn names_kind(&self) -> bool {
        self.response.iter().any(|matcher| matches!(matcher, ResponseMatcher::Kind(_)))
    }

    pub(crate) fn needs_response(&self) -> bool {
        !self.response.is_empty()
    }

    pub fn matches_path(&self, path: &str) -> bool {
        self.path.as_ref().is_none_or(|matcher| matcher.matches_literal(path.as_bytes()))
    }

    /// Whether the literal request matches.
    pub(crate) fn matches_request(&self, input: &RuleInput<'_>) -> bool {
        self.matches_path(input.path) && self.request.iter().all(|matcher| matcher.matches(input))
    }

    /// Whether an origin may treat the request as matching, ignoring its path. Override headers may
    /// replace method and host, and a HEAD reveals the response to a GET.
    pub(crate) fn may_match_apart_from_path(
        &self,
        input: &RuleInput<'_>,
        overridden: OverriddenParts,
    ) -> bool {
        self.request.iter().all(|matcher| matcher.may_match(input, overridden))
    }

    /// Whether an origin may treat the request as matching.
    pub fn may_match(&self, input: &RuleInput<'_>, overridden: OverriddenParts) -> bool {
        self.may_match_apart_from_path(input, overridden) && self.may_match_path(input, overridden)
    }

    fn may_match_path(&self, input: &RuleInput<'_>, overridden: OverriddenParts) -> bool {
        if self.path.is_none() || overridden.path {
            return true;
        }
        let interpretations = Interpretations::new(input.path);
        interpretations.is_too_long()
            || interpretations
                .iter()
                .any(|path| self.matches_decoded(path) || self.matches_alias(path))
    }

    /// Whether it can match only some of the clients that request one URL.
    pub(super) fn depends_on_client(&self) -> bool {
        self.request.iter().any(RequestMatcher::depends_on_client)
    }

    pub(super) fn depends_on_address(&self) -> bool {
        self.request
            .iter()
            .any(|one| matches!(one, RequestMatcher::Network(_) | RequestMatcher::Country(_)))
    }

    /// Like [`Self::matches_request`], for any client.
    pub(super) fn matches_url(&self, input: &RuleInput<'_>) -> bool {
        self.matches_path(input.path)
            && self.request.iter().all(|one| one.depends_on_client() || one.matches(input))
    }

    /// Like [`Self::may_match`], for any client.
    pub(super) fn may_match_url(&self, input: &RuleInput<'_>, overridden: OverriddenParts) -> bool {
        self.request.iter().all(|one| one.depends_on_client() || one.may_match(input, overridden))
            && (self.matches_path(input.path) || self.may_match_path(input, overridden))
    }

    /// Whether the request matches for every origin that interprets its path as `decoded_path`.
    /// `None`: the origin may read it as any path.
    pub(super) fn must_match(
        &self,
        input: &RuleInput<'_>,
        overridden: OverriddenParts,
        decoded_path: Option<&[u8]>,
    ) -> bool {
        let is_certain = |matcher: &RequestMatcher| match matcher {
            RequestMatcher::Host(_) => !overridden.host,
            RequestMatcher::Method(methods) => {
                !overridden.method
                    && (*input.method != Method::HEAD || methods.contains(&Method::GET))
            }
            RequestMatcher::Network(_) | RequestMatcher::Country(_) => {
                !input.visitor.is_behind_balancer
            }
            RequestMatcher::Header(_) | RequestMatcher::Query(_) | RequestMatcher::Cookie(_) => {
                true
            }
        };
        // `/a.php/b.css` runs the script `/a.php`, so that path must match too.
        let is_path = |path| {
            self.matches_decoded(path)
                && aliases::find_script(path).is_none_or(|script| self.matches_decoded(script))
        };
        self.matches_request(input)
            && self.request.iter().all(is_certain)
            && (self.path.is_none() || decoded_path.is_some_and(is_path))
    }

    /// The anchors for the index of literal requests.
    pub(super) fn list_anchors(&self) -> Vec<Anchor<'_>> {
        let path_anchors = self.path.as_ref().map(|path| path.list_anchors(path.literal.iter()));
        let host_anchors = self.request.iter().find_map(|matcher| {
            let RequestMatcher::Host(hosts) = matcher else { return None };
            let names = hosts.iter().map(|host| host.as_str().trim_start_matches('*'));
            Some(names.map(|name| Anchor::HostEnd(name.as_bytes())).collect())
        });
        path_anchors.filter(|anchors| !anchors.is_empty()).or(host_anchors).unwrap_or_default()
    }

    /// The literal path prefixes and suffixes that index this rule for decoded paths and their
    /// aliases. The host is not a key, because a header may override it.
    pub(super) fn list_decoded_anchors(&self) -> Vec<Anchor<'_>> {
        let Some(path) = &self.path else { return Vec::new() };
        path.list_anchors(path.decoded.iter().chain(&path.short_forms).chain(&path.directories))
    }

    /// Whether one of the [`Interpretations`] of a path matches.
    pub fn matches_decoded(&self, decoded_path: &[u8]) -> bool {
        self.path.as_ref().is_none_or(|path| {
            any_matches(&path.decoded, decoded_path) || path.matches_regex(decoded_path)
        })
    }

    /// Whether frameworks route this interpretation to the handler of a matching path: see
    /// [`aliases`].
    pub(crate) fn matches_alias(&self, decoded_path: &[u8]) -> bool {
        let Some(matcher @ PathMatcher { decoded, short_forms, directories, .. }) = &self.path
        else {
            return false;
        };
        let is_handler = |path: &[u8]| {
            let has_regex = !matcher.regexes.is_empty();
            any_matches(decoded, path)
                || any_matches(short_forms, path)
                || has_regex
                    && (matcher.matches_regex(path)
                        || aliases::is_short_form(path, |long| matcher.matches_regex(long)))
        };
        aliases::list_roots(decoded_path).any(|root| {
            aliases::handler_paths(&root).any(is_handler)
                || any_matches(directories, aliases::trim_end(&root))
        })
    }

    /// Whether there is no path condition, or a pattern without `*` matches `path`.
    pub(crate) fn is_exact_for(&self, path: &str) -> bool {
        let is_exact = |glob: &Glob| !glob.has_star() && glob.matches(path.as_bytes());
        self.path.as_ref().is_none_or(|matcher| matcher.literal.iter().any(is_exact))
    }

    pub(crate) fn matches_response(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        self.response.iter().all(|matcher| match matcher {
            ResponseMatcher::Status(ranges) => {
                ranges.iter().any(|(first, last)| (*first..=*last).contains(&status.as_u16()))
            }
            ResponseMatcher::Kind(kinds) => {
                find_kind(status, headers).is_some_and(|kind| kinds.contains(&kind))
            }
            ResponseMatcher::Header(tests) => all_pass(tests, headers),
        })
    }
}

/// `None`: the response only refers to a body that the edge does not have. A 304 or 206 for a cached
/// response is merged into that before rules see it.
pub(super) fn find_kind(status: StatusCode, headers: &HeaderMap) -> Option<ResponseKind> {
    let hides_type = || {
        headers.get(CONTENT_TYPE).is_none_or(|value| value.as_bytes().starts_with(b"multipart/"))
    };
    if status == StatusCode::NOT_MODIFIED || status == StatusCode::PARTIAL_CONTENT && hides_type() {
        return None;
    }
    let kind = ContentKind::from_headers(headers);
    if kind.is_static_asset() {
        return Some(ResponseKind::Asset);
    }
    Some(if kind == ContentKind::Page { ResponseKind::Page } else { ResponseKind::Data })
}

impl PathMatcher {
    fn new(
        patterns: &[PathPattern],
        ignore_case: bool,
        normalize: impl Fn(&str) -> String,
    ) -> Self {
        let lower: Vec<String> =
            patterns.iter().map(|path| path.as_str().to_ascii_lowercase()).collect();
        let lower = || lower.iter().map(String::as_str);
        Self {
            literal: patterns
                .iter()
                .map(|path| Glob::new(&normalize(path.as_str()), ignore_case))
                .collect(),
            decoded: lower().map(Glob::decoded).collect(),
            short_forms: lower().flat_map(aliases::short_forms).map(Glob::decoded).collect(),
            directories: lower().filter_map(aliases::directory).map(Glob::decoded).collect(),
            regexes: Box::default(),
        }
    }

    fn from_regexes(regexes: &[RegexPattern], ignore_case: bool) -> Self {
        let compile = |regex: &RegexPattern| PathRegex {
            literal: regex.compile(ignore_case),
            any_case: regex.compile(true),
            prefix: aliases::shorten_prefix(regex.literal_prefix()).as_bytes().into(),
        };
        Self { regexes: regexes.iter().map(compile).collect(), ..Self::default() }
    }

    fn matches_literal(&self, path: &[u8]) -> bool {
        any_matches(&self.literal, path)
            || self.regexes.iter().any(|regex| regex.literal.is_match(path))
    }

    fn matches_regex(&self, decoded_path: &[u8]) -> bool {
        self.regexes.iter().any(|regex| {
            let escaped = Cow::from(percent_encode(decoded_path, ESCAPED));
            regex.any_case.is_match(decoded_path)
                || escaped.len() > decoded_path.len() && regex.any_case.is_match(escaped.as_bytes())
        })
    }

    /// One anchor for each of `globs` and each regular expression; empty if any of them has no
    /// anchor.
    fn list_anchors<'s>(&'s self, globs: impl Iterator<Item = &'s Glob>) -> Vec<Anchor<'s>> {
        let regex_anchors = self
            .regexes
            .iter()
            .map(|regex| (regex.prefix.len() > 1).then_some(Anchor::PathStart(&regex.prefix)));
        globs.map(Glob::find_anchor).chain(regex_anchors).collect::<Option<_>>().unwrap_or_default()
    }
}

impl RequestMatcher {
    const fn depends_on_client(&self) -> bool {
        match self {
            Self::Host(_) | Self::Method(_) | Self::Query(_) => false,
            Self::Header(_) | Self::Cookie(_) | Self::Network(_) | Self::Country(_) => true,
        }
    }

    fn may_match(&self, input: &RuleInput<'_>, overridden: OverriddenParts) -> bool {
        let is_possible = match self {
            Self::Host(_) => overridden.host,
            Self::Method(methods) => {
                overridden.method || *input.method == Method::HEAD && methods.contains(&Method::GET)
            }
            Self::Header(_)
            | Self::Query(_)
            | Self::Cookie(_)
            | Self::Network(_)
            | Self::Country(_) => false,
        };
        is_possible || self.matches(input)
    }

    fn matches(&self, input: &RuleInput<'_>) -> bool {
        match self {
            Self::Host(hosts) => {
                let host = input.host.unwrap_or_default().trim_end_matches('.');
                hosts.iter().any(|pattern| pattern.matches(host))
            }
            Self::Cookie(patterns) => {
                list_cookies(input.headers).any(|cookie| patterns.matches(&cookie))
            }
            Self::Network(networks) => {
                input.visitor.address.is_some_and(|actual| networks.contains(actual))
            }
            Self::Country(countries) => {
                input.visitor.country.is_some_and(|actual| countries.contains(&actual))
            }
            Self::Method(methods) => methods.contains(input.method),
            Self::Header(tests) => all_pass(tests, input.headers),
            Self::Query(tests) => {
                tests.iter().all(|(name, test)| test.matches_parameter(name, input.query))
            }
        }
    }
}

fn any_matches(globs: &[Glob], path: &[u8]) -> bool {
    globs.iter().any(|glob| glob.matches(path))
}

fn all_pass(tests: &[(HeaderName, ValueTest)], headers: &HeaderMap) -> bool {
    tests.iter().all(|(name, test)| test.matches_header(name, headers))
}

/// The condition for one header or parameter.
#[derive(Debug, Clone)]
enum ValueTest {
    Present,
    Absent,
    OneOf(Box<[Glob]>),
    Regex(Regex),
}

impl ValueTest {
    fn new(config: &FieldTest) -> Self {
        let FieldTest { name: _, present, equals, one_of, matches, regex, ignore_case } = config;
        let exact = equals
            .iter()
            .chain(one_of.iter().flatten())
            .map(|text| Glob::exact(text, *ignore_case));
        let globs: Box<[Glob]> =
            exact.chain(matches.iter().map(|pattern| Glob::new(pattern, *ignore_case))).collect();
        match regex {
            Some(regex) => Self::Regex(regex.compile(*ignore_case)),
            None if !globs.is_empty() => Self::OneOf(globs),
            None if *present == Some(false) => Self::Absent,
            None => Self::Present,
        }
    }

    fn passes(&self, mut values: impl Iterator<Item = impl AsRef<[u8]>>) -> bool {
        match self {
            Self::Present => values.next().is_some(),
            Self::Absent => values.next().is_none(),
            Self::OneOf(globs) => values.any(|value| any_matches(globs, value.as_ref())),
            Self::Regex(regex) => values.any(|value| regex.is_match(value.as_ref())),
        }
    }

    fn matches_header(&self, name: &HeaderName, headers: &HeaderMap) -> bool {
        self.passes(headers.get_all(name).iter())
    }

    /// Names and values are compared percent-decoded, as the origin reads them.
    fn matches_parameter(&self, name: &str, query: Option<&str>) -> bool {
        let Some(query) = query else { return matches!(self, Self::Absent) };
        self.passes(query.split('&').filter_map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            // A value without percent-encoding is borrowed.
            (name == ANY_PARAMETER || percent_decode(key.as_bytes()).eq(name.bytes()))
                .then(|| Cow::from(percent_decode(value.as_bytes())))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn when(text: &str) -> When {
        When::new(&toml::from_str(text).unwrap(), str::to_owned)
    }

    fn takes(text: &str, target: &str, fields: &[(&'static str, &str)]) -> bool {
        let mut headers = HeaderMap::new();
        for (name, value) in fields {
            headers.append(*name, value.parse().unwrap());
        }
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        let host = Some("Shop.example.");
        let seen = RuleInput {
            method: &Method::GET,
            host,
            path,
            query,
            headers: &headers,
            visitor: &Visitor::UNKNOWN,
        };
        when(text).matches_request(&seen)
    }

    #[test]
    fn requires_all_conditions_but_one_of_a_list() {
        let rows: [(&str, &str, bool); 14] = [
            ("", "/", true),
            ("path = ['/a*', '*.css']", "/x.css", true),
            ("path = ['/a*', '*.css']", "/b", false),
            ("path = ['/a*']\nmethod = ['POST']", "/a", false),
            ("path = ['/a*']\nmethod = ['POST', 'GET']", "/a", true),
            ("host = ['other.example', 'shop.example']", "/", true),
            ("host = ['other.example']", "/", false),
            ("query = [{ name = 'a' }]", "/?b=1&a", true),
            ("query = [{ name = 'a' }]", "/?b=a", false),
            ("query = [{ name = 'a', present = false }]", "/?b=1", true),
            ("query = [{ name = 'a b', equals = '1 2' }]", "/?a%20b=1%202", true),
            ("query = [{ name = 'a', equals = '1' }]", "/?a=2&a=1", true),
            ("query = [{ name = 'a', matches = '1*3' }]", "/?a=1%323", true),
            ("query = [{ name = 'a' }, { name = 'b' }]", "/?a", false),
        ];
        for (text, target, want) in rows {
            assert_eq!(takes(text, target, &[]), want, "{text} on {target}");
        }
    }

    #[test]
    fn what_guards_takes_each_reading_of_a_path() {
        let when = when("path = ['/staff/*']\nmethod = ['GET']");
        type Row = (&'static str, &'static str, &'static [(&'static str, &'static str)], [bool; 2]);
        let rows: [Row; 9] = [
            ("GET", "/staff/a", &[], [true, true]),
            ("GET", "//staff/a", &[], [false, true]),
            ("GET", "/STAFF/a", &[], [false, true]),
            ("GET", "/staff%2Fa", &[], [false, true]),
            ("GET", "/open/..;/staff/a", &[], [false, true]),
            ("HEAD", "/staff/a", &[], [false, true]),
            ("GET", "/open", &[("x-original-url", "/staff/a")], [false, true]),
            ("POST", "/staff/a", &[], [false, false]),
            ("GET", "/open/staff/a", &[], [false, false]),
        ];
        for (method, path, fields, want) in rows {
            let fields = fields
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
            let headers: HeaderMap = fields.collect();
            let method = method.parse().unwrap();
            let seen = RuleInput {
                method: &method,
                host: None,
                path,
                query: None,
                headers: &headers,
                visitor: &Visitor::UNKNOWN,
            };
            let taken = when.may_match(&seen, OverriddenParts::from_headers(&headers));
            assert_eq!([when.matches_request(&seen), taken], want, "{method} {path} {headers:?}");
        }
    }

    #[test]
    fn compares_fields_line_by_line() {
        type Row = (&'static str, &'static [(&'static str, &'static str)], bool);
        let rows: [Row; 8] = [
            ("header = [{ name = 'X-A' }]", &[("x-a", "")], true),
            ("header = [{ name = 'X-A' }]", &[], false),
            ("header = [{ name = 'X-A', present = false }]", &[], true),
            ("header = [{ name = 'X-A', equals = 'b' }]", &[("x-a", "a"), ("x-a", "b")], true),
            ("header = [{ name = 'X-A', equals = 'b' }]", &[("x-a", "B")], false),
            ("header = [{ name = 'X-A', matches = '*b*' }]", &[("x-a", "abc")], true),
            ("header = [{ name = 'X-A', matches = 'b*' }]", &[("x-a", "abc")], false),
            ("header = [{ name = 'x-a' }, { name = 'x-b' }]", &[("x-a", "1")], false),
        ];
        for (text, fields, want) in rows {
            assert_eq!(takes(text, "/", fields), want, "{text} on {fields:?}");
        }
    }

    #[test]
    fn matches_statuses_and_classes() {
        let rows = [
            ("", 500, true),
            ("status = ['404']", 404, true),
            ("status = ['404']", 405, false),
            ("status = ['404', '5xx']", 599, true),
            ("status = ['4xx']", 399, false),
        ];
        for (text, status, want) in rows {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(when(text).matches_response(status, &HeaderMap::new()), want, "{text}");
        }
        let mut html = HeaderMap::new();
        html.insert("content-type", "text/html; charset=utf-8".parse().unwrap());
        let of_type = |pattern: &str| {
            let text =
                format!("response_header = [{{ name='content-type', matches='{pattern}' }}]");
            when(&text).matches_response(StatusCode::OK, &html)
        };
        assert!(of_type("text/*") && !of_type("image/*"));
    }

    proptest::proptest! {
        #[test]
        fn globs_match_any_replacement_of_their_stars(
            pieces in proptest::collection::vec("[ab/]{0,3}", 1..5), fill in "[ab/]{0,3}",
        ) {
            let (pattern, text) = (pieces.join("*"), pieces.join(&fill));
            proptest::prop_assert!(
                Glob::new(&pattern, false).matches(text.as_bytes()) == (pieces.len() > 1 || text == pattern)
            );
        }

        #[test]
        fn globs_match_like_path_patterns(
            pattern in "/[ab*]{0,6}", text in "/[ab]{0,8}",
        ) {
            let parsed: PathPattern = pattern.parse().unwrap();
            proptest::prop_assert_eq!(
                Glob::new(&pattern, false).matches(text.as_bytes()), parsed.matches(&text)
            );
        }
    }
}
