//! The `Host` of active health checks.

use meridian_config::edge::Edge;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};

fn enable_checks(edge: &mut Edge) {
    edge.origin[0].health.path = Some("/healthz".to_owned());
    edge.origin[0].health.interval = timer(20);
}

#[tokio::test]
async fn checks_send_the_host_of_requests() {
    let rows = [
        ("default_host = 'www.example:80'", None, "www.example"),
        ("preserve_host = true\nhosts = ['shop.example']", None, "shop.example"),
        ("default_host = 'www.example:80'", Some("status.example"), "status.example"),
    ];
    for (keys, configured, want) in rows {
        let origin = ScriptedOrigin::start().await;
        origin.script("/healthz", ok("fine"));
        let _edge = EdgeProcess::start(&origin, |edge| {
            let site = format!("name = 'default'\ndefault = true\norigins = ['origin-1']\n{keys}");
            edge.site[0] = toml::from_str(&site).unwrap();
            edge.origin[0].health.host = configured.map(|host| host.parse().unwrap());
            enable_checks(edge);
        })
        .await;
        let check =
            eventually("a check arrives", WAIT_TIMEOUT, async || origin.requests("/healthz").pop())
                .await;
        assert_eq!(check.header("host"), Some(want), "{keys}");
    }
}

#[tokio::test]
async fn rejected_checks_name_the_keys_in_the_log() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/healthz", status(400));
    let mut edge = EdgeProcess::start(&origin, |edge| {
        enable_checks(edge);
        edge.origin[0].health.timeout = "1m".parse().unwrap();
    })
    .await;
    eventually("the log has the cause", WAIT_TIMEOUT, async || {
        edge.process()
            .stderr()
            .contains("status 400: see origin.health.path and host")
            .then_some(())
    })
    .await;
}
