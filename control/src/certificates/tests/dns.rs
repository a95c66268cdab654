//! Wildcards and DNS-01.

use std::sync::Arc;

use meridian_config::control::acme::{AcmeDns, Challenge};
use meridian_config::units::HumanDuration;
use serde_json::json;

use super::{DAY, START, World};
use crate::certificates::records::Seconds;
use crate::certificates::validation::Validation;

fn build_dns(delay: Seconds) -> AcmeDns {
    AcmeDns { zone: "cdn.example".to_owned(), propagation_delay: HumanDuration::secs(delay) }
}

impl World {
    fn with_dns(hosts: &[&str]) -> Self {
        let world = Self::new(true, |ca| ca.challenge = "dns-01");
        world.put_hosts(hosts);
        world
    }

    /// A new leader with `[acme.dns]` works for `seconds`. Returns whether it was killed.
    async fn work_with(&self, dns: AcmeDns, seconds: Seconds) -> bool {
        let mut leader = self.leader(&self.seals);
        Arc::get_mut(&mut leader).unwrap().ca.dns = Some(dns);
        self.work(leader, seconds).await
    }
}

#[tokio::test]
async fn a_killed_leader_costs_no_wildcard_certificate() {
    for steps in 0.. {
        let world = World::with_dns(&["a.example", "*.a.example"]);
        *world.fuse.left.lock() = Some(steps);
        let has_died = world.work_with(build_dns(5), 50).await;
        *world.fuse.left.lock() = None;
        world.work_with(build_dns(5), 50).await;
        assert_eq!(world.certified(), ["*.a.example", "a.example"], "after {steps} steps");
        assert_eq!(world.ca.issued(), 1, "after {steps} steps");
        if !has_died {
            break;
        }
    }
}

#[tokio::test]
async fn the_ca_queries_only_after_the_propagation_delay() {
    for (delay, issued) in [(20, 1), (1, 0)] {
        let world = World::with_dns(&["*.a.example"]);
        let (ca, board) = (Arc::downgrade(&world.ca), Arc::clone(&world.board));
        *world.ca.intercept.lock() = Box::new(move |_, _| {
            // Front doors that take 15 seconds.
            *ca.upgrade()?.refuses.lock() = (board.now() < START + 15).then_some("unauthorized");
            None
        });
        world.work_with(build_dns(delay), 50).await;
        assert_eq!(world.ca.issued(), issued);
        let has_advice = world.status().failure.is_some_and(|why| why.contains("CNAME"));
        assert_eq!(has_advice, issued == 0);
    }
}

#[tokio::test]
async fn orders_no_name_that_a_wildcard_covers() {
    let hosts = ["*.a.example", "*.b.a.example", "a.example", "b.a.example", "c.d.a.example"];
    let world = World::with_dns(&hosts);
    world.work_with(build_dns(5), DAY).await;
    assert_eq!(world.certified(), ["*.a.example", "*.b.a.example", "a.example", "c.d.a.example"]);
    assert_eq!((world.ca.issued(), world.status().left_out.len()), (1, 0));

    let world = World::with_dns(&hosts);
    world.reject(&["*.a.example"]);
    world.work_with(build_dns(5), 50).await;
    assert_eq!(world.certified(), hosts[1..]);
}

#[tokio::test]
async fn a_leader_without_the_zone_keeps_the_wildcard() {
    let world = World::with_dns(&["a.example", "*.a.example"]);
    world.work_with(build_dns(5), 50).await;
    world.pass(61 * DAY).await;
    assert_eq!(world.ca.orders().len(), 1);
    assert!(world.status().failure.unwrap().contains("needs acme.dns.zone"));
    world.work_with(build_dns(5), 2 * DAY).await;
    assert_eq!((world.ca.issued(), world.certified().len()), (2, 2));
}

#[tokio::test]
async fn switching_to_dns_ends_the_backoff() {
    let world = World::with_dns(&["a.example"]);
    world.work_with(build_dns(5), DAY).await;
    assert_eq!(world.ca.issued(), 0);
    world.put(
        "site/shop",
        json!({"certificate": "acme", "hosts": ["a.example"], "challenge": "dns-01"}),
    );
    world.work_with(build_dns(5), 50).await;
    assert_eq!(world.ca.issued(), 1);
}

#[tokio::test]
async fn another_challenge_leaves_out_wildcards() {
    let (world, hosts) = (World::new(true, |_| ()), ["*.a.example", "b.a.example"]);
    world.put("site/shop", json!({"certificate": "acme", "hosts": hosts, "challenge": "http-01"}));
    world.work_with(build_dns(5), 50).await;
    assert_eq!(world.certified(), ["b.a.example"]);
    assert_eq!(world.status().left_out, ["*.a.example"]);
}

#[test]
fn lists_one_cname_for_each_name_outside_the_zone() {
    let dns = build_dns(5);
    let validation = Validation { challenge: Challenge::Dns01, dns: Some(&dns) };
    let hosts = ["*.mycdn.example", "*.cdn.example", "a.cdn.example", "192.0.2.1", "mycdn.example"];
    let hosts = hosts.map(str::to_owned);
    let lines: Vec<_> = validation.list_cnames(&hosts).iter().map(ToString::to_string).collect();
    assert_eq!(lines, ["_acme-challenge.mycdn.example. CNAME mycdn.example._acme.cdn.example."]);
    assert_eq!(validation.with_challenge(Some(Challenge::Http01)).list_cnames(&hosts), []);
    let check = |labels| validation.check_hosts(&[format!("{}example", "a.".repeat(labels))]);
    assert!(check(114).is_ok() && check(115).is_err());
}
