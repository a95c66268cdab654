//! Runs the steps of one test, up to its first failure.

use std::fmt::Debug;

use http::{Method, Uri};
use meridian_config::pattern::glob_match;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;

use crate::explain::in_words;
use crate::site::test::edge::{Observed, TestEdge};
use crate::site::test::file::{
    Expect, Headers, OriginState, Private, Step, Test, TestRequest, find_line,
};
use crate::site::test::report::Failure;

/// A failure whose line is not known yet.
pub(super) struct Failed {
    /// Of its step in the file.
    offset: Option<usize>,
    message: String,
    explanation: Option<String>,
}

impl Failed {
    /// `start` is the offset of its test in `text`.
    pub(super) fn locate(self, text: &str, start: usize) -> Failure {
        let Self { offset, message, explanation } = self;
        Failure { line: find_line(text, offset.unwrap_or(start)), message, explanation }
    }
}

pub(super) async fn run_test(edge: &TestEdge, test: &Test) -> Result<(), Failed> {
    for step in &test.steps {
        match step.get_ref() {
            Step::Purge(order) => edge.bench.purge(order),
            Step::Age(age) => edge.bench.add_age(age.get()),
            Step::Origin(state) => edge.bench.set_origins_down(*state == OriginState::Down),
            Step::Request(both) => {
                let (request, expect) = &**both;
                let before = edge.explain(request).await;
                check_request(edge, request, expect).await.map_err(|why| Failed {
                    offset: Some(step.span().start),
                    message: format!("{} {}: {why}", request.method, request.url),
                    explanation: before.ok().as_ref().map(in_words),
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
    let Observed { status, headers, body, outcomes, origin_requests, .. } =
        edge.send(request).await?;
    let read = |name: &str| {
        let lines =
            headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        lines.collect::<Vec<_>>().join(", ")
    };
    let is_stored = read("cache-status")
        .rsplit(',')
        .next()
        .is_some_and(|own| own.split("; ").any(|part| part == "stored"));
    let outcome = expect.outcome.clone().filter(|want| !outcomes.contains(&want.as_str()));
    let mut wrong = vec![
        compare("status", expect.status, &status.as_u16()),
        compare("outcome", outcome, &outcomes.join(" and ")),
        compare("stored", expect.stored, &is_stored),
        compare("origin_requests", expect.origin_requests, &origin_requests),
    ];
    if let Some(want) = expect.ttl {
        let cached =
            edge.explain(request).await?.stored.into_iter().find(|variant| variant.selected);
        wrong.push(match cached {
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
        wrong.push((!matches).then(|| format!("{name} is {value:?}, expected {pattern:?}")));
    }
    let body = String::from_utf8_lossy(&body);
    wrong.push(
        expect
            .body_contains
            .as_ref()
            .filter(|text| !body.contains(*text))
            .map(|text| format!("the body lacks {text:?}")),
    );
    wrong.push(
        expect
            .body_lacks
            .as_ref()
            .filter(|text| body.contains(*text))
            .map(|text| format!("the body contains {text:?}")),
    );
    // Otherwise `stored = false` would pass while the application is not running.
    if expect.status.is_none() && status.is_server_error() {
        wrong.push(Some(format!("status is {status}; Proxy-Status: {:?}", read("proxy-status"))));
    }
    let wrong: Vec<String> = wrong.into_iter().flatten().collect();
    if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) }
}

/// Fetches `url` for one client. The others then request it during an outage, when even stale responses are served.
async fn check_private(
    edge: &TestEdge,
    url: &Uri,
    clients: &[Headers],
    owner: usize,
) -> Result<(), Failed> {
    let fail = |why: String, explanation| Failed {
        offset: None,
        message: format!("GET {url}: {why}"),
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
            .map_err(|why| fail(why, None))?;
    }
    edge.bench.set_origins_down(true);
    for (index, client) in clients.iter().enumerate().filter(|(index, _)| *index != owner) {
        let request = get(client);
        let before = edge.explain(&request).await;
        if edge.send(&request).await.map_err(|why| fail(why, None))?.is_from_cache {
            let why = format!(
                "client {} gets the response that was fetched for client {}",
                index + 1,
                owner + 1
            );
            return Err(fail(why, before.ok().as_ref().map(in_words)));
        }
    }
    Ok(())
}
