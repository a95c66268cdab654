//! The format of a test file. Everything is checked before the first request.

use std::collections::BTreeMap;
use std::env;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use meridian_config::text::typography_hint;
use meridian_config::units::HumanDuration;
use meridian_config::violation::redact_error;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use meridian_control_wire::typed_selector::{SelectorKind, read_typed_selector};
use meridian_edge::TestBench;
use meridian_report::url_input;
use serde::Deserialize;
use toml::Spanned;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TestFile {
    #[serde(default)]
    pub(super) test: Vec<Spanned<Test>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Test {
    pub(super) name: String,
    #[serde(default)]
    pub(super) steps: Vec<Spanned<Step>>,
    pub(super) private: Option<Private>,
}

/// Asserts that no client gets a response that was fetched for another client.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Private {
    pub(super) urls: Vec<Url>,
    pub(super) clients: Vec<Headers>,
}

#[derive(Deserialize)]
#[serde(try_from = "RawStep")]
pub(super) enum Step {
    Request(Box<(TestRequest, Expect)>),
    Purge(PurgeSpec),
    Age(HumanDuration),
    Origin(OriginState),
    /// A shell command.
    Run(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawStep {
    get: Option<Url>,
    /// A method and a URL.
    request: Option<String>,
    headers: Option<Headers>,
    body: Option<String>,
    region: Option<String>,
    expect: Option<Expect>,
    run: Option<String>,
    purge: Option<PurgeSpec>,
    age: Option<HumanDuration>,
    origin: Option<OriginState>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OriginState {
    Up,
    Down,
}

pub(super) struct TestRequest {
    pub(super) method: Method,
    pub(super) url: Uri,
    pub(super) headers: HeaderMap,
    pub(super) body: String,
    /// Only for `--live`: a region, or `all`.
    pub(super) region: Option<String>,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Expect {
    pub(super) status: Option<u16>,
    pub(super) outcome: Option<String>,
    pub(super) stored: Option<bool>,
    pub(super) ttl: Option<HumanDuration>,
    pub(super) origin_requests: Option<u64>,
    /// Expected header values, as patterns with `*`. An empty pattern means that the header must be
    /// absent.
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body_contains: Option<String>,
    pub(super) body_lacks: Option<String>,
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Url(pub(super) Uri);

impl TryFrom<String> for Url {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        url_input::parse_url(&text)?
            .parse()
            .map(Self)
            .map_err(|error| format!("{text} is no URL: {error}"))
    }
}

/// Lines of `Name: value`, with `${NAME}` for an environment variable.
#[derive(Default, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub(super) struct Headers(pub(super) HeaderMap);

impl TryFrom<Vec<String>> for Headers {
    type Error = String;

    fn try_from(lines: Vec<String>) -> Result<Self, String> {
        let mut headers = HeaderMap::new();
        for (number, line) in (1..).zip(lines) {
            // Not the line, which may have a credential.
            let invalid = || format!("entry {number} must be a header such as \"Cookie: a=1\"");
            let (name, value) = line.split_once(':').ok_or_else(invalid)?;
            let value = HeaderValue::from_bytes(fill_variables(value.trim())?.as_bytes()).ok();
            let (name, value) = name.parse::<HeaderName>().ok().zip(value).ok_or_else(invalid)?;
            headers.try_append(name, value).map_err(|error| error.to_string())?;
        }
        Ok(Self(headers))
    }
}

fn fill_variables(text: &str) -> Result<String, String> {
    let mut parts = text.split("${");
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}').ok_or("${ has no }")?;
        // CI systems set a missing secret to the empty string, and the test would then run without
        // a user.
        let value = env::var(name).ok().filter(|value| !value.is_empty());
        filled += &value.ok_or_else(|| format!("the environment variable {name} is not set"))?;
        filled += rest;
    }
    Ok(filled)
}

impl TryFrom<RawStep> for Step {
    type Error = String;

    fn try_from(step: RawStep) -> Result<Self, String> {
        let RawStep { get, request, headers, body, region, expect, run, purge, age, origin } = step;
        let is_plain = headers.is_none() && body.is_none() && expect.is_none() && region.is_none();
        let (method, Url(url)) = match (get, request, purge, age, origin, run) {
            (Some(url), None, None, None, None, None) => (Method::GET, url),
            (None, Some(line), None, None, None, None) => {
                let parts = line
                    .split_once(' ')
                    .and_then(|(method, url)| Some((method.parse().ok()?, url)));
                let (method, url) =
                    parts.ok_or("request must be a method and a URL, such as \"POST /cart\"")?;
                (method, url.to_owned().try_into()?)
            }
            (None, None, Some(purge_request), None, None, None) if is_plain => {
                return read_patterns(purge_request).map(Self::Purge);
            }
            (None, None, None, Some(age), None, None) if is_plain => return Ok(Self::Age(age)),
            (None, None, None, None, Some(state), None) if is_plain => {
                return Ok(Self::Origin(state));
            }
            (None, None, None, None, None, Some(command)) if is_plain => {
                return Ok(Self::Run(command));
            }
            _ => {
                return Err(
                    "a step has one of get, request, purge, age, origin and run; only the first two \
                            take headers, body, region and expect"
                        .to_owned(),
                );
            }
        };
        let expect = expect.unwrap_or_default();
        let outcomes = TestBench::list_outcomes();
        if expect.outcome.as_deref().is_some_and(|outcome| !outcomes.contains(&outcome)) {
            return Err(format!("outcome must be one of {}", outcomes.join(", ")));
        }
        if let Some(name) = expect.headers.keys().find(|name| name.parse::<HeaderName>().is_err()) {
            return Err(format!("{name:?} is no header name"));
        }
        let request = TestRequest {
            method,
            url,
            headers: headers.unwrap_or_default().0,
            body: body.unwrap_or_default(),
            region,
        };
        Ok(Self::Request(Box::new((request, expect))))
    }
}

/// Expands the URL selectors of `request` as `meridian purge` does.
fn read_patterns(mut request: PurgeSpec) -> Result<PurgeSpec, String> {
    let read = |selector| match selector {
        Selector::Url(url) => {
            read_typed_selector(SelectorKind::Url, &url).map(|typed| typed.selectors)
        }
        other => Ok(vec![other]),
    };
    request.selectors =
        request.selectors.into_iter().map(read).collect::<Result<Vec<_>, _>>()?.concat();
    Ok(request)
}

/// The line at the byte `offset`.
pub(super) fn find_line(text: &str, offset: usize) -> usize {
    text.get(..offset).unwrap_or_default().matches('\n').count() + 1
}

impl TestFile {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let at = |offset, rule: &str| {
            let line = find_line(text, offset);
            format!("{rule}{} (line {line})", typography_hint(text, line))
        };
        let locate = |error: toml::de::Error| {
            let message = error.message();
            // A string in place of a table of headers may have a credential.
            let is_quoting = message.starts_with("invalid type");
            let message = if is_quoting { redact_error(&message) } else { message.to_owned() };
            at(error.span().unwrap_or_default().start, &message)
        };
        let file: Self = toml::from_str(text).map_err(locate)?;
        for test in &file.test {
            test.get_ref().check().map_err(|rule| at(test.span().start, rule))?;
        }
        if file.test.is_empty() { Err("has no [[test]]".to_owned()) } else { Ok(file) }
    }
}

impl Test {
    /// The byte offset of the first step with a `region`.
    pub(super) fn find_regional_step(&self) -> Option<usize> {
        let has_region = |step: &&Spanned<Step>| matches!(step.get_ref(), Step::Request(pair) if pair.0.region.is_some());
        Some(self.steps.iter().find(has_region)?.span().start)
    }

    /// Rejects a test that cannot fail.
    fn check(&self) -> Result<(), &'static str> {
        let asserts = |step: &Spanned<Step>| matches!(step.get_ref(), Step::Request(pair) if pair.1 != Expect::default());
        match &self.private {
            Some(Private { urls, clients }) => {
                let is_repeated = |client: &Headers| {
                    clients.iter().filter(|other| other.0 == client.0).count() > 1
                };
                let is_valid =
                    !urls.is_empty() && clients.len() > 1 && !clients.iter().any(is_repeated);
                is_valid
                    .then_some(())
                    .ok_or("private needs a URL, and at least two clients that all differ")
            }
            None => self
                .steps
                .iter()
                .any(asserts)
                .then_some(())
                .ok_or("a test needs a step with expect, or private"),
        }
    }
}
