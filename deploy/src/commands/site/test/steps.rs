//! Runs the steps of one test, up to its first failure.

use std::fmt::Debug;

use http::{Method, Uri};
use meridian_config::pattern::glob_match;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;

use crate::commands::explain::format_explanation;
use crate::commands::site::test::edge::{TestEdge, TestResponse};
use crate::commands::site::test::file::{
    Expect, Headers, OriginState, Private, Step, Test, TestRequest, find_line,
};
use crate::commands::site::test::report::Failure;

/// A failure whose line is not known yet.
pub(super) struct StepFailure {
    /// The byte offset of the step in the file.
    offset: Option<usize>,
    message: String,
    explanation: Option<String>,
}

impl StepFailure {
    /// Resolves the line number of the failure. `start` is the offset of its test in `text`.
    pub(super) fn locate(self, text: &str, start: usize) -> Failure {
        let Self { offset, message, explanation } = self;
        Failure { line: find_line(text, offset.unwrap_or(start)), message, explanation }
    }
}

pub(super) async fn run_test(edge: &TestEdge, test: &Test) -> Result<(), StepFailure> {
    for step in &test.steps {
        match step.get_ref() {
            Step::Purge(purge) => edge.bench.purge(purge),
            Step::Age(age) => edge.bench.add_age(age.get()),
            Step::Origin(state) => edge.bench.set_origins_down(*state == OriginState::Down),
            Step::Request(pair) => {
                let (request, expect) = &**pair;
                let before = edge.explain(request).await;
                check_request(edge, request, expect).await.map_err(|reason| StepFailure {
                    offset: Some(step.span().start),
                    message: format!("{} {}: {reason}", request.method, request.url),
                    explanation: before.ok().as_ref().map(format_explanation),
                })?;
            }
        }
    }
    let Some(Private { urls, clients }) = &test.private else { return Ok(()) };
    for url in urls {
        for owner in 0..clients.len() {
            check_private(edge, &url.0, clients, owner).await?;
        }
    }
    Ok(())
}

/// A message if `want` is set and differs from `got`.
fn compare<T: PartialEq + Debug>(what: &str, want: Option<T>, got: &T) -> Option<String> {
    want.filter(|want| want != got).map(|want| format!("{what} is {got:?}, expected {want:?}"))
}

async fn check_request(
    edge: &TestEdge,
    request: &TestRequest,
    expect: &Expect,
) -> Result<(), String> {
    let TestResponse { status, headers, body, outcomes, origin_requests, .. } =
        edge.send(request).await?;
    let read = |name: &str| {
        let lines =
            headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        lines.collect::<Vec<_>>().join(", ")
    };
    let is_stored = read("cache-status")
        .rsplit(',')
        .next()
        .is_some_and(|entry| entry.split("; ").any(|part| part == "stored"));
    let outcome = expect.outcome.clone().filter(|want| !outcomes.contains(&want.as_str()));
    let mut mismatches = vec![
        compare("status", expect.status, &status.as_u16()),
        compare("outcome", outcome, &outcomes.join(" and ")),
        compare("stored", expect.stored, &is_stored),
        compare("origin_requests", expect.origin_requests, &origin_requests),
    ];
    if let Some(want) = expect.ttl {
        let cached =
            edge.explain(request).await?.stored.into_iter().find(|variant| variant.selected);
        mismatches.push(match cached {
            Some(cached) => {
                compare("ttl in seconds", Some(want.get().as_secs()), &cached.lifetime_seconds)
            }
            None => Some(format!("nothing is cached, expected a ttl of {want}")),
        });
    }
    for (name, pattern) in &expect.headers {
        let value = read(name);
        let matches =
            glob_match(pattern, &value) && pattern.is_empty() != headers.contains_key(name);
        mismatches.push((!matches).then(|| format!("{name} is {value:?}, expected {pattern:?}")));
    }
    let body = String::from_utf8_lossy(&body);
    mismatches.push(
        expect
            .body_contains
            .as_ref()
            .filter(|text| !body.contains(*text))
            .map(|text| format!("the body lacks {text:?}")),
    );
    mismatches.push(
        expect
            .body_lacks
            .as_ref()
            .filter(|text| body.contains(*text))
            .map(|text| format!("the body contains {text:?}")),
    );
    // Otherwise `stored = false` would pass while the application is not running.
    if expect.status.is_none() && status.is_server_error() {
        mismatches
            .push(Some(format!("status is {status}; Proxy-Status: {:?}", read("proxy-status"))));
    }
    let mismatches: Vec<String> = mismatches.into_iter().flatten().collect();
    if mismatches.is_empty() { Ok(()) } else { Err(mismatches.join("; ")) }
}

/// Fetches `url` for the client `owner`, and fails if another client then gets it from the cache.
/// The others request it during a simulated outage, when even stale responses are served.
async fn check_private(
    edge: &TestEdge,
    url: &Uri,
    clients: &[Headers],
    owner: usize,
) -> Result<(), StepFailure> {
    let fail = |reason: String, explanation| StepFailure {
        offset: None,
        message: format!("GET {url}: {reason}"),
        explanation,
    };
    let get = |client: &Headers| TestRequest {
        method: Method::GET,
        url: url.clone(),
        headers: client.0.clone(),
        body: String::new(),
    };
    edge.bench.purge(&PurgeSpec::new(vec![Selector::All], false));
    edge.bench.set_origins_down(false);
    if let Some(client) = clients.get(owner) {
        check_request(edge, &get(client), &Expect::default())
            .await
            .map_err(|reason| fail(reason, None))?;
    }
    edge.bench.set_origins_down(true);
    for (index, client) in clients.iter().enumerate().filter(|(index, _)| *index != owner) {
        let request = get(client);
        let before = edge.explain(&request).await;
        if edge.send(&request).await.map_err(|reason| fail(reason, None))?.is_from_cache {
            let reason = format!(
                "client {} gets the response that was fetched for client {}",
                index + 1,
                owner + 1
            );
            return Err(fail(reason, before.ok().as_ref().map(format_explanation)));
        }
    }
    Ok(())
}
