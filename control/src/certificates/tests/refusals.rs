//! CAs that are busy, reject names, or demand an external account.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use meridian_control_tls::site_tls::SiteCertificate;
use meridian_control_wire::replica_status::CertificateStatus;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{DAY, HOUR, World};
use crate::certificates::binding::{AccountBinding, read_hmac_key};
use crate::certificates::mock_ca::{DIRECTORY, reply};
use crate::certificates::records::{Order, read_sites};
use crate::certificates::status::build_status;

fn problem(status: u16, kind: &str, mut more: Value) -> Response<Full<Bytes>> {
    more["type"] = format!("urn:ietf:params:acme:error:{kind}").into();
    reply(status, &more, "")
}

impl World {
    pub(super) fn put_hosts(&self, hosts: &[impl serde::Serialize]) {
        self.put("site/shop", json!({"certificate": "acme", "hosts": hosts}));
    }

    pub(super) fn certified(&self) -> Vec<String> {
        self.read::<SiteCertificate>("tls/cert/shop").unwrap().names
    }

    pub(super) fn status(&self) -> CertificateStatus {
        let [sites, tls] =
            ["site/", "tls/"].map(|prefix| super::AcmeStore::registers(&self.board, prefix));
        let (name, site) =
            read_sites(&self.seals, DIRECTORY, "", &sites, &tls).pop_first().unwrap();
        build_status(name, site, self.leader(&self.seals).ca.validation())
    }

    /// Rejects orders with these names, as Boulder does. Returns the count of rejections.
    pub(super) fn reject(&self, names: &'static [&'static str]) -> Arc<AtomicU64> {
        let count = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&count);
        *self.ca.intercept.lock() = Box::new(move |_, payload| {
            let is_bad = |one: &&Value| names.contains(&one["value"].as_str().unwrap());
            let bad: Vec<_> = payload["identifiers"].as_array()?.iter().filter(is_bad).collect();
            let detail = format!("Cannot issue for {}", bad.first()?["value"]);
            let parts = bad.iter().filter(|_| bad.len() > 1).map(|one| json!({"identifier": one}));
            let more = json!({"detail": detail, "subproblems": parts.collect::<Vec<_>>()});
            counted.fetch_add(1, Ordering::Relaxed);
            Some(problem(400, "rejectedIdentifier", more))
        });
        count
    }
}

#[tokio::test]
async fn waits_for_retry_after_and_keeps_the_order() {
    let rows = [
        ("/new", 429, Some("7200"), 2 * HOUR),
        ("/nonce", 503, Some("600"), 600),
        ("/challenge/0", 503, Some("1"), 60),
        ("/challenge/0", 429, None, 60),
        ("/finalize/0", 429, Some("99999999"), DAY),
    ];
    for (busy, status, retry_after, want) in rows {
        let world = World::new(true, |_| ());
        let times = Arc::new(Mutex::new(Vec::new()));
        let (seen, board) = (Arc::clone(&times), Arc::clone(&world.board));
        let refusals = if retry_after.is_some() { 2 } else { 1 };
        *world.ca.intercept.lock() = Box::new(move |path, _| {
            let mut seen = seen.lock();
            seen.extend((path == busy).then(|| board.now()));
            let mut response = problem(status, "rateLimited", json!({}));
            if let Some(value) = retry_after {
                response.headers_mut().insert("retry-after", value.parse().unwrap());
            }
            (path == busy && seen.len() <= refusals).then_some(response)
        });
        world.pass(2 * want + 600).await;
        assert_eq!((world.ca.issued(), world.ca.orders().len()), (1, 1), "{busy}");
        for pair in times.lock()[..=refusals].windows(2) {
            assert!((want..want + 10).contains(&(pair[1] - pair[0])), "{busy}: {pair:?}");
        }
    }
}

#[tokio::test]
async fn retries_more_often_as_the_expiry_nears() {
    let world = World::new(true, |ca| ca.lifetime = 160 * HOUR);
    world.pass(60).await;
    *world.ca.refuses.lock() = Some("dns");
    world.pass(159 * HOUR).await;
    let orders = world.ordered_at();
    let is_gentle = |pair: &[u64]| pair[1] - pair[0] >= 900;
    assert!(orders[3..].windows(2).all(is_gentle), "{orders:?}");
    *world.ca.refuses.lock() = None;
    world.pass(HOUR / 2).await;
    assert_eq!(world.ca.issued(), 2, "{orders:?}");
}

