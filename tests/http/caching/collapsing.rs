//! Request collapsing (RFC 9111 §4): which requests share a fetch.

use bytes::Bytes;
use http_body_util::BodyExt;
use meridian_config::edge::RangeFill;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::raw_h2::RawH2;
use meridian_tests::traffic::read_traffic;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinSet;

use crate::caching::shield::{Tiers, tiers};

/// Sends `count` concurrent requests.
fn crowd(edge: &EdgeProcess, path: &str, count: usize) -> JoinSet<Reply> {
    let mut crowd = JoinSet::new();
    for _ in 0..count {
        let url = format!("{}{path}", edge.url());
        crowd.spawn(async move { Client::get(&url).await });
    }
    crowd
}

async fn waits_for_origin(edge: &EdgeProcess, count: f64) {
    eventually("all have arrived", WAIT_TIMEOUT, async || {
        let load = Client::get(&format!("{}/metrics", edge.admin())).await;
        assert!(load.text().ends_with("# EOF\n"), "OpenMetrics");
        (edge.metric("edge_requests_in_flight").await >= count).then_some(())
    })
    .await;
}

#[tokio::test]
async fn concurrent_misses_reach_the_origin_once() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("body").header("cache-control", "max-age=60").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let crowd = crowd(&edge, "/a", 100);
    waits_for_origin(&edge, 100.0).await;
    gate.open();
    let replies = crowd.join_all().await;
    assert!(replies.iter().all(|reply| reply.status == 200 && reply.text() == "body"));
    let collapsed = replies.iter().filter(|reply| reply.cache_status().contains("; collapsed"));
    assert_eq!(collapsed.count(), 99);
    assert_eq!(origin.count("/a"), 1);
    eventually("all have ended", WAIT_TIMEOUT, async || {
        (edge.metric("edge_requests_in_flight").await == 0.0).then_some(())
    })
    .await;
}

/// The streams of such a client are not polled, so none of them may drive a shared fetch.
#[tokio::test]
async fn an_http2_leader_that_stops_reading_does_not_hold_up_followers() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("body").header("cache-control", "max-age=600").wait_for(&gate));
    origin.script("/b", ok("x".repeat(16 << 20)).header("cache-control", "max-age=600"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/b").await;
    // With windows of 1 GiB (a setting, then WINDOW_UPDATE) only the socket limits the edge.
    let mut leader = RawH2::connect(edge.url(), &[0, 4, 0x40, 0, 0, 0]).await;
    leader.send_frame(8, 0, 0, &[0x40, 0, 0, 0]).await;
    for (id, path) in [(1, "/a"), (3, "/b")] {
        let headers =
            [(":method", "GET"), (":scheme", "http"), (":authority", "h"), (":path", path)];
        leader
            .open_stream(
                id,
                &headers.map(|(name, value)| (name.as_bytes(), value.as_bytes())),
                true,
            )
            .await;
    }
    eventually("the fetch", WAIT_TIMEOUT, async || (origin.count("/a") > 0).then_some(())).await;
    let followers = crowd(&edge, "/a", 3);
    // Each frame wakes the connection, which fills whatever room its buffers still have.
    for _ in 0..10 {
        leader.send_frame(8, 0, 0, &[0, 0, 0, 1]).await;
        waits_for_origin(&edge, 5.0).await;
    }
    gate.open();
    for reply in followers.join_all().await {
        assert!(reply.text() == "body" && reply.cache_status().contains("; collapsed"));
    }
    assert!(edge.metric("edge_requests_in_flight").await >= 1.0, "the leader was not cut off");
}

#[tokio::test]
async fn followers_read_while_the_body_arrives() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let slow = ok("first").header("cache-control", "max-age=60").then_wait_for(&gate, "second");
    origin.script("/a", slow);
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut bodies = Vec::new();
    for _ in 0..3 {
        let mut client = Client::http1(edge.url()).await.unwrap();
        let mut body = client.send_streaming(get("/a")).await.unwrap().into_body();
        let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(first, Bytes::from("first"), "the origin has not sent more yet");
        bodies.push((client, body));
    }
    gate.open();
    for (_client, body) in bodies {
        assert_eq!(body.collect().await.unwrap().to_bytes(), Bytes::from("second"));
    }
    let cached = edge.get("/a").await;
    assert_eq!((cached.is_hit(), cached.text()), (true, "firstsecond"));
    assert_eq!(origin.count("/a"), 1);
}

