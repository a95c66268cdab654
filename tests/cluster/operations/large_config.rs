//! Large configurations: long lists of networks, many sites, included files, bounded metrics.

use std::fs;
use std::net::Ipv4Addr;

use bytes::Bytes;
use http::Method;
use meridian_config::edge::metrics::Metrics;
use meridian_config::edge::{Site, Upstream};
use meridian_config::network::Network;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

fn site(name: &str) -> String {
    format!("name = '{name}'\nhosts = ['{name}.example']\norigins = ['origin-1']\n")
}

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    origin
}

async fn get_status(edge: &EdgeProcess, site: &str) -> u16 {
    let host = format!("{site}.example");
    Client::get_with(&format!("{}/", edge.url()), &[("host", &host)]).await.status.as_u16()
}

async fn reload(edge: &EdgeProcess) -> Reply {
    Client::request(Method::POST, &format!("{}/v1/reload", edge.admin()), &[], Bytes::new()).await
}

/// Replaces an included file in one step.
fn write(edge: &EdgeProcess, name: &str, text: &str) {
    fs::write(edge.home().join("new"), text).unwrap();
    fs::rename(edge.home().join("new"), edge.home().join(name)).unwrap();
}

#[tokio::test]
async fn denies_a_long_list_of_networks() {
    let count = choose_size(12_000, 100_000);
    let address = |offset: u32| Ipv4Addr::from(0x0a00_0000 + offset).to_string();
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        // Every other address from 10.0.0.0 on, so that none are merged.
        let addresses = (0..count).map(|index| address(2 * index));
        let deny: Vec<Network> = addresses.map(|one| one.parse().unwrap()).collect();
        let rule = json!({"name": "block", "networks": {"deny": deny}});
        edge.site[0].rule.push(serde_json::from_value(rule).unwrap());
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
    })
    .await;
    let rows = [(0, 403), (count + 1, 200), (2 * count - 2, 403), (2 * count, 200)];
    for (offset, want) in rows {
        let client = address(offset);
        let reply = Client::get_with(edge.url(), &[("x-forwarded-for", &client)]).await;
        assert_eq!(reply.status, want, "{client}");
    }
    let explained = Client::get(&format!("{}/v1/explain?url=/", edge.admin())).await;
    let rest = format!("and {} more", count - 20);
    assert!(explained.text().contains(&rest), "{}", explained.body.len());
}

#[tokio::test]
async fn serves_many_sites_with_bounded_metrics() {
    let count = choose_size(1_100, 10_000); // the first 1,000 have their own metrics
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        let first: Site = toml::from_str(&site("s")).unwrap();
        let sites = (0..count).map(|index| Site {
            name: format!("s{index}").parse().unwrap(),
            hosts: vec![format!("s{index}.example").parse().unwrap()],
            ..first.clone()
        });
        edge.site = sites.collect();
    })
    .await;
    for (index, want) in [(0, 200), (1_050, 200), (count - 1, 200), (count, 421)] {
        let site = &format!("s{index}");
        assert_eq!(get_status(&edge, site).await, want, "{site}");
    }
    let metrics = Client::get(&format!("{}/metrics", edge.admin())).await;
    let errors = metrics.text().lines().filter(|line| line.starts_with("edge_server_errors_total"));
    assert_eq!(errors.count(), 1_001);
    for line in ["{site=\"s0\",cache=\"uri-miss\"} 1\n", "{site=\"_other\",cache=\"uri-miss\"} 2\n"]
    {
        assert!(metrics.text().contains(&format!("edge_requests_total{line}")), "{line}");
    }
}

#[tokio::test]
async fn a_reload_and_watch_reread_included_files() {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site.clear();
        edge.include = vec!["*.site".into()];
    })
    .await;
    write(&edge, "a.site", &format!("[[site]]\n{}", site("a")));
    assert_eq!(reload(&edge).await.json()["applied"], json!(["site.a"]));
    assert_eq!(get_status(&edge, "a").await, 200);

    write(&edge, "b.site", &format!("[[site]]\n{}hsts = '999d'", site("b")));
    let refused = reload(&edge).await.json();
    let rule = format!("must be at most 730d (line 5 of {}/b.site)", edge.home().display());
    assert_eq!(refused["violations"][0]["rule"], rule, "{refused}");
    assert_eq!(get_status(&edge, "b").await, 421);

    let main = fs::read_to_string(edge.home().join("edge.toml")).unwrap();
    write(&edge, "b.site", &format!("[[site]]\n{}", site("b")));
    write(&edge, "edge.toml", &main.replace("watch = false", "watch = true"));
    assert_eq!(reload(&edge).await.status, 200);
    // The second round cannot be caused by the change of the main file.
    for name in ["a", "b"] {
        fs::remove_file(edge.home().join(format!("{name}.site"))).unwrap();
        let is_removed = async || (get_status(&edge, name).await == 421).then_some(());
        eventually("the site is removed", WAIT_TIMEOUT, is_removed).await;
    }
}

#[tokio::test]
async fn overflow_metrics_keep_totals_and_report_the_worst_state() {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.include = vec!["*.site".into()];
        edge.metrics = Some(Metrics { max_label_values: 1.try_into().unwrap() });
        for name in ["origin-2", "origin-3"] {
            edge.peers.insert(name.parse().unwrap(), origin.address().parse().unwrap());
            edge.origin.push(Upstream { name: name.parse().unwrap(), ..edge.origin[0].clone() });
        }
    })
    .await;
    let limit = "[[site.rule]]\nname = 'r'\nrate_limits = [{ rate = '1/h', burst = 1 }]";
    for name in ["a", "b"] {
        write(&edge, &format!("{name}.site"), &format!("[[site]]\n{}{limit}", site(name)));
    }
    let reloaded = reload(&edge).await;
    assert_eq!(reloaded.status, 200, "{reloaded:?}");
    for (site, want) in [("any", 200), ("a", 200), ("a", 429), ("b", 200), ("b", 429)] {
        assert_eq!(get_status(&edge, site).await, want, "{site}");
    }
    let breaker = format!("{}/v1/origins/origin-3/breaker", edge.admin());
    assert_eq!(Client::put_json(&breaker, r#"{"state":"open"}"#, None).await.status, 200);
    let is_counted = async || {
        let count = edge.metric("edge_request_duration_seconds_count").await;
        (count >= 5.0).then_some(())
    };
    eventually("all responses are counted", WAIT_TIMEOUT, is_counted).await;

    fs::remove_file(edge.home().join("b.site")).unwrap();
    assert_eq!(reload(&edge).await.status, 200);
    let metrics = Client::get(&format!("{}/metrics", edge.admin())).await;
    for line in [
        r#"edge_responses_total{site="default",status="2xx"} 1"#,
        r#"edge_responses_total{site="_other",status="2xx"} 2"#,
        r#"edge_request_duration_seconds_count{site="_other",cache="miss"} 4"#,
        r#"edge_limit_refusals_total{site="_other",limit="_other",reason="rate"} 2"#,
        r#"edge_breaker_state{upstream="origin-1",state="closed"} 1"#,
        r#"edge_breaker_state{upstream="_other",state="closed"} 0"#,
        r#"edge_breaker_state{upstream="_other",state="open"} 1"#,
    ] {
        assert!(metrics.text().lines().any(|found| found == line), "{line}\n{}", metrics.text());
    }
    assert!(!metrics.text().contains("site=\"a\"") && !metrics.text().contains("origin-2"));
}