#[tokio::test]
async fn orders_again_without_rejected_names() {
    for bad in [&["nas.lan"][..], &["nas.lan", "shop.test"]] {
        let world = World::new(true, |_| ());
        world.put_hosts(&[bad, &["a.example", "s.lan"]].concat());
        let rejections = world.reject(bad);
        world.pass(30).await;
        assert_eq!(world.certified(), ["a.example", "s.lan"]);
        world.pass(2 * DAY + HOUR).await;
        assert_eq!((rejections.load(Ordering::Relaxed), world.ca.issued()), (3, 1), "daily");
        let status = world.status();
        assert_eq!(status.left_out, bad);
        assert!(status.rejection.unwrap().contains("Cannot issue for") && status.failure.is_none());
        world.reject(&[]);
        world.pass(DAY).await;
        assert_eq!((world.certified().len(), world.status().rejection), (2 + bad.len(), None));
    }
}

#[tokio::test]
async fn backs_off_if_all_names_are_rejected() {
    let world = World::new(true, |_| ());
    let rejections = world.reject(&["a.example", "b.example"]);
    world.pass(2 * DAY).await;
    assert_eq!(rejections.load(Ordering::Relaxed), 6);
    assert!(world.status().failure.unwrap().contains("rejectedIdentifier"));
}

#[tokio::test]
async fn a_rejected_name_keeps_its_certificate_until_near_the_expiry() {
    let world = World::new(true, |ca| ca.lifetime = 100 * HOUR);
    world.pass(60).await;
    world.reject(&["b.example"]);
    world.pass(89 * HOUR).await;
    assert!(world.ca.issued() == 1 && world.status().failure.is_some());
    world.pass(3 * HOUR).await;
    assert_eq!(world.certified(), ["a.example"]);
}

#[tokio::test]
async fn the_26th_host_of_a_short_lived_certificate_displaces_none() {
    let world = World::new(true, |ca| ca.lifetime = 2 * HOUR);
    let hosts: Vec<_> = (10..36).map(|n| format!("h{n}.example")).collect();
    for (hosts, seconds) in [(&hosts[1..], 60), (&hosts[..], HOUR + 60)] {
        world.put_hosts(hosts);
        let mut leader = world.leader(&world.seals);
        Arc::get_mut(&mut leader).unwrap().ca.profile = "shortlived".to_owned();
        assert!(!world.work(leader, seconds).await);
    }
    assert_eq!((world.ca.issued(), &world.certified()[..]), (2, &hosts[1..]));
}

#[tokio::test]
async fn a_killed_leader_does_not_waste_a_single_use_binding() {
    for steps in 0.. {
        let world = World::new(true, |_| ());
        let file = world.folder.path().join("hmac");
        std::fs::write(&file, "+/+/+/+/+/+/+/+/+/8=\n").unwrap();
        let key = read_hmac_key(&file).unwrap();
        let bindings = Arc::new(AtomicU64::new(0));
        let bound = Arc::clone(&bindings);
        *world.ca.intercept.lock() = Box::new(move |path, payload| {
            if let Some(jws) = payload.get("externalAccountBinding") {
                let part = |name: &str| jws[name].as_str().unwrap();
                let secret = URL_SAFE_NO_PAD.decode("-_-_-_-_-_-_-_-_-_8").unwrap();
                let input = format!("{}.{}", part("protected"), part("payload"));
                let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), input.as_bytes());
                assert_eq!(part("signature"), URL_SAFE_NO_PAD.encode(tag));
                bound.fetch_add(1, Ordering::Relaxed);
            }
            let is_unknown = path == "/account" && bound.load(Ordering::Relaxed) == 0;
            is_unknown.then(|| problem(400, "accountDoesNotExist", json!({})))
        });
        let mut has_died = false;
        for left in [Some(steps), None] {
            let mut leader = world.leader(&world.seals);
            let binding = AccountBinding { key_id: "kid".to_owned(), key: key.clone() };
            Arc::get_mut(&mut leader).unwrap().ca.binding = Some(binding);
            *world.fuse.left.lock() = left;
            has_died |= world.work(leader, 60).await;
        }
        assert_eq!((bindings.load(Ordering::Relaxed), world.ca.issued()), (1, 1), "{steps} steps");
        if !has_died {
            return;
        }
    }
}

#[test]
fn orders_of_released_versions_open_and_are_written_alike() {
    let stored = json!({"names": ["a.example"], "open": null, "failures": 1, "not_before": 7,
        "failure": {"at": 1, "why": "x"}, "issued": [], "window": null, "ask_window": 0,
        "unwanted_since": null});
    let order: Order = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(serde_json::to_value(order).unwrap(), stored);
}