#[tokio::test]
async fn private_answers_are_not_shared_and_do_not_queue() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let answer = ok("mine").header("cache-control", "private").wait_for(&gate);
    origin.script("/a", answer);
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let first = crowd(&edge, "/a", 10);
    waits_for_origin(&edge, 10.0).await;
    eventually("the one fetch", WAIT_TIMEOUT, async || (origin.count("/a") > 0).then_some(()))
        .await;
    assert_eq!(origin.count("/a"), 1, "nobody can know yet that it may not be shared");
    gate.open();
    first.join_all().await;
    assert_eq!(origin.count("/a"), 10, "each got an answer of its own");

    let gate = Gate::closed();
    origin.script("/a", ok("mine").header("cache-control", "private").wait_for(&gate));
    let second = crowd(&edge, "/a", 10);
    eventually("all ask at once", WAIT_TIMEOUT, async || (origin.count("/a") == 20).then_some(()))
        .await;
    gate.open();
    second.join_all().await;
}

#[tokio::test]
async fn pages_without_a_ttl_are_not_shared() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let policies = ["no-cache", "public, no-cache, max-age=60", "max-age=0, must-revalidate"];
    let pairs = [["anna", "bert"], ["anna", ""], ["", "bert"], ["", ""]];
    let cases = policies.into_iter().flat_map(|policy| pairs.map(|users| (policy, users)));
    for (number, (policy, users)) in cases.enumerate() {
        let path = format!("/{number}");
        for state in ["cold", "cached"] {
            let gate = Gate::closed();
            let held = gate.clone();
            origin.script_fn(&path, move |seen: &ReceivedRequest| {
                let user = seen.header("cookie").unwrap_or_default().replace("session=", "");
                let etag = format!("\"page-{user}\"");
                let is_current = seen.header("if-none-match") == Some(etag.as_str());
                let response = if is_current { status(304) } else { ok(user) };
                response.header("cache-control", policy).header("etag", &etag).wait_for(&held)
            });
            let before = origin.count(&path);
            let mut visits = JoinSet::new();
            for user in users {
                let url = format!("{}{path}", edge.url());
                visits.spawn(async move {
                    let cookie = format!("session={user}");
                    let header = (!user.is_empty()).then_some(("cookie", cookie.as_str()));
                    (user, Client::get_with(&url, header.as_slice()).await)
                });
                let has_leader = async || (origin.count(&path) > before).then_some(());
                eventually("the first fetch", WAIT_TIMEOUT, has_leader).await;
            }
            waits_for_origin(&edge, 2.0).await;
            if state == "cached" {
                let is_parallel = async || (origin.count(&path) == before + 2).then_some(());
                eventually("no client waits for another", WAIT_TIMEOUT, is_parallel).await;
            }
            gate.open();
            for (user, reply) in visits.join_all().await {
                assert_eq!(reply.text(), user, "{policy}, {state}, {users:?}");
            }
            assert_eq!(origin.count(&path) - before, 2, "{policy}, {state}, {users:?}");
            let is_idle =
                async || (edge.metric("edge_requests_in_flight").await == 0.0).then_some(());
            eventually("all have ended", WAIT_TIMEOUT, is_idle).await;
        }
    }
}

/// The name of a user, in four letters. A range must start at the first.
fn answer_with_user(seen: &ReceivedRequest) -> Script {
    let user = seen.header("cookie").unwrap().replace("session=", "");
    let etag = format!("\"{user}\"");
    let response = match seen.header("range") {
        None => ok(user),
        Some(range) => {
            let last = if range == "bytes=0-1" { 1 } else { 3 };
            let part = status(206).body(Bytes::from(user).slice(..=last));
            part.header("content-range", &format!("bytes 0-{last}/4"))
        }
    };
    response.header("cache-control", "no-cache").header("etag", &etag)
}

