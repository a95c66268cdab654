//! The quiet period at the end of a run with a shield or a region cache: faults without any purge.
//! Steady purges would hide what goes wrong here, because each gives all edges a common position.
//!
//! 1. A site gets another origin while a parent lags. Afterwards no page of the old origin stays.
//! 2. The leader restarts, and then a parent.
//!
//! Before and after each of them, a page that a parent holds must cost no origin request.

use std::rc::Rc;
use std::time::Duration;

use http::HeaderValue;
use http::header::ETAG;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::{Answer, Ask};
use crate::cluster::{
    Broken, CHILD, NEW_ORIGIN, OLD_ORIGIN, PEER, SHIELD, controls, edge, edges, has_peer,
    has_stalls,
};
use crate::recorder::Recorder;
use crate::script::{TIMEOUT, to};

/// Time limit for the whole period, and for parents to be used again after a fault.
pub(crate) const QUIET: Duration = Duration::from_secs(90);
const RECOVERY: Duration = Duration::from_secs(20);

const HOST: &str = "quiet.example";
const PAUSE: Duration = Duration::from_millis(50);
/// Enough pages for each member of the region cache to own some.
const PAGES: u32 = 6;

#[derive(Clone, Copy)]
struct Hop {
    child: &'static str,
    parent: &'static str,
}

fn list_hops(seed: u64) -> Vec<Hop> {
    let mut hops = Vec::new();
    if has_stalls(seed) {
        hops.push(Hop { child: CHILD, parent: SHIELD });
    }
    if has_peer() {
        hops.extend([Hop { child: CHILD, parent: PEER }, Hop { child: PEER, parent: CHILD }]);
    }
    hops
}

/// Runs the quiet period. Call it after the last purge.
pub(crate) async fn check(recorder: &Rc<Recorder>, seed: u64, broken: Broken) {
    let hops = list_hops(seed);
    if hops.is_empty() || !recorder.faults.borrow().is_empty() {
        return;
    }
    let mut chance = StdRng::seed_from_u64(seed);
    let lagging = hops[chance.random_range(0..hops.len())];
    let restarted = hops[chance.random_range(0..hops.len())].parent;
    recorder.is_quiet.set(true);
    let steps = async {
        recorder.moment("the quiet period begins");
        put_site(&[OLD_ORIGIN]).await;
        wait_for_site(edges(), OLD_ORIGIN).await;
        check_hops(recorder, &hops, "the faults").await;
        replace_origin(recorder, lagging, broken).await;
        check_hops(recorder, &hops, "a site change").await;
        restart(recorder, find_leader().await).await;
        // A write succeeds only in the new incarnation. Edges do not get this key.
        put_register("quiet", &json!(0)).await;
        restart(recorder, restarted).await;
        wait_for_site(edges(), NEW_ORIGIN).await;
        check_hops(recorder, &hops, "an election and a restart").await;
    };
    if timeout(QUIET, steps).await.is_err() {
        recorder.fault(format!("the quiet period does not end within {QUIET:?}"));
    }
}

async fn get_page(name: &str, path: &str) -> Option<Answer> {
    let answer = Ask::new("GET", &edge(name), path).field("host", HOST).send(TIMEOUT).await;
    answer.filter(|answer| answer.status == 200)
}

/// Replaces the value of `key`. The tag keeps AP replicas from adding a sibling.
async fn put_register(key: &str, value: &Value) {
    let target = format!("/v1/config/{key}");
    loop {
        if let Some(old) = to(controls()[0], "GET", &target).send(TIMEOUT).await {
            let mut request = to(controls()[0], "PUT", &target).body(&json!({"value": value}));
            if let Some(tag) = old.headers.get(ETAG).and_then(|tag| tag.to_str().ok()) {
                request = request.field("if-match", tag);
            }
            if request.send(TIMEOUT).await.is_some_and(|answer| answer.status < 300) {
                return;
            }
        }
        sleep(PAUSE).await;
    }
}

