//! Good and bad staged rollouts during the faults, in a quarter of the runs with `config = "cp"`.
//!
//! 1. A version that answers 403 never leaves the first region.
//! 2. No good version is rolled back.
//! 3. In the end all edges have the version of the control plane, and rollouts still work.

use std::rc::Rc;
use std::time::Duration;

use meridian_config::control::consistency::{Consistency, Engine};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;
use turmoil::Sim;

use crate::client::{Answer, Ask};
use crate::cluster::{SHIELD, controls, edge, edges};
use crate::recorder::Recorder;
use crate::script::{TIMEOUT, is_over, to};

const SITE: &str = "/v1/config/site/shop";
const ROLLOUT: &str = "/v1/sites/shop/rollout";
const PAUSE: Duration = Duration::from_millis(200);
const CLIENTS_PER_EDGE: usize = 3;

pub(crate) fn has_rollouts(seed: u64, classes: Consistency) -> bool {
    classes.config == Engine::Cp && seed % 4 == 1
}

/// Starts the operator, and the clients of the site.
pub(crate) fn begin(sim: &mut Sim<'_>, recorder: &Rc<Recorder>, seed: u64) {
    sim.client("operator", change_site(Rc::clone(recorder), StdRng::seed_from_u64(seed)));
    let recorder = Rc::clone(recorder);
    sim.host("shoppers", move || {
        let recorder = Rc::clone(&recorder);
        async move {
            for name in edges().repeat(CLIENTS_PER_EDGE) {
                tokio::task::spawn_local(send_load(Rc::clone(&recorder), name));
            }
            std::future::pending().await
        }
    });
}

async fn get_page(name: &str) -> Option<Answer> {
    Ask::new("GET", &edge(name), "/shop").field("host", "shop.example").send(TIMEOUT).await
}

async fn send_load(recorder: Rc<Recorder>, name: &'static str) {
    loop {
        sleep(PAUSE / 4).await;
        if get_page(name).await.is_some_and(|page| page.status == 403) && name == SHIELD {
            return recorder.fault(format!("a bad rollout has reached {name}"));
        }
    }
}

fn build_site(status: u16, version: u32) -> Value {
    let rule = json!({"name": "all", "respond": {"status": status, "body": version.to_string()}});
    json!({"hosts": ["shop.example"], "origins": ["origin"], "rule": [rule]})
}

/// A good rollout can be recognized by its `tolerate`.
fn build_order(is_good: bool, version: u32) -> Value {
    let (status, tolerate) = if is_good { (200, 0.0) } else { (403, 0.5) };
    json!({"value": build_site(status, version), "stages": ["nrt", "fra"], "hold": "200ms",
        "tolerate": tolerate, "min_requests": 20})
}

async fn call(request: Ask) -> Option<Value> {
    request.send(TIMEOUT).await.filter(|answer| answer.status == 200).map(|answer| answer.json())
}

async fn read_state(recorder: &Recorder, replica: &str) -> Option<String> {
    let answer = to(replica, "GET", ROLLOUT).send(TIMEOUT).await;
    let rollout = answer.filter(|answer| matches!(answer.status, 200 | 404))?.json();
    recorder.moment(&format!(
        "rollout {} is {}: {}",
        rollout["id"], rollout["state"], rollout["reason"]
    ));
    if rollout["state"] == "rolled_back" && rollout["tolerate"] == 0.0 {
        recorder.fault(format!("a good rollout was rolled back: {rollout}"));
    }
    Some(rollout["state"].as_str().unwrap_or_default().to_owned())
}

async fn change_site(recorder: Rc<Recorder>, mut chance: StdRng) -> turmoil::Result {
    for version in 1.. {
        sleep(PAUSE).await;
        let replica = controls()[chance.random_range(0..controls().len())];
        read_state(&recorder, replica).await;
        let request = match chance.random_range(0..20) {
            _ if is_over() => break,
            0 => to(replica, "PUT", SITE).body(&json!({"value": build_site(200, version)})),
            1 => to(replica, "POST", format!("{ROLLOUT}/abort")).body(&json!({})),
            kind => to(replica, "POST", ROLLOUT).body(&build_order(kind % 2 == 0, version)),
        };
        call(request).await;
    }
    Ok(())
}

/// Call it after the recovery. If edges do not converge, the run exceeds its duration.
pub(crate) async fn check_end(recorder: &Recorder) {
    while !has_converged(recorder).await {
        sleep(PAUSE).await;
    }
    while call(to(controls()[0], "POST", ROLLOUT).body(&build_order(true, 0))).await.is_none() {
        sleep(PAUSE).await;
    }
    while !has_converged(recorder).await {
        sleep(PAUSE).await;
    }
}

async fn has_converged(recorder: &Recorder) -> bool {
    if read_state(recorder, controls()[0]).await.is_none_or(|state| state == "running") {
        return false;
    }
    let site = call(to(controls()[0], "GET", SITE)).await.unwrap_or_default();
    // Without the site, the origin answers with its first version.
    let version = site["value"]["rule"][0]["respond"]["body"].as_str().unwrap_or("0");
    for name in edges() {
        if get_page(name).await.is_none_or(|page| page.body != version) {
            recorder.moment(&format!("{name} does not have version {version} of the site yet"));
            return false;
        }
    }
    true
}
