//! Access rules and guard functions apply to the client's URL and to the rewritten one.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;

use crate::access::fixtures::{
    ANNA, NETWORKS, OFFICE, PASSWORDS, SIGNED, cacheable, function, get, rule, sign, site,
};

async fn start(text: &str) -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    origin.script("/staff/pay", cacheable("pay"));
    let edge = EdgeProcess::start(&origin, site(text)).await;
    (origin, edge)
}

fn behind_rewrite(setting: &str) -> String {
    rule("/staff/*", setting) + &rule("/en/*", "rewrite = '/$1'")
}

#[tokio::test]
async fn a_rewrite_leads_into_the_rules_of_its_target() {
    let cookie = format!("pass={}", sign("/staff/pay"));
    let rows = [
        (PASSWORDS, ANNA, 401),
        (NETWORKS, OFFICE, 403),
        (SIGNED, ("cookie", cookie.as_str()), 403),
    ];
    for (setting, credentials, refusal) in rows {
        let (origin, edge) = start(&behind_rewrite(setting)).await;
        for round in ["miss", "hit"] {
            assert_eq!(
                get(&edge, "/en/staff/pay", &[]).await.status,
                refusal,
                "{round}: {setting}"
            );
            assert_eq!(
                get(&edge, "/en/staff/pay", &[credentials]).await.text(),
                "pay",
                "{round}: {setting}"
            );
        }
        let seen = origin.requests("/staff/pay");
        assert_eq!(
            (seen.len(), seen[0].header("authorization"), seen[0].header("cookie")),
            (1, None, None)
        );
    }
}

#[tokio::test]
async fn a_signature_for_either_url_passes_and_is_in_no_key() {
    let (origin, edge) = start(&behind_rewrite(SIGNED)).await;
    for (signed, want) in [("/staff/menu", 403), ("/staff/pay", 200), ("/en/staff/pay", 200)] {
        let reply = get(&edge, &format!("/en/staff/pay?signature={}", sign(signed)), &[]).await;
        assert_eq!(reply.status, want, "{signed}: {reply:?}");
    }
    assert_eq!(origin.all_requests().len(), 1, "both signatures share one cached response");
}

#[tokio::test]
async fn one_password_passes_the_rules_of_both_urls() {
    let text =
        rule("/staff/*", PASSWORDS) + &rule("/en/*", &format!("{PASSWORDS}\nrewrite = '/$1'"));
    let (_origin, edge) = start(&text).await;
    assert_eq!(get(&edge, "/en/staff/pay", &[ANNA]).await.text(), "pay");
}

#[tokio::test]
async fn rate_limits_count_a_rewritten_request_once() {
    for path in ["/staff/*", "/*"] {
        let text =
            rule(path, "rate_limits = [{ rate = '2/d' }]") + &rule("/en/*", "rewrite = '/$1'");
        let (_origin, edge) = start(&text).await;
        for want in [200, 200, 429] {
            assert_eq!(get(&edge, "/en/staff/pay", &[]).await.status, want, "{path}");
        }
    }
}

#[tokio::test]
async fn a_guard_function_runs_for_either_url() {
    let (_file, table) = function(
        "return request.headers.has('x-word') ? fetch(request) : new Response(url.pathname, { status: 403 })",
    );
    for (guarded, shown) in [("/members/*", "/members/pay"), ("/staff/*", "/staff/pay")] {
        let rewrite = rule("/members/*", "rewrite = '/staff/$1'");
        let (_origin, edge) =
            start(&format!("{rewrite}{table}when = {{ path = ['{guarded}'] }}")).await;
        for _ in 0..2 {
            let refused = get(&edge, "/members/pay", &[]).await;
            assert_eq!((refused.status.as_u16(), refused.text()), (403, shown));
            assert_eq!(get(&edge, "/members/pay", &[("x-word", "1")]).await.text(), "pay");
        }
    }
}

#[tokio::test]
async fn a_rewrite_after_a_function_leads_into_access_rules() {
    let (_file, table) = function("return fetch(request)");
    let text = format!("{}{table}when = {{ path = ['/en/*'] }}", behind_rewrite(PASSWORDS));
    let (_origin, edge) = start(&text).await;
    assert_eq!(get(&edge, "/en/staff/pay", &[]).await.status, 401);
    assert_eq!(get(&edge, "/en/staff/pay", &[ANNA]).await.text(), "pay");
}
