//! Which response replaces a failure, and for how long the failure is remembered.

use meridian_config::control_loss::ControlLoss;
use meridian_config::units::HumanDuration;
use meridian_tests::client::Client;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};

use crate::access::mismatches::Mismatches;
use crate::caching::origin_file::{File, bytes};
use crate::caching::purges::{Followed, followed};
use crate::origin_failures::outage::withdrawal::{NO_RULES, STALE, enable_slices, start_edge};
use crate::origin_failures::outage::{Headers, LAST_RESORT, get_with, page};

#[tokio::test]
async fn a_5xx_is_remembered_for_clients_that_get_a_copy() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, LAST_RESORT, |edge| {
        edge.site[0].failure_ttl = Some(HumanDuration::secs(3_600));
    })
    .await;
    let pages: [(_, Option<Headers<'_>>); 3] =
        [("uncached", None), ("stale", Some(STALE)), ("copy", Some(&[]))];
    let mut wrong = Mismatches::default();
    for (kind, old) in pages {
        for (code, cache_control) in
            [(500, "no-store"), (500, "no-cache"), (502, "private"), (503, "no-store")]
        {
            let path = format!("/{kind}/{code}/{cache_control}");
            if let Some(headers) = old {
                origin.script(&path, page("old", headers));
                edge.get(&path).await;
            }
            origin.script(&path, status(code).header("cache-control", cache_control).body("trace"));
            edge.get(&path).await;
            let before = origin.count(&path);
            for _ in 0..5 {
                let reply = edge.get(&path).await;
                assert_eq!(reply.status, if old.is_some() { 200 } else { code }, "{path}");
            }
            let gets_origins_page = edge.get(&path).await.text() == "trace";
            let want = (old.is_none(), old.is_none());
            wrong.compare(&path, (origin.count(&path) - before >= 6, gets_origins_page), want);
            wrong.compare(&path, origin.count(&path) == before, old.is_some());
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_5xx_on_an_uncacheable_page_locks_out_no_client() {
    let origin = ScriptedOrigin::start().await;
    let failure_ttl = Some(HumanDuration::secs(3_600));
    let edge = start_edge(&origin, NO_RULES, |edge| edge.site[0].failure_ttl = failure_ttl).await;
    let private = || page("page", &[("cache-control", "private")]);
    origin.script("/", private());
    edge.get("/").await;
    origin.script("/", status(500));
    edge.get("/").await;
    origin.script("/", private());
    assert_eq!(edge.get("/").await.text(), "page");
    assert_eq!(get_with(&edge, "/", &[("cookie", "session=a")]).await.text(), "page");
}

#[tokio::test]
async fn a_remembered_5xx_expires() {
    let origin = ScriptedOrigin::start().await;
    let failure_ttl = Some(HumanDuration::millis(100));
    let edge = start_edge(&origin, NO_RULES, |edge| edge.site[0].failure_ttl = failure_ttl).await;
    origin.script("/", status(500));
    assert_eq!(edge.get("/").await.status, 500);
    origin.script("/", ok("page"));
    eventually("the page is back", WAIT_TIMEOUT, async || {
        (edge.get("/").await.text() == "page").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_5xx_for_one_user_is_not_remembered_for_others() {
    let origin = ScriptedOrigin::start().await;
    let failure_ttl = Some(HumanDuration::secs(3_600));
    let edge = start_edge(&origin, NO_RULES, |edge| edge.site[0].failure_ttl = failure_ttl).await;
    for name in ["cookie", "authorization", "x-api-key"] {
        let path = format!("/{name}");
        origin.script_fn(&path, move |seen| seen.header(name).map_or(ok("page"), |_| status(500)));
        assert_eq!(get_with(&edge, &path, &[(name, "a=broken")]).await.status, 500);
        assert_eq!(edge.get(&path).await.text(), "page", "{name}");
    }
}

#[tokio::test]
async fn clients_with_cookies_get_the_anonymous_copy_despite_vary() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, LAST_RESORT, |_| {}).await;
    let pages: [(_, Headers<'_>); 3] = [
        ("/bare", &[]),
        ("/no-cache", &[("cache-control", "no-cache"), ("etag", "\"1\"")]),
        ("/stale", STALE),
    ];
    for (path, headers) in pages {
        origin.script_fn(path, move |seen| {
            let body = seen.header("cookie").unwrap_or("anonymous");
            page(body, headers).header("vary", "Cookie, Accept-Language")
        });
        edge.get(path).await;
        get_with(&edge, path, &[("cookie", "session=anna")]).await;
    }
    drop(origin);
    let consent = ("cookie", "consent=yes");
    let mut wrong = Mismatches::default();
    for (path, _) in pages {
        let reply = get_with(&edge, path, &[consent]).await;
        wrong.compare(path, (reply.status.as_u16(), reply.text() == "anonymous"), (200, true));
        let german = get_with(&edge, path, &[consent, ("accept-language", "de")]).await;
        wrong.compare(format!("{path} in another language"), german.status.as_u16(), 502);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn slices_obey_the_limit_on_control_lag() {
    let Followed { origin, replica, edge, home: _home } = followed(|edge| {
        enable_slices(edge);
        edge.site[0].control_loss = ControlLoss::Revalidate;
        edge.site[0].max_control_lag = timer(5_000); // an edge that lags caches no slices
        edge.site[0].failure_ttl = Some(HumanDuration::secs(0));
        edge.origin[0].breaker.enabled = Some(false);
    })
    .await;
    let rows = [
        ("/must-revalidate", "max-age=600, must-revalidate"),
        ("/s-maxage", "s-maxage=600"),
        ("/no-stale-if-error", "max-age=600, stale-if-error=0"),
    ];
    let range = [("range", "bytes=0-9")];
    for (path, cache_control) in rows {
        File::at(&origin, path, bytes(300_000, 1), "\"1\"").says("cache-control", cache_control);
        assert_eq!(edge.get(path).await.status, 200);
    }
    File::at(&origin, "/may-be-stale", bytes(300_000, 1), "\"1\"")
        .says("cache-control", "max-age=600");
    let cached = edge.get("/may-be-stale").await;
    replica.down(true);
    eventually("the edge lags", WAIT_TIMEOUT, async || {
        let explained = Client::get(&format!("{}/v1/explain?url=/", edge.admin())).await.json();
        (explained["purges"]["control"]["lagging"] == true).then_some(())
    })
    .await;
    origin.script("/may-be-stale", status(503));
    let stale = edge.get("/may-be-stale").await;
    assert_eq!((stale.status.as_u16(), stale.body == cached.body), (200, true));
    assert_eq!(get_with(&edge, "/may-be-stale", &range).await.status, 206);

    let mut wrong = Mismatches::default();
    // These files are fresh, but the edge may have missed their purges.
    for (path, _) in rows {
        origin.script(path, status(503));
        for headers in [&range[..], &[]] {
            wrong.compare(path, get_with(&edge, path, headers).await.status.as_u16(), 503);
        }
        File::at(&origin, path, bytes(300_000, 2), "\"2\"");
        wrong.compare(path, get_with(&edge, path, &range).await.body, bytes(10, 2));
    }
    wrong.assert_none();
}
