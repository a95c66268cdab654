//! `site rollback --purge` removes what the bad revision has cached, in memory and on disk; backups have the history.

use meridian_tests::origin::{Gate, ok};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::restart::{World, loaded};

/// Lets a bad rule cache Ann's page. The origin then answers with Bob's.
async fn cache_private_page(mode: &str) -> World {
    let world =
        World::start(&["--regions", "fra", "--replicas", "1", "--direct", "--consistency", mode])
            .await;
    let edge = world.cluster.edge("fra");
    world.be_patient("fra-1");
    let file = world.cluster.home().join("site.toml");
    for rule in ["", "default_ttl = '1h'"] {
        std::fs::write(&file, format!("origin = 'origin-1'\n{rule}")).unwrap();
        world.cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
    }
    world.origin.script("/account", ok("Ann"));
    world.keep(&edge, &["/account"]).await;
    world.origin.script("/account", ok("Bob"));
    world
}

#[tokio::test]
async fn a_rollback_purges_memory_and_disk() {
    // The last row is the broken variant.
    for (mode, flags, want) in
        [("cp", &["--purge"][..], "Bob"), ("ap", &["--purge"], "Bob"), ("cp", &[], "Ann")]
    {
        let mut world = cache_private_page(mode).await;
        world.cluster.run_ok(&[&["site", "rollback", "default"], flags].concat()).await;
        assert_eq!(world.cluster.edge("fra").get("/account").await.text(), want, "{mode}");
        let killed = world.cluster.kill("fra-1");
        let edge = world.cluster.wait_for_restart(&killed).await;
        loaded(&edge).await;
        assert_eq!(edge.get("/account").await.text(), want, "{mode}, from disk");
    }
}

#[tokio::test]
async fn a_fetch_that_starts_after_the_purge_does_not_cache_by_the_bad_rule() {
    let world = World::direct().await;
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

#[tokio::test]
async fn an_edge_that_missed_a_rollback_does_not_serve_from_its_disk() {
    let mut world = cache_private_page("cp").await;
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

#[tokio::test]
async fn a_backup_brings_the_history_to_a_new_cluster() {
    let (old, new) = (cache_private_page("ap").await.cluster, World::direct().await.cluster);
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
