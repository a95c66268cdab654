//! Runs the steps of one test, up to its first failure.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::process::Stdio;

use http::{Method, StatusCode, Uri};
use meridian_config::pattern::glob_match;
use meridian_config::units::HumanDuration;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use meridian_edge_semantics::identity::is_credential_header;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::test_edge::TestEdge;
use tokio::process::Command;
use tokio::time::timeout;

use crate::commands::explain::format_explanation;
use crate::commands::site::test::client::{EdgeClient, TestResponse};
use crate::commands::site::test::file::{
    Expect, Headers, OriginState, Private, Step, Test, TestRequest, find_line,
};
use crate::commands::site::test::live::LiveCdn;
use crate::commands::site::test::report::Failure;

const COMMAND_TIMEOUT: HumanDuration = HumanDuration::secs(1_800);

/// A failure whose line is not known yet.
pub(super) struct StepFailure {
    /// The byte offset of the step in the file.
    offset: Option<usize>,
    message: String,
    explanation: Option<String>,
}

const PROVES_NOTHING: &str = "for every URL, which proves nothing: check the URLs and the clients";

impl StepFailure {
    /// Whether the application has none of the URLs of a `private` test.
    pub(super) fn lacks_urls(&self) -> bool {
        self.message.ends_with(PROVES_NOTHING)
    }

    /// Resolves the line number of the failure. `start` is the offset of its test in `text`.
    pub(super) fn locate(self, text: &str, start: usize) -> Failure {
        let Self { offset, message, explanation } = self;
        Failure { line: find_line(text, offset.unwrap_or(start)), message, explanation }
    }
}

/// What a test runs against.
#[derive(Clone, Copy)]
pub(super) enum Cdn<'a> {
    Private(&'a TestEdge),
    Live(&'a LiveCdn),
}

/// Commands run in `dir`.
pub(super) async fn run_test(cdn: Cdn<'_>, test: &Test, dir: &Path) -> Result<(), StepFailure> {
    let mut is_down = false;
    for step in &test.steps {
        let offset = Some(step.span().start);
        let fail = |message| StepFailure { offset, message, explanation: None };
        let fail_call = |error: CommandError| fail(error_chain(&error));
        match (step.get_ref(), cdn) {
            (Step::Run(command), _) => run_command(command, dir).await.map_err(fail)?,
            (Step::Purge(purge), Cdn::Private(edge)) => edge.bench.purge(purge),
            (Step::Purge(purge), Cdn::Live(live)) => live.purge(purge).await.map_err(fail_call)?,
            (Step::Age(age), Cdn::Private(edge)) => edge.bench.add_age(age.get()),
            (Step::Age(_), Cdn::Live(_)) => {
                return Err(fail("age needs a private edge".to_owned()));
            }
            (Step::Origin(state), Cdn::Private(edge)) => {
                edge.bench.set_origins_down(*state == OriginState::Down)
            }
            (Step::Origin(state), Cdn::Live(_)) => is_down = *state == OriginState::Down,
            (Step::Request(pair), Cdn::Private(edge)) => {
                let (request, expect) = &**pair;
                run_request(&EdgeClient::for_private(edge), request, expect, "", offset).await?;
            }
            (Step::Request(pair), Cdn::Live(live)) => {
                let (request, expect) = &**pair;
                for (region, edge) in
                    live.connect_edges(request, is_down).await.map_err(fail_call)?
                {
                    run_request(&edge, request, expect, &format!(" in {region}"), offset).await?;
                }
            }
        }
    }
    match (&test.private, cdn) {
        (Some(private), Cdn::Private(edge)) => check_private(edge, private).await,
        _ => Ok(()),
    }
}

/// `place` follows the URL in a message.
async fn run_request(
    edge: &EdgeClient<'_>,
    request: &TestRequest,
    expect: &Expect,
    place: &str,
    offset: Option<usize>,
) -> Result<(), StepFailure> {
    let before = edge.explain(request).await;
    check_request(edge, request, expect).await.map(drop).map_err(|reason| StepFailure {
        offset,
        message: format!("{} {}{place}: {reason}", request.method, request.url),
        explanation: before.ok().as_ref().map(format_explanation),
    })
}

/// Its output goes to standard error, so that standard output has only the report.
async fn run_command(command: &str, dir: &Path) -> Result<(), String> {
    let mut shell = Command::new("sh");
    shell
        .args(["-c", command])
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .kill_on_drop(true);
    match timeout(COMMAND_TIMEOUT.get(), shell.status()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("the command failed ({status})")),
        Ok(Err(error)) => Err(format!("cannot start sh: {error}")),
        Err(_elapsed) => Err(format!("the command has not ended within {COMMAND_TIMEOUT}")),
    }
}

