//! Access rules and guard functions apply to the client's URL and to the rewritten one.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;

use crate::access::fixtures::{
    ANNA, NETWORKS, OFFICE, PASSWORDS, SIGNED, cacheable, echo_header, function, get, rule, sign,
    site, start_shielded,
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

/// Whether Ben gets the response to Anna's request for `path`.
async fn is_shared(edge: &EdgeProcess, path: &str) -> bool {
    assert_eq!(get(edge, path, &[("cookie", "sid=anna")]).await.text(), "sid=anna", "{path}");
    get(edge, path, &[("cookie", "sid=ben")]).await.text() != "sid=ben"
}

#[tokio::test]
async fn a_personal_page_is_not_shared_under_another_url() {
    let rows = [
        ("bypass = true", false),
        ("bypass = true\nwhen.cookie = ['sid']", false),
        ("bypass = true\nwhen.status = ['200']", false),
        ("key_cookies = ['sid']", false),
        ("ttl = '0s'", false),
        ("ttl = '1m'", true),
        ("bypass = true\nwhen.method = ['POST']", true),
    ];
    let origin = ScriptedOrigin::start().await;
    let (_file, function) = function("return fetch(request);");
    let mut rules = vec!["store_with_cookies = true\n".to_owned(), rule("/*", "ttl = '1h'")];
    for (row, (setting, _)) in rows.iter().enumerate() {
        rules.push(format!(
            "[[rule]]\nname = 'row{row}'\nwhen.path = ['/me/{row}.html']\n{setting}\n"
        ));
        for area in ["me", "new"] {
            echo_header(&origin, &format!("/{area}/{row}.html"), "cookie");
        }
    }
    let rewrite = rule("/me/*", "rewrite = '/new/$1'");
    let ways = [
        ("/me/N.html", format!("{rewrite}{function}")),
        ("/me/N.html", rewrite),
        ("/api/N.html", rule("/api/*", "origin = 'origin-1'\nrewrite = '/me/$1'")),
        ("/me/N", rule("/me/*", "try_files = ['$path.html']")),
    ];
    for (path, way) in ways {
        let [edge, _shield] = start_shielded(&origin, &(rules.concat() + &way)).await;
        for (row, (setting, want)) in rows.into_iter().enumerate() {
            let path = path.replace('N', &row.to_string());
            assert_eq!(is_shared(&edge, &path).await, want, "{setting} with {way}");
        }
    }
}

#[tokio::test]
async fn a_rewrite_is_cached_if_the_new_path_has_the_same_limits() {
    let rules = [
        // As in presets.
        rule("*", "bypass = true"),
        rule("/static/*", "request_remove = ['Cookie']"),
        rule("/staff/*", "bypass = false\nkey_cookies = ['sid']"),
        rule("/static/pay", "key_cookies = ['sid']"),
        rule("/static/p*", "rewrite = '/staff/p$1'"),
    ];
    let (origin, edge) = start(&rules.concat()).await;
    for _ in 0..2 {
        assert_eq!(get(&edge, "/static/pay", &[("cookie", "sid=anna")]).await.text(), "pay");
    }
    assert_eq!(origin.all_requests().len(), 1);
}

#[tokio::test]
async fn a_cookie_that_another_url_removes_makes_no_shared_page() {
    let ways = [
        ("/me/", "/new/", rule("/me/*", "rewrite = '/new/$1'")),
        ("/api/", "/me/", rule("/api/*", "origin = 'origin-1'\nrewrite = '/me/$1'")),
    ];
    let removals =
        rule("/me/a", "request_remove = ['Cookie']") + &rule("/me/b", "cookies.keep = ['lang']");
    for (from, to, way) in ways {
        let origin = ScriptedOrigin::start().await;
        let [edge, _shield] = start_shielded(&origin, &format!("{removals}{way}")).await;
        for page in ["a", "b"] {
            let (path, target) = (format!("{from}{page}"), format!("{to}{page}"));
            echo_header(&origin, &target, "cookie");
            assert!(!is_shared(&edge, &path).await, "{path}");
            for _ in 0..2 {
                assert_eq!(get(&edge, &path, &[]).await.text(), "none", "{path}");
            }
            assert_eq!(origin.count(&target), 3, "anonymous clients share {path}");
        }
    }
}
