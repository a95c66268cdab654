//! The usual steps of an operator, on the smallest clusters that show their effects.

use std::fs;
use std::rc::Rc;

use meridian_tests::client::metric;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{Gate, ScriptedOrigin, status};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::outage_steps::case::Id::{Edge, Remote, Shield};
use crate::outage_steps::case::Step::{
    ChangeOtherPaths, Delete, Drain, FloodWithPosts, Purge, Restore, ShowMaintenance, SoftPurge,
    Start, Stop, StopOrigin, ToggleBotRule, Upgrade, Withdraw,
};
use crate::outage_steps::case::{Case, Setup, Step};
use crate::outage_steps::pages::{Kind, Pages, RULES, SITE};
use crate::outage_steps::player::{Player, REQUESTS_FOR_A_COPY, play_case};

const ONE_EDGE: Setup = Setup {
    edges: 1,
    shields: 0,
    has_local_shields: false,
    has_disks: false,
    has_full_memory: false,
    has_site_in_file: false,
    has_many_pages: false,
};
const WITH_DISK: Setup = Setup { has_disks: true, ..ONE_EDGE };

async fn assert_safe(mut setup: Setup, steps: &[Step]) {
    setup.has_many_pages |= choose_size(false, true);
    let case = Case { setup, steps: steps.to_vec() };
    play_case(&case).await.unwrap_or_else(|report| panic!("{report}"));
}

#[tokio::test]
async fn raising_last_resort_under_up_keeps_every_page() {
    let origin = ScriptedOrigin::start().await;
    let pages = Pages::publish(&origin, 1);
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("site.toml");
    let site = format!("origin = '{}'{SITE}{RULES}", origin.url());
    fs::write(&file, &site).unwrap();
    let cluster = Cluster::start(&[file.to_str().unwrap(), "--console", "off"]).await;
    let edge = cluster.edge("fra");
    pages.visit(&edge.name, &edge.url, |_| true).await;
    drop(origin);

    fs::write(file.with_extension("new"), site.replace("'1d'", "'2d'")).unwrap();
    fs::rename(file.with_extension("new"), &file).unwrap();
    let is_applied = async || cluster.up().stderr().contains("is applied").then_some(());
    eventually("the file is applied", WAIT_TIMEOUT, is_applied).await;
    pages.visit(&edge.name, &edge.url, |_| true).await;
    pages.report_violations().unwrap_or_else(|report| panic!("{report}"));
}

#[tokio::test]
async fn posts_rules_an_upgrade_and_a_restore_keep_all_but_purged_pages() {
    let steps = [
        FloodWithPosts(Edge(1)),
        StopOrigin,
        ToggleBotRule,
        ShowMaintenance,
        Upgrade(Edge(1)),
        Purge(3),
        Restore,
    ];
    assert_safe(WITH_DISK, &steps).await;
}

#[tokio::test]
async fn a_restore_scaling_to_four_edges_and_a_drain_keep_every_page() {
    let steps = [StopOrigin, Restore, Start(Edge(3)), Start(Edge(4)), Drain(Edge(2))];
    assert_safe(Setup { edges: 2, ..ONE_EDGE }, &steps).await;
}

/// As with the chart's default storage: each successor has a new name and an empty disk.
#[tokio::test]
async fn a_rolling_restart_keeps_every_page() {
    let steps = [StopOrigin, Start(Edge(3)), Stop(Edge(1)), Start(Edge(4)), Stop(Edge(2))];
    assert_safe(Setup { edges: 2, has_site_in_file: true, ..WITH_DISK }, &steps).await;
}

/// After the second step, the former owner still remembers the origin's failure for stale copies
/// that have moved.
#[tokio::test]
async fn replacing_the_only_edge_keeps_all_but_purged_pages() {
    let steps = [SoftPurge, Start(Edge(2)), StopOrigin, Purge(3), Stop(Edge(1))];
    assert_safe(ONE_EDGE, &steps).await;
}

#[tokio::test]
async fn replacing_the_only_shield_and_a_restore_keep_every_page() {
    let steps = [StopOrigin, Start(Shield(2)), Stop(Shield(1)), Restore];
    assert_safe(Setup { shields: 1, ..ONE_EDGE }, &steps).await;
}

/// The shield gets most pages from the other members, and only after the origin has failed.
#[tokio::test]
async fn a_new_shield_serves_every_page_of_its_region() {
    let steps = [StopOrigin, Start(Shield(1)), Start(Remote(1))];
    let setup = Setup { edges: 2, has_local_shields: true, has_many_pages: true, ..ONE_EDGE };
    assert_safe(setup, &steps).await;
}