/// A message if `want` is set and differs from `got`.
fn compare<T: PartialEq + Debug>(what: &str, want: Option<T>, got: &T) -> Option<String> {
    want.filter(|want| want != got).map(|want| format!("{what} is {got:?}, expected {want:?}"))
}

/// Returns the status of the response.
async fn check_request(
    edge: &EdgeClient<'_>,
    request: &TestRequest,
    expect: &Expect,
) -> Result<StatusCode, String> {
    let response = edge.send(request).await?;
    let is_stored = response.list_cache_status().contains(&"stored");
    let TestResponse { status, headers, body, outcomes, origin_requests, .. } = response;
    let read = |name: &str| {
        let lines =
            headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        lines.collect::<Vec<_>>().join(", ")
    };
    let outcome = expect.outcome.clone().filter(|want| !outcomes.contains(want));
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
    if mismatches.is_empty() { Ok(status) } else { Err(mismatches.join("; ")) }
}

async fn check_private(edge: &TestEdge, private: &Private) -> Result<(), StepFailure> {
    let mut statuses = BTreeSet::new();
    for url in &private.urls {
        for owner in 0..private.clients.len() {
            statuses.extend(check_owner(edge, &url.0, &private.clients, owner).await?);
        }
    }
    if statuses.iter().all(StatusCode::is_client_error) {
        let statuses = Vec::from_iter(statuses.iter().map(StatusCode::as_str)).join(" or ");
        let message = format!("every client gets {statuses} {PROVES_NOTHING}");
        return Err(StepFailure { offset: None, message, explanation: None });
    }
    Ok(())
}

/// Fetches `url` for the client `owner`, and fails if another client then gets it from the cache.
/// The others request it during a simulated outage, when even stale responses are served. Returns the
/// status that `owner` got.
async fn check_owner(
    edge: &TestEdge,
    url: &Uri,
    clients: &[Headers],
    owner: usize,
) -> Result<Option<StatusCode>, StepFailure> {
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
        region: None,
    };
    let Some(first) = clients.get(owner) else { return Ok(None) };
    let is_guest = !first.0.keys().any(is_credential_header);
    let client = EdgeClient::for_private(edge);
    edge.bench.purge(&PurgeSpec::new(vec![Selector::All], false));
    edge.bench.set_origins_down(false);
    let status = check_request(&client, &get(first), &Expect::default())
        .await
        .map_err(|reason| fail(reason, None))?;
    edge.bench.set_origins_down(true);
    for (index, other) in clients.iter().enumerate().filter(|(index, _)| *index != owner) {
        let request = get(other);
        let before = client.explain(&request).await;
        let is_only_in_outage = before.as_ref().is_ok_and(|it| it.next.decision != "hit");
        // A guest's page is public, and an outage is no reason to keep it from a user.
        if !client.send(&request).await.map_err(|reason| fail(reason, None))?.is_from_cache
            || is_guest && is_only_in_outage
        {
            continue;
        }
        let remark = match (is_guest, is_only_in_outage) {
            (true, _) => {
                ", which is a guest: nothing leaks, but the user does not get a page of their own"
            }
            (false, true) => ", while the origin is down",
            (false, false) => "",
        };
        let reason = format!(
            "client {} gets the response that was fetched for client {}{remark}",
            index + 1,
            owner + 1
        );
        return Err(fail(reason, before.ok().as_ref().map(format_explanation)));
    }
    Ok(Some(status))
}