#[tokio::test]
async fn shields_and_ranges_share_no_page_without_a_ttl() {
    for fill in [RangeFill::Whole, RangeFill::Slices, RangeFill::Pass] {
        let nodes = tiers(|edge| edge.site[0].range_fill = Some(fill)).await;
        let Tiers { origin, shield, child, .. } = &nodes;
        // The edges of both users, and the edge at which they meet.
        let routes = [[child, child, child], [child, shield, shield], [shield, child, shield]];
        let cases = routes.into_iter().flat_map(|route| [(route, false), (route, true)]);
        for (number, ([first, second, common], is_range)) in cases.enumerate() {
            let path = format!("/{number}");
            let gate = Gate::closed();
            let held = gate.clone();
            origin.script_fn(&path, move |seen| answer_with_user(seen).wait_for(&held));
            let mut visits = JoinSet::new();
            for (edge, cookie, want) in [
                (first, "session=anna", if is_range { "an" } else { "anna" }),
                (second, "session=bert", if is_range { "be" } else { "bert" }),
            ] {
                let url = format!("{}{path}", edge.url());
                let mut headers = vec![("cookie", cookie)];
                headers.extend(is_range.then_some(("range", "bytes=0-1")));
                visits.spawn(async move { (want, Client::get_with(&url, &headers).await) });
                let has_leader = async || (origin.count(&path) > 0).then_some(());
                eventually("the first fetch", WAIT_TIMEOUT, has_leader).await;
            }
            waits_for_origin(common, 2.0).await;
            gate.open();
            for (want, reply) in visits.join_all().await {
                assert_eq!(reply.text(), want, "{fill:?} {path}");
            }
        }
    }
}

#[tokio::test]
async fn followers_of_another_variant_fetch_their_own() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let held = gate.clone();
    origin.script_fn("/a", move |seen: &ReceivedRequest| {
        ok(seen.header("x-plan").unwrap_or_default().to_owned())
            .header("cache-control", "max-age=60")
            .header("vary", "X-Plan")
            .wait_for(&held)
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut crowd = JoinSet::new();
    for n in 0..30 {
        let (url, plan) = (format!("{}/a", edge.url()), ["free", "paid", "team"][n % 3]);
        crowd.spawn(async move { (plan, Client::get_with(&url, &[("x-plan", plan)]).await) });
    }
    waits_for_origin(&edge, 30.0).await;
    gate.open();
    for (plan, reply) in crowd.join_all().await {
        assert_eq!(reply.text(), plan);
    }
    assert_eq!(origin.count("/a"), 3, "one fetch for each variant");
}

#[tokio::test]
async fn followers_with_their_own_variant_ignore_answers_without_vary() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let answer = |age: &'static str, gate: Gate| {
        move |seen: &ReceivedRequest| {
            let lasting = "max-age=60, must-revalidate";
            let answer = ok("image").header("cache-control", lasting).header("age", age);
            let answer = answer.header("etag", &format!("\"{age}\"")).wait_for(&gate);
            match seen.header("origin") {
                Some(from) => answer.header("vary", "Origin").header("x-allowed", from),
                None => answer,
            }
        }
    };
    let open = Gate::closed();
    open.open();
    origin.script_fn("/a", answer("60", open));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let url = format!("{}/a", edge.url());
    let shop = [("origin", "https://shop")];
    Client::get_with(&url, &shop).await;
    edge.get("/a").await; // both are stored and stale

    origin.script_fn("/a", answer("0", gate.clone()));
    let leader = crowd(&edge, "/a", 1);
    eventually("it leads", WAIT_TIMEOUT, async || (origin.count("/a") == 3).then_some(())).await;
    let mut followers = JoinSet::new();
    for _ in 0..5 {
        let url = url.clone();
        followers.spawn(async move { Client::get_with(&url, &shop).await });
    }
    waits_for_origin(&edge, 6.0).await;
    gate.open();
    assert_eq!(leader.join_all().await[0].header("x-allowed"), None);
    for reply in followers.join_all().await {
        assert_eq!(reply.header("x-allowed"), Some("https://shop"));
    }
    assert_eq!(origin.count("/a"), 4, "one fetch for each variant");
}

#[tokio::test]
async fn followers_of_a_failure_send_their_own_requests() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", status(500).body("broken").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let crowd = crowd(&edge, "/a", 20);
    waits_for_origin(&edge, 20.0).await;
    gate.open();
    let replies = crowd.join_all().await;
    assert!(replies.iter().all(|reply| reply.status == 500 && reply.body == "broken"));
    assert_eq!(origin.count("/a"), 20);
}

