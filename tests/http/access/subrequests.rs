//! What a function fetches is checked against the client's credentials.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, status};

use crate::access::fixtures::{
    ANNA, NETWORKS, OFFICE, PASSWORDS, SIGNED, cacheable, function, get, rule, sign, site,
};

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script("/staff/pay", cacheable("pay"));
    origin.script("/moved", status(302).header("location", "/staff/pay"));
    origin
}

#[tokio::test]
async fn a_fetch_needs_the_credentials_of_the_client() {
    let (_file, table) = function(
        "const to = new URL('/staff/pay', url);
         if (url.pathname === '/copy') return fetch(new Request(to, request));
         if (url.pathname === '/bare') return fetch(to);
         return fetch(request, { redirect: 'follow' });",
    );
    let cookie = format!("pass={}", sign("/staff/pay"));
    let rows = [
        (PASSWORDS, ANNA, 401),
        (NETWORKS, OFFICE, 403),
        (SIGNED, ("cookie", cookie.as_str()), 403),
    ];
    for (setting, credentials, refusal) in rows {
        let origin = start_origin().await;
        let edge = EdgeProcess::start(&origin, site(&(rule("/staff/*", setting) + &table))).await;
        for path in ["/copy", "/bare", "/moved", "/staff/pay"].repeat(2) {
            assert_eq!(get(&edge, path, &[]).await.status, refusal, "{path}: {setting}");
            assert_eq!(get(&edge, path, &[credentials]).await.text(), "pay", "{path}: {setting}");
        }
        for seen in origin.requests("/staff/pay") {
            assert_eq!((seen.header("authorization"), seen.header("cookie")), (None, None));
        }
    }
}

#[tokio::test]
async fn a_signature_for_one_path_opens_no_other() {
    let (_file, table) = function("return fetch(new URL('/staff/pay', url), request)");
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, site(&(rule("/staff/*", SIGNED) + &table))).await;
    let reply = get(&edge, &format!("/staff/menu?signature={}", sign("/staff/menu")), &[]).await;
    assert_eq!(reply.status, 403, "{reply:?}");
}

#[tokio::test]
async fn a_function_cannot_drop_the_country_of_its_client() {
    let (_file, table) = function("return fetch(new URL('/staff/pay', url))");
    let text = rule("/staff/*", "networks = { deny_countries = ['FR'] }") + &table;
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        site(&text)(edge);
        edge.geoip.header = Some("X-Country".to_owned());
    })
    .await;
    for (country, want) in [("FR", 403), ("DE", 200)] {
        assert_eq!(get(&edge, "/", &[("x-country", country)]).await.status, want, "{country}");
    }
}

#[tokio::test]
async fn skipping_access_rules_covers_only_the_named_url() {
    let (_file, table) = function(
        "return fetch(new URL(url.searchParams.get('to'), url), { skipAccessRules: true })",
    );
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, site(&(rule("/staff/*", PASSWORDS) + &table))).await;
    assert_eq!(get(&edge, "/?to=/staff/pay", &[]).await.text(), "pay");
    assert_eq!(get(&edge, "/?to=/moved", &[]).await.status, 401, "the origin chose that URL");
}