/// Gives the site the origins at `ports`. Each edge answers `/origin` itself, with the first one.
async fn put_site(ports: &[u16]) {
    let address = turmoil::lookup("origin");
    let origins: Vec<_> = ports.iter().map(|port| format!("http://{address}:{port}")).collect();
    let rule = json!({"name": "origin", "when": {"path": ["/origin"]},
        "respond": {"status": 200, "body": ports[0].to_string()}});
    put_register("site/quiet", &json!({"hosts": [HOST], "origins": origins, "rule": [rule]})).await;
}

async fn wait_for_site(names: &[&str], port: u16) {
    for name in names {
        while get_page(name, "/origin").await.is_none_or(|page| page.body != port.to_string()) {
            sleep(PAUSE).await;
        }
    }
}

/// Requests all pages from the edges `names`, and describes those that are not from the new origin.
async fn list_old_pages(names: &[&'static str]) -> Vec<String> {
    let mut requests = JoinSet::new();
    for &name in names {
        for number in 0..PAGES {
            requests.spawn_local(async move {
                let body = get_page(name, &format!("/{number}")).await.map(|page| page.body);
                let is_new = body.as_ref().is_some_and(|body| *body == NEW_ORIGIN.to_string());
                (!is_new).then(|| format!("{name}/{number}: {body:?}"))
            });
        }
    }
    requests.join_all().await.into_iter().flatten().collect()
}

async fn replace_origin(recorder: &Recorder, hop: Hop, broken: Broken) {
    list_old_pages(edges()).await;
    recorder.moment(&format!("the origin changes while {} lags", hop.parent));
    controls().iter().for_each(|replica| turmoil::hold(*replica, hop.parent));
    let keeps_old = broken == Broken::OldOriginKept;
    put_site(if keeps_old { &[NEW_ORIGIN, OLD_ORIGIN] } else { &[NEW_ORIGIN] }).await;
    wait_for_site(&[hop.child], NEW_ORIGIN).await;
    list_old_pages(edges()).await;
    controls().iter().for_each(|replica| turmoil::release(*replica, hop.parent));
    wait_for_site(edges(), NEW_ORIGIN).await;
    let old = list_old_pages(edges()).await;
    if !old.is_empty() {
        recorder.fault(format!("pages of the replaced origin stay: {}", old.join(", ")));
    }
}

/// The leader; any replica if there is none.
pub(crate) async fn find_leader() -> &'static str {
    let status = to(controls()[0], "GET", "/v1/status").send(TIMEOUT).await;
    let status = status.map(|status| status.json()).unwrap_or_default();
    controls().iter().copied().find(|name| status["leader"] == *name).unwrap_or(controls()[0])
}

async fn restart(recorder: &Recorder, host: &'static str) {
    recorder.restart.set(Some(host));
    sleep(PAUSE).await;
}

/// Checks that each child gets hits from its parent again. Circuit breakers may delay that.
async fn check_hops(recorder: &Rc<Recorder>, hops: &[Hop], after: &'static str) {
    let mut checks = JoinSet::new();
    for &hop in hops {
        let recorder = Rc::clone(recorder);
        checks.spawn_local(async move {
            if timeout(RECOVERY, wait_for_parent_hit(&recorder, hop)).await.is_err() {
                let Hop { child, parent } = hop;
                recorder.fault(format!("{child} does not use the cache of {parent} after {after}"));
            }
        });
    }
    checks.join_all().await;
}

/// Requests new URLs from the parent and then from the child, until one is a hit at the parent and
/// has cost a single origin request.
async fn wait_for_parent_hit(recorder: &Recorder, hop: Hop) {
    let hit = format!("{}; hit", hop.parent);
    let is_hit = |status: &HeaderValue| status.to_str().is_ok_and(|status| status.contains(&hit));
    loop {
        let path = format!("/held/{}", recorder.moment(&format!("{} gets a page", hop.parent)));
        get_page(hop.parent, &path).await;
        let page = get_page(hop.child, &path).await;
        if page.is_some_and(|page| page.headers.get_all("cache-status").iter().any(is_hit))
            && recorder.fetches.borrow().get(&path) == Some(&1)
        {
            return;
        }
        sleep(PAUSE).await;
    }
}