#[tokio::test]
async fn a_shared_failure_is_no_hit() {
    let origin = ScriptedOrigin::start().await;
    let stale =
        ok("old").header("cache-control", "max-age=1, stale-if-error=600").header("age", "90");
    origin.script("/stale", stale);
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].negative = Some([].into())).await;
    edge.get("/stale").await;
    let gate = Gate::closed();
    let crowds = [("/stale", 200), ("/new", 500)].map(|(path, want)| {
        origin.script(path, status(500).wait_for(&gate));
        (crowd(&edge, path, 5), want)
    });
    waits_for_origin(&edge, 10.0).await;
    gate.open();
    for (crowd, want) in crowds {
        assert!(crowd.join_all().await.iter().all(|reply| reply.status == want));
    }
    let totals = &read_traffic(edge.admin(), "").await["totals"];
    assert_eq!([&totals["hits"], &totals["causes"]["failed"]], [0, 10], "{totals}");
}

#[tokio::test]
async fn fetches_continue_without_their_first_client() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("body").header("cache-control", "max-age=60").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let leader = crowd(&edge, "/a", 1);
    eventually("the fetch began", WAIT_TIMEOUT, async || (origin.count("/a") == 1).then_some(()))
        .await;
    drop(leader);
    gate.open();
    eventually("it is stored all the same", WAIT_TIMEOUT, async || {
        edge.get("/a").await.cache_status().starts_with("fra-1; hit").then_some(())
    })
    .await;
    assert_eq!(origin.count("/a"), 1);
}

#[tokio::test]
async fn large_bodies_reach_all_readers_unstored() {
    let large = Bytes::from(vec![b'x'; 3 << 20]);
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    // Its length is not announced, so the edge must count its bytes.
    let answer = ok(large.clone()).header("cache-control", "max-age=60");
    origin.script("/a", answer.then_wait_for(&gate, "end"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.cache.max_body = meridian_config::units::ByteSize::mib(1);
    })
    .await;
    let crowd = crowd(&edge, "/a", 3);
    waits_for_origin(&edge, 3.0).await;
    gate.open();
    for reply in crowd.join_all().await {
        assert_eq!(reply.body.len(), large.len() + 3);
    }
    let store = eventually("the body is released", WAIT_TIMEOUT, async || {
        let store = Client::get(&format!("{}/v1/store", edge.admin())).await.json();
        (store["in_flight_bytes"] == 0).then_some(store)
    })
    .await;
    assert_eq!(store["urls"], 0);
}

#[tokio::test]
async fn bodies_beyond_the_in_flight_limit_pass_through() {
    const ROOM: usize = 64 << 10;
    let origin = ScriptedOrigin::start().await;
    let (held, open) = (Gate::closed(), Gate::closed());
    open.open();
    let answer = |body: Vec<u8>| ok(body).header("cache-control", "max-age=60");
    origin.script("/held", answer(vec![b'x'; ROOM]).then_wait_for(&held, ""));
    // Its length is not announced, so the edge must count its bytes.
    origin.script("/a", answer(vec![b'x'; 5 * ROOM]).then_wait_for(&open, "end"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.cache.in_flight = meridian_config::units::ByteSize::kib(64);
    })
    .await;
    let holding = crowd(&edge, "/held", 1);
    eventually("there is no room", WAIT_TIMEOUT, async || {
        (edge.metric("edge_in_flight_bytes").await == ROOM as f64).then_some(())
    })
    .await;
    for round in 1..=10 {
        let reply = edge.get("/a").await;
        assert_eq!(reply.body.len(), 5 * ROOM + 3, "round {round}");
        assert_eq!(origin.count("/a"), round);
    }
    held.open();
    assert_eq!(holding.join_all().await[0].body.len(), ROOM);
    edge.get("/a").await;
    let again = edge.get("/held").await;
    assert!(again.cache_status().starts_with("fra-1; hit"), "{}", again.cache_status());
    assert_eq!(edge.metric("edge_in_flight_bytes").await, 0.0);
}

#[tokio::test]
async fn one_private_answer_does_not_prevent_storing() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let scope = if seen.header("cookie").is_some() { "private" } else { "max-age=60" };
        ok("page").header("cache-control", scope)
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    Client::get_with(&format!("{}/a", edge.url()), &[("cookie", "session=1")]).await;
    let first = edge.get("/a").await;
    assert!(first.cache_status().contains("; stored"), "{}", first.cache_status());
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; hit"));
    assert_eq!(origin.count("/a"), 2);
}
