//! Examples of the manual, pasted into a site as they are: none opens or shares a private page.

use std::fs;
use std::path::Path;

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

use crate::access::fixtures::{get, rule, site};
use crate::buckets::mock::MockS3;

/// The first block of TOML in the guide `name` that contains `text`.
pub(crate) fn find_example(name: &str, text: &str) -> String {
    let guides = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/manual/guides");
    let page = fs::read_to_string(guides.join(name).with_extension("md")).unwrap();
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("toml"));
    blocks.find(|block| block.contains(text)).unwrap().to_owned()
}

/// Sends a client's own value in each spelling of the `identity` headers, through the recipe whose
/// service is at `address`. The service names the user in the first header only.
async fn check_identity(address: &str, identity: &[&str]) {
    let (origin, service) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    origin.script_default(ok("page"));
    service.script_default(ok("").header(identity[0], "anna"));
    let mut recipe: toml::Table =
        find_example("authentication", address).replace(address, &service.url()).parse().unwrap();
    recipe["rule"][0]["forward_auth"].as_table_mut().unwrap().insert("timeout".into(), "1m".into());
    let edge = EdgeProcess::start(&origin, site(&recipe.to_string())).await;

    let mut spellings = Vec::new();
    for name in identity {
        spellings.extend(["-", "_", "."].map(|separator| name.replace('-', separator)));
    }
    let forged: Vec<_> = spellings.iter().map(|name| (name.as_str(), "root")).collect();
    for path in ["/open", "/staff/pay"] {
        assert_eq!(get(&edge, path, &forged).await.text(), "page");
        let seen = origin.all_requests().pop().unwrap();
        let passed: Vec<_> =
            spellings.iter().filter(|name| seen.header(name) == Some("root")).collect();
        assert!(passed.is_empty(), "{path}: {passed:?}");
    }
    assert_eq!(origin.all_requests().pop().unwrap().header(identity[0]), Some("anna"));
}

#[tokio::test]
async fn the_authelia_recipe_passes_no_identity_of_a_client() {
    let identity = ["remote-user", "remote-groups", "remote-email", "remote-name"];
    check_identity("http://127.0.0.1:9091", &identity).await;
}

#[tokio::test]
async fn the_oauth2_proxy_recipe_passes_no_identity_of_a_client() {
    let identity = [
        "x-auth-request-user",
        "x-auth-request-groups",
        "x-auth-request-email",
        "x-auth-request-preferred-username",
        "x-auth-request-access-token",
    ];
    check_identity("http://127.0.0.1:4180", &identity).await;
}

#[tokio::test]
async fn the_rule_for_google_caches_objects_but_no_private_page() {
    let (origin, s3) = (ScriptedOrigin::start().await, MockS3::start().await);
    origin.script_default(ok("cart").header("cache-control", "private, max-age=0"));
    let route = rule("/files/*", "origin = 's3://media/public'");
    let text = route + &find_example("buckets", "override_no_store") + &s3.format_table();
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    for _ in 0..2 {
        assert_eq!(get(&edge, "/cart", &[]).await.text(), "cart");
        assert_eq!(get(&edge, "/media/a.private", &[]).await.status, 200);
    }
    assert_eq!(origin.count("/cart"), 2);
    assert_eq!(s3.server.count("/media/public/a.private"), 1);
}

#[tokio::test]
async fn the_office_example_admits_only_the_office() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("admin"));
    let edge = EdgeProcess::start(&origin, |edge| {
        site(&find_example("authentication", "name = \"office\""))(edge);
        edge.geoip.header = Some("X-Country".to_owned());
    })
    .await;
    // The second address is that of a load balancer, which all clients may come from.
    for (address, want) in [("198.51.100.7", 403), ("10.0.0.5", 403), ("203.0.113.7", 200)] {
        let client = [("x-forwarded-for", address), ("x-country", "DE")];
        assert_eq!(get(&edge, "/admin/users", &client).await.status, want, "{address}");
    }
}