#[tokio::test]
async fn a_site_change_during_a_request_hides_no_page_of_a_sibling() {
    let setup = Setup { edges: 2, has_local_shields: true, has_many_pages: true, ..ONE_EDGE };
    let mut player = Player::with_pages(setup, |page| page.kind == Kind::NoCache).await;
    player.begin_outage(setup).await;
    for step in [Start(Shield(1)), Start(Remote(1))] {
        player.take_step(step).await;
    }
    let shield = &player.nodes.edges[&Shield(1)].admin;
    let is_idle = async || (metric(shield, "edge_handovers_running").await == 0.0).then_some(());
    eventually("the handovers end", WAIT_TIMEOUT, is_idle).await;

    let (origin, gate) = (player.origin.take().unwrap(), Gate::closed());
    let pages = Rc::clone(&player.pages);
    pages.all.iter().for_each(|page| origin.script(&page.path, status(500).wait_for(&gate)));
    let before = origin.all_requests().len();
    let url = player.nodes.edges[&Remote(1)].url.clone();
    tokio::join!(pages.visit("nrt-1", &url, |_| true), async {
        let is_waiting = async || (origin.all_requests().len() > before).then_some(());
        eventually("a request waits for the origin", WAIT_TIMEOUT, is_waiting).await;
        player.take_step(ChangeOtherPaths).await;
        gate.open();
    });
    player.report_violations("at the end").unwrap_or_else(|report| panic!("{report}"));
}

#[tokio::test]
async fn hot_copies_at_two_edges_replace_the_variants_of_a_dead_owner() {
    let setup = Setup { edges: 4, has_many_pages: true, ..ONE_EDGE };
    let mut player = Player::with_pages(setup, |page| page.kind == Kind::Vary).await;
    player.begin_outage(setup).await;
    for page in &player.pages.all {
        let edge = &player.nodes.edges[&Edge(if page.theme == "light" { 2 } else { 3 })];
        for _ in 0..REQUESTS_FOR_A_COPY {
            assert_eq!(page.request(&edge.url).await.unwrap().status, 200);
        }
    }
    player.take_step(StopOrigin).await;
    player.nodes.edges.remove(&Edge(1)); // kills it
    player.visit_edge(Edge(4), |_| true).await;
    player.report_violations("at the end").unwrap_or_else(|report| panic!("{report}"));
}

#[tokio::test]
async fn stopping_an_edge_right_after_an_undrain_keeps_every_page() {
    let mut player = Player::new(ONE_EDGE).await;
    for step in [Start(Edge(2)), Drain(Edge(2))] {
        player.take_step(step).await;
    }
    player.begin_outage(ONE_EDGE).await;
    // Not as a step, which would wait until the other edge knows.
    player.set_drained(Edge(2), false).await;
    player.take_step(Stop(Edge(1))).await;
    player.visit_edges(|_| true).await;
    player.report_violations("at the end").unwrap_or_else(|report| panic!("{report}"));
}

#[tokio::test]
async fn a_deleted_or_withdrawn_page_returns_at_no_member() {
    let steps = [Delete(Edge(1), 0), Withdraw(Edge(2), 1), StopOrigin, Stop(Edge(1))];
    assert_safe(Setup { edges: 3, ..ONE_EDGE }, &steps).await;
}

/// The edge stops twice, so that what it drops after the restore cannot hide a missed withdrawal.
#[tokio::test]
async fn an_upgrade_or_a_restore_undoes_no_removal_that_a_stopped_edge_has_missed() {
    let steps = [
        Stop(Edge(2)),
        Withdraw(Edge(1), 0),
        Upgrade(Edge(1)),
        Start(Edge(2)),
        Stop(Edge(2)),
        Purge(1),
        Restore,
        Start(Edge(2)),
    ];
    assert_safe(Setup { edges: 2, ..WITH_DISK }, &steps).await;
}

#[tokio::test]
async fn replacing_a_shield_among_the_members_keeps_all_but_deleted_pages() {
    let steps = [
        Withdraw(Edge(1), 0),
        Delete(Edge(2), 1),
        StopOrigin,
        Start(Shield(2)),
        Drain(Shield(1)),
        Stop(Shield(1)),
    ];
    assert_safe(Setup { edges: 2, shields: 1, has_local_shields: true, ..ONE_EDGE }, &steps).await;
}
