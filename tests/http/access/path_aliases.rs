//! Access rules match each path that common frameworks route to the same handler.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;

use crate::access::fixtures::{NETWORKS, OFFICE, cacheable, function, get, rule, site};

const PATTERNS: [&str; 6] =
    ["/metrics", "/status/", "/staff/*", "/admin.php", "/panel/index.php", "/report.html"];

const PROTECTED: [&str; 17] = [
    "/metrics/",
    "/metrics//",
    "/Metrics/",
    "/metrics%2F",
    "/metrics.json",
    "/metrics.",
    "/metrics%20",
    "/metrics/index.html",
    "/index.php/metrics",
    "/status",
    "/status/index.html",
    "/staff",
    "/index.php/staff/pay",
    "/admin.php/a.css",
    "/panel/",
    "/panel",
    "/report",
];

const OPEN: [&str; 7] =
    ["/", "/metricsx", "/metrics/a", "/metrics.d/a", "/staff.css", "/panel/a", "/index.php/a"];

async fn start(text: &str) -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("page"));
    let edge = EdgeProcess::start(&origin, site(text)).await;
    (origin, edge)
}

#[tokio::test]
async fn rules_and_guard_functions_match_the_aliases_of_a_path() {
    let (_file, table) = function(
        "return request.headers.get('x-forwarded-for') === '10.0.0.1' ? fetch(request) : new Response('', { status: 403 })",
    );
    let rules: String = PATTERNS.iter().map(|pattern| rule(pattern, NETWORKS)).collect();
    for text in [rules, format!("{table}when = {{ path = {PATTERNS:?} }}")] {
        let (_origin, edge) = start(&text).await;
        for path in PROTECTED {
            assert_eq!(get(&edge, path, &[OFFICE]).await.status, 200, "{path}");
            assert_eq!(get(&edge, path, &[]).await.status, 403, "{path}");
        }
        for path in OPEN {
            assert_eq!(get(&edge, path, &[]).await.status, 200, "{path}");
        }
    }
}

#[tokio::test]
async fn only_an_exact_path_opens_an_alias() {
    let rules = [
        ("/metrics", NETWORKS),
        ("/metrics/*", "networks = { deny = ['192.0.2.1'] }"),
        ("/admin.php", NETWORKS),
        ("*.css", "networks = {}"),
        ("/staff/*", NETWORKS),
        ("/staff", "networks = {}"),
        ("/staff/open/*", "networks = {}"),
    ];
    let (_origin, edge) = start(&rules.map(|(path, setting)| rule(path, setting)).concat()).await;
    let rows = [
        ("/metrics/", 403),
        ("/metrics/a", 200),
        ("/admin.php/a.css", 403),
        ("/staff", 200),
        ("/staff/", 403),
        ("/staff/open/", 200),
    ];
    for (path, want) in rows {
        assert_eq!(get(&edge, path, &[]).await.status, want, "{path}");
    }
}

#[tokio::test]
async fn rate_limits_count_aliases() {
    let (_origin, edge) = start(&rule("/login", "rate_limits = [{ rate = '2/d' }]")).await;
    for (path, want) in [("/login", 200), ("/login/", 200), ("/login.json", 429), ("/other", 200)] {
        assert_eq!(get(&edge, path, &[]).await.status, want, "{path}");
    }
}
