//! What each answer of the origin does to the cached response, by its freshness and by the client.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Script, ScriptedOrigin, status};

use crate::access::mismatches::Mismatches;
use crate::origin_failures::outage::withdrawal::{NO_RULES, STALE, start_edge, wait_for_rechecks};
use crate::origin_failures::outage::{Headers, get_with, page};

/// What an anonymous client gets when the origin then fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The old page, without an origin request.
    Fresh,
    /// The old page, after an origin request.
    Stale,
    Replaced,
    /// The origin's error.
    Withdrawn,
}

/// The states after a fresh and after a stale response.
type Effect = [State; 2];

const KEEP: Effect = [State::Fresh, State::Stale];
const REFRESH: Effect = [State::Fresh; 2];
const REPLACE: Effect = [State::Replaced; 2];
const OUTDATE: Effect = [State::Stale; 2];
const WITHDRAW: Effect = [State::Withdrawn; 2];
const WITHDRAW_IF_STALE: Effect = [State::Fresh, State::Withdrawn];

const FRESH: Headers<'_> = &[("cache-control", "max-age=600"), ("etag", "\"1\"")];
const PUBLIC: Headers<'_> = &[("cache-control", "public, max-age=600")];
const PRIVATE: Headers<'_> = &[("cache-control", "private")];
const NO_STORE: Headers<'_> = &[("cache-control", "no-store")];
const COOKIE: Headers<'_> = &[("cache-control", "max-age=600"), ("set-cookie", "a=b")];

/// Statuses and headers of the answer, and its effect for anonymous and for credentialed requests.
const TABLE: [(&[u16], Headers<'_>, Effect, Effect); 14] = [
    (&[500, 503], &[], KEEP, KEEP),
    (&[500], PUBLIC, KEEP, KEEP),
    (&[200, 301, 302], PUBLIC, REPLACE, KEEP),
    (&[403, 404, 410], PUBLIC, REPLACE, WITHDRAW_IF_STALE),
    (&[304], PUBLIC, REFRESH, KEEP),
    (&[200, 304], PRIVATE, WITHDRAW, KEEP),
    (&[200, 304], NO_STORE, WITHDRAW, KEEP),
    (&[200, 304], COOKIE, KEEP, KEEP),
    (&[200, 304], &[("vary", "*")], OUTDATE, KEEP),
    (&[200], &[], OUTDATE, KEEP),
    (&[302, 303, 307], &[], WITHDRAW, KEEP),
    (&[301, 308], NO_STORE, WITHDRAW, KEEP),
    (&[401, 403, 404, 410, 451], &[], WITHDRAW, WITHDRAW_IF_STALE),
    (&[400, 405, 429], &[], KEEP, KEEP),
];

fn build_answer(code: u16, headers: Headers<'_>) -> Script {
    let answer = match code {
        304 => status(code).header("etag", "\"1\""),
        _ => status(code).body("new"),
    };
    headers.iter().fold(answer, |answer, (name, value)| answer.header(name, value))
}

async fn observe_state(origin: &ScriptedOrigin, edge: &EdgeProcess, path: &str) -> State {
    wait_for_rechecks(edge).await;
    origin.script(path, status(500));
    let reply = edge.get(path).await;
    match reply.text() {
        "old" if reply.cache_status().contains("; hit") => State::Fresh,
        "old" => State::Stale,
        "new" => State::Replaced,
        _ => State::Withdrawn,
    }
}

async fn check_table(credentials: Headers<'_>) {
    let origin = ScriptedOrigin::start().await;
    let edge =
        start_edge(&origin, NO_RULES, |edge| edge.site[0].honour_client_directives = Some(true))
            .await;
    // Only a reload takes a request for a fresh page to the origin.
    let reload = [credentials, &[("cache-control", "no-cache")]].concat();
    let mut wrong = Mismatches::default();
    for (index, (codes, headers, anonymous, credentialed)) in TABLE.into_iter().enumerate() {
        let [if_fresh, if_stale] = if credentials.is_empty() { anonymous } else { credentialed };
        for &code in codes {
            for (kind, old, request, want) in
                [("fresh", FRESH, &reload[..], if_fresh), ("stale", STALE, credentials, if_stale)]
            {
                let path = format!("/{index}/{code}/{kind}");
                let row = format!("{kind}, then {code} {headers:?}");
                origin.script(&path, page("old", old));
                edge.get(&path).await;
                let name = credentials.first().map(|(name, _)| (*name).to_owned());
                origin.script_fn(&path, move |seen| {
                    // Guests still get the old page, when the edge checks it for a user.
                    let is_refresh = name.as_ref().is_some_and(|name| seen.header(name).is_none())
                        && seen.header("user-agent") != Some("meridian-recheck");
                    if is_refresh { page("old", old) } else { build_answer(code, headers) }
                });
                let reply = get_with(&edge, &path, request).await;
                let sent = if code == 304 || code >= 500 { (200, "old") } else { (code, "new") };
                // A reload asks for the origin's answer, so it need not get a fallback.
                if code < 500 || kind == "stale" {
                    wrong.compare(&row, (reply.status.as_u16(), reply.text()), sent);
                }
                wrong.compare(&row, reply.headers.contains_key("set-cookie"), headers == COOKIE);
                wrong.compare(&row, observe_state(&origin, &edge, &path).await, want);
            }
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn answers_to_anonymous_requests_follow_the_state_table() {
    check_table(&[]).await;
}

#[tokio::test]
async fn answers_to_requests_with_a_cookie_follow_the_state_table() {
    check_table(&[("cookie", "session=anna")]).await;
}

#[tokio::test]
async fn answers_to_requests_with_authorization_follow_the_state_table() {
    check_table(&[("authorization", "Bearer anna")]).await;
}

#[tokio::test]
async fn answers_to_requests_with_an_api_key_follow_the_state_table() {
    check_table(&[("x-api-key", "anna")]).await;
}
