//! `site rollback --purge` removes what the bad revision has cached, in memory and on disk; backups have the history.

use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{Gate, ok};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::restart::{World, loaded};

/// Lets a bad rule cache Ann's page. The origin then answers with Bob's.
async fn cache_private_page(world: &World, path: &str) {
    let edge = world.cluster.edge("fra");
    world.be_patient("fra-1");
    let file = world.cluster.home().join("site.toml");
    for rule in ["", "default_ttl = '1h'"] {
        std::fs::write(&file, format!("origin = 'origin-1'\n{rule}")).unwrap();
        world.cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
    }
    world.origin.script(path, ok("Ann"));
    world.keep(&edge, &[path]).await;
    world.origin.script(path, ok("Bob"));
}

#[tokio::test]
async fn a_rollback_purges_memory_and_disk() {
    let mut world = World::direct().await;
    // The last row is the broken variant.
    for (path, flags, want) in [("/purged", &["--purge"][..], "Bob"), ("/kept", &[], "Ann")] {
        cache_private_page(&world, path).await;
        check_rollback(&mut world, path, flags, want).await;
    }
    check_missed_rollback(&mut world).await;
    check_fetch_after_purge(&world).await;
}

#[tokio::test]
async fn ap_replicas_back_up_the_history_and_roll_back() {
    let mut world = World::start(&["--direct", "--consistency", "ap"]).await;
    cache_private_page(&world, "/account").await;
    check_history_in_backup(&world.cluster).await;
    check_rollback(&mut world, "/account", &["--purge"], "Bob").await;
}

async fn check_rollback(world: &mut World, path: &str, flags: &[&str], want: &str) {
    world.cluster.run_ok(&[&["site", "rollback", "default"], flags].concat()).await;
    assert_eq!(world.cluster.edge("fra").get(path).await.text(), want, "{path}");
    let killed = world.cluster.kill("fra-1");
    let edge = world.cluster.wait_for_restart(&killed).await;
    loaded(&edge).await;
    assert_eq!(edge.get(path).await.text(), want, "{path}, from disk");
}

/// A fetch that starts after the purge does not cache by the bad rule.
async fn check_fetch_after_purge(world: &World) {
    let (edge, file) = (world.cluster.edge("fra"), world.cluster.home().join("site.toml"));
    // The last row is the broken variant.
    for (path, flags, want) in [("/a", &["--purge"][..], "Bob"), ("/b", &["--keep-cached"], "Ann")]
    {
        let (gate, auth) = (Gate::closed(), format!("/auth{path}"));
        world.origin.script(&auth, ok("").wait_for(&gate));
        let rule = format!(
            "[[rule]]\nforward_auth = {{ url = '{}{auth}', timeout = '1m' }}",
            world.origin.url()
        );
        for ttl in ["", "default_ttl = '1h'"] {
            std::fs::write(&file, format!("origin = 'origin-1'\n{ttl}\n{rule}")).unwrap();
            world.cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
        }
        world.origin.script(path, ok("Ann"));
        let (first, ()) = tokio::join!(edge.get(path), async {
            eventually("the request is admitted", WAIT_TIMEOUT, async || {
                world.origin.requests(&auth).pop()
            })
            .await;
            world.cluster.run_ok(&[&["site", "rollback", "default"], flags].concat()).await;
            assert_eq!(world.origin.count(path), 0);
            gate.open();
        });
        assert_eq!((first.text(), world.origin.count(path)), ("Ann", 1));
        world.origin.script(path, ok("Bob"));
        assert_eq!(edge.get(path).await.text(), want);
    }
}

/// An edge that has missed a rollback does not serve from its disk.
async fn check_missed_rollback(world: &mut World) {
    cache_private_page(world, "/account").await;
    let away = world.kill("fra-1").await;
    let dir = world.cluster.dir().to_str().unwrap();
    let ended = Process::run(&["site", "rollback", "default", "--purge", "--dir", dir]).await;
    assert!(ended.stderr.contains("not yet applied at fra-1"), "{ended:?}");
    let killed = away.killed.clone();
    drop(away);
    let edge = world.cluster.wait_for_restart(&killed).await;
    loaded(&edge).await;
    assert_eq!(edge.get("/account").await.text(), "Bob");
}

async fn check_history_in_backup(old: &Cluster) {
    let new = World::direct().await.cluster;
    let file = old.home().join("backup.json");
    let (file, history) = (file.to_str().unwrap(), ["site", "history", "default"]);
    old.run_ok(&["backup", file]).await;
    new.run_ok(&["restore", file]).await;
    assert_eq!(new.run_ok(&history).await, old.run_ok(&history).await);
    assert!(new.run_ok(&["site", "diff", "default"]).await.contains("\n+default_ttl = \"1h\"\n"));
    new.run_ok(&["site", "rollback", "default"]).await;
    new.run_ok(&["restore", file, "--replace"]).await;
    assert!(new.run_ok(&history).await.contains("rollback to 2"));
}
