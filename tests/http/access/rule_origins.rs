//! The origin of a rule serves other requests only if the site makes it a backup.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::ScriptedOrigin;

use crate::access::fixtures::{cacheable, check_edge, get, rule, site};

/// An edge with these origins, of which `origin-1` is down.
async fn start(down: &str, api: &ScriptedOrigin, origins: &str) -> EdgeProcess {
    api.script_default(cacheable("api"));
    EdgeProcess::in_front_of(down, |edge| {
        edge.peers.insert("api".parse().unwrap(), api.address().parse().unwrap());
        edge.origin.push(toml::from_str("name = 'api'").unwrap());
        site(&format!("{origins}\n{}", rule("/api/*", "origin = 'api'")))(edge);
    })
    .await
}

#[tokio::test]
async fn the_origin_of_a_rule_gets_no_other_path() {
    for origins in ["origins = ['origin-1', 'api']", "origins = ['origin-1', 'api']\nspread = true"]
    {
        let (down, api) = (reserve_port(), ScriptedOrigin::start().await);
        let edge = start(&bound_address(&down).to_string(), &api, origins).await;
        let login = format!("{}/login", edge.url());
        let posted = Client::request(Method::POST, &login, &[("cookie", "s=1")], "pw".into()).await;
        assert!(posted.status.is_server_error(), "{posted:?}");
        assert!(get(&edge, "/about", &[]).await.status.is_server_error());
        assert_eq!(get(&edge, "/api/a", &[]).await.text(), "api");
        assert_eq!(api.all_requests().len(), 1);
    }
}

#[tokio::test]
async fn a_backup_origin_serves_its_rule_and_is_a_failover() {
    let (down, api) = (reserve_port(), ScriptedOrigin::start().await);
    let origins = "origins = ['origin-1']\nbackup_origins = ['api']";
    let edge = start(&bound_address(&down).to_string(), &api, origins).await;
    for path in ["/api/a", "/about"] {
        assert_eq!(get(&edge, path, &[]).await.text(), "api", "{path}");
    }
}

#[tokio::test]
async fn check_names_the_origins_that_are_no_failover() {
    let folder = tempfile::tempdir().unwrap();
    for (origins, warns) in [("['web', 'api']", true), ("['api', 'web']", false)] {
        let text = format!(
            "[[site]]\nname = 's'\ndefault = true\norigins = {origins}\n\
             [[site.rule]]\nname = 'api'\norigin = 'api'\nwhen = {{ path = ['/api/*'] }}"
        );
        let ended = check_edge(folder.path(), &text, &[]).await;
        assert!(ended.status.success(), "{ended:?}");
        let warning = "site[0].origins[1] = \"api\": serves only the rules that name it";
        assert_eq!(ended.stdout.contains(warning), warns, "{ended:?}");
    }
}
