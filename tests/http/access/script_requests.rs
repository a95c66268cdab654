//! A script's request passes by HTML without a stated TTL, and shares everything else.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

use crate::access::fixtures::{get, site, start_shielded};

type Headers = &'static [(&'static str, &'static str)];

const BROWSER: Headers =
    &[("sec-fetch-dest", "document"), ("sec-fetch-mode", "navigate"), ("accept", "text/html")];
const WORKER: Headers = &[("sec-fetch-dest", "empty"), ("sec-fetch-mode", "navigate")];
const SCRIPTS: [Headers; 3] = [
    &[("sec-fetch-dest", "empty"), ("sec-fetch-mode", "cors"), ("x-part", "1")],
    &[("hx-request", "true"), ("x-part", "1")],
    &[("x-requested-with", "XMLHttpRequest"), ("x-part", "1")],
];
const LAST_RESORT: &str = "[[rule]]\nlast_resort = '1d'";

/// Below `/private`, a part has `no-store`, and below `/fresh` a TTL.
async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| match seen.header("x-part") {
        None => ok("page"),
        Some(_) if seen.path.starts_with("/private") => {
            ok("part").header("cache-control", "no-store")
        }
        Some(_) if seen.path.starts_with("/fresh") => {
            ok("part").header("cache-control", "max-age=60")
        }
        Some(_) => ok("part"),
    });
    origin
}

#[tokio::test]
async fn a_part_neither_replaces_nor_outdates_its_page() {
    let origin = start_origin().await;
    let [edge, shield] = start_shielded(&origin, "default_ttl = '1h'").await;
    for (number, script) in SCRIPTS.into_iter().enumerate() {
        assert_eq!(get(&edge, &format!("/plain/{number}"), script).await.text(), "part");
        for folder in ["plain", "private", "fresh"] {
            let path = &format!("/{folder}/{number}");
            assert_eq!(get(&edge, path, BROWSER).await.text(), "page", "{path}");
            assert_eq!(get(&edge, path, script).await.text(), "part", "{path}");
            for (node, client) in
                [(&edge, BROWSER), (&edge, WORKER), (&edge, &[]), (&shield, BROWSER)]
            {
                let reply = get(node, path, client).await;
                assert!(reply.is_hit() && reply.text() == "page", "{path}: {reply:?}");
            }
        }
    }
}

#[tokio::test]
async fn in_an_outage_everyone_gets_the_whole_page() {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, site(LAST_RESORT)).await;
    let paths = ["/plain", "/private", "/fresh"];
    for path in paths {
        get(&edge, path, BROWSER).await;
        assert_eq!(get(&edge, path, SCRIPTS[1]).await.text(), "part");
    }
    drop(origin);
    for path in paths {
        for client in [BROWSER, SCRIPTS[0]] {
            assert_eq!(get(&edge, path, client).await.text(), "page", "{path}");
        }
    }
}

#[tokio::test]
async fn scripts_share_data_stated_ttls_and_their_own_variants() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/data", ok("{}").header("content-type", "application/json"));
    origin.script("/stated", ok("page").header("cache-control", "max-age=60"));
    origin.script("/ruled", ok("page"));
    origin.script("/varied", ok("page").header("vary", "HX-Request"));
    let text = "default_ttl = '1h'\n[[rule]]\nwhen.path = ['/ruled']\nttl = '1h'";
    let edge = EdgeProcess::start(&origin, site(text)).await;
    for (path, first) in
        [("/data", BROWSER), ("/stated", BROWSER), ("/ruled", BROWSER), ("/varied", SCRIPTS[1])]
    {
        get(&edge, path, first).await;
        assert!(get(&edge, path, SCRIPTS[1]).await.is_hit(), "{path}");
    }
}
