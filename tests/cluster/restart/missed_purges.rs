//! Edges that cannot know all purges when they start: cut off from the control plane, behind a shield,
//! and with a folder that was put back from a copy.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::process::freeze;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use super::{Conditions, REQUESTS, World, first, loaded, written};

/// A restarted edge without contact asks the origin for a page whose purge it cannot know.
#[tokio::test]
async fn an_edge_that_is_cut_off_serves_nothing_purged() {
    let mut world = World::start(&["--regions", "fra", "--replicas", "1"]).await;
    for path in ["/known", "/missed"] {
        world.offer(path, Conditions::Decide, &[]);
    }
    let mut edge = world.cluster.edge("fra");
    for loss in ["serve_stale", "revalidate", "fail_closed"] {
        let keys = json!({"control_loss": loss, "max_control_lag": "1h"});
        world.configure(&edge, keys).await;
        world.keep(&edge, &["/known", "/missed"]).await;
        world.control.purge_everywhere(&json!({"url": "/known"})).await;
        let new = world.change();
        world.cluster.net(&["cut", "fra-1", "control"]).await;
        let receipt = world.control.purge(&json!({"url": "/missed"}), "ack=none").await;
        let killed = world.cluster.kill("fra-1");
        edge = world.cluster.wait_for_restart(&killed).await;
        loaded(&edge).await;

        assert_eq!(edge.get("/known").await.text(), new, "{loss}");
        let missed = edge.get("/missed").await;
        assert_eq!(missed.text(), new, "{loss}: {}", missed.cache_status());

        world.cluster.net(&["heal"]).await;
        world.control.wait_until_applied(receipt["id"].as_str().unwrap(), WAIT_TIMEOUT).await;
        assert_eq!(edge.get("/missed").await.text(), new, "{loss}, healed");
    }
}

#[tokio::test]
async fn a_restarted_shield_gives_nothing_that_was_purged() {
    let words = ["--regions", "iad,fra", "--shield", "iad", "--replicas", "1", "--direct"];
    let mut world = World::start(&words).await;
    world.be_patient("iad-1");
    let pages = ["/one", "/two", "/three"];
    for path in pages {
        world.offer(path, Conditions::Hold, &[("surrogate-key", "page")]);
    }
    let (shield, edge) = (world.cluster.edge("iad"), world.cluster.edge("fra"));
    world.keep(&shield, &pages).await;
    world.keep(&edge, &pages).await;
    let new = world.change();
    let away = world.kill("iad-1").await;
    let killed = away.killed.clone();
    world.control.purge(&json!({"tag": "page"}), "ack=region:fra&timeout=20s").await;
    assert_eq!(edge.get("/one").await.text(), new, "without the shield");
    drop(away);
    loaded(&shield).await;
    assert_eq!(first(&shield, "/three").await.text(), new, "the shield itself");
    world.cluster.wait_for_restart(&killed).await;
    for path in pages {
        let reply = edge.get(path).await;
        assert_eq!(reply.text(), new, "{path}: {}", reply.cache_status());
    }
}

#[tokio::test]
async fn an_edge_keeps_its_pages_but_gets_none_from_an_older_folder() {
    let mut world = World::direct().await;
    check_site_of_the_files(&world, 3).await;
    check_older_folder(&mut world).await;
}

#[tokio::test]
async fn sites_outside_the_log_lose_only_what_was_purged() {
    let mut world = World::start(&["--direct", "--consistency", "purges=cp,config=ap"]).await;
    check_skipped_versions(&mut world).await;
    // Edges may skip versions, so a site that returns is purged.
    check_site_of_the_files(&world, 1).await;
}

/// The copy does not know what the edge has invalidated since, and no control replica reports that.
async fn check_older_folder(world: &mut World) {
    world.be_patient("fra-1");
    for path in ["/form", "/tagged"] {
        world.offer(path, Conditions::Hold, &[("surrogate-key", "page")]);
    }
    let edge = world.cluster.edge("fra");
    world.keep(&edge, &["/form", "/tagged"]).await;
    let disk = world.cluster.dir().join("data/fra-1/disk");
    let older = world.cluster.dir().join("older");
    let frozen = freeze(edge.pid.unwrap());
    copy(&disk, &older);
    drop(frozen);

    let new = world.change();
    let form = format!("{}/form", edge.url);
    let reply = Client::request(Method::POST, &form, &[], Bytes::new()).await;
    assert!(reply.status.is_success(), "{reply:?}");
    world.control.purge_everywhere(&json!({"tag": "page"})).await;
    reported(world).await;
    let away = world.kill("fra-1").await;
    let killed = away.killed.clone();
    fs::rename(&disk, world.cluster.dir().join("newer")).unwrap();
    fs::rename(&older, &disk).unwrap();
    drop(away);
    loaded(&edge).await;
    for path in ["/form", "/tagged"] {
        let reply = first(&edge, path).await;
        assert_eq!(reply.text(), new, "{path}: {}", reply.cache_status());
        assert!(!reply.is_hit(), "{path}: {}", reply.cache_status());
    }
    world.cluster.wait_for_restart(&killed).await;
}

/// With `config=ap`, a returning edge gets only the last version of each site.
async fn check_skipped_versions(world: &mut World) {
    world.be_patient("fra-1");
    world.offer("/page", Conditions::Hold, &[]);
    let edge = world.cluster.edge("fra");
    let url = format!("{}/page", edge.url);
    let sites = [("aliased", "version 1"), ("removed", "version 1"), ("same", "version 0")];
    for (name, _) in sites {
        // A change that the edge has seen must not purge the site again after the restart.
        put_site(world, name, &[name, "former"]).await;
        put_site(world, name, &[name]).await;
        world.control.purge_everywhere(&json!({"tag": "none"})).await;
        for _ in 0..REQUESTS {
            Client::get_with(&url, &[("host", name)]).await;
        }
    }
    written(&edge, sites.len()).await;
    let away = world.kill("fra-1").await;
    let killed = away.killed.clone();
    world.change();
    put_site(world, "aliased", &["alias", "aliased"]).await;
    world.control.purge(&json!({"host": "alias"}), "ack=none").await;
    world.cluster.run_ok(&["site", "remove", "removed"]).await;
    for (name, _) in sites {
        put_site(world, name, &[name]).await;
    }
    drop(away);
    loaded(&world.cluster.wait_for_restart(&killed).await).await;
    world.control.purge_everywhere(&json!({"tag": "none"})).await;
    for (name, want) in sites {
        assert_eq!(Client::get_with(&url, &[("host", name)]).await.text(), want, "{name}");
    }
}

/// It keeps its pages when it is put and removed.
async fn check_site_of_the_files(world: &World, rounds: usize) {
    world.offer("/page", Conditions::Hold, &[]);
    let url = format!("{}/page", world.cluster.edge("fra").url);
    let file = world.cluster.home().join("site.toml");
    fs::write(&file, world.cluster.run_ok(&["site", "get", "default"]).await).unwrap();
    Client::get(&url).await;
    let put = ["site", "put", "default", file.to_str().unwrap()];
    for command in [&put[..], &["site", "remove", "default"]].repeat(rounds) {
        world.cluster.run_ok(command).await;
        world.control.purge_everywhere(&json!({"tag": "none"})).await;
        assert!(Client::get(&url).await.is_hit(), "{command:?}");
    }
}

async fn put_site(world: &World, name: &str, hosts: &[&str]) {
    let site = json!({"origins": ["origin-1"], "hosts": hosts}).to_string();
    world.cluster.run_ok(&["config", "put", &format!("site/{name}"), &site]).await;
}

/// Waits until the control plane knows that the edge has invalidated something itself.
async fn reported(world: &World) {
    let edges = format!("{}/v1/edges", world.control.url());
    eventually("the edge has reported its own purges", WAIT_TIMEOUT, async || {
        let edges = Client::get(&edges).await.json();
        (edges.pointer("/edges/0/own_purges")?.as_u64()? > 0).then_some(())
    })
    .await;
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (entry, to) = (entry.unwrap().path(), to);
        let to = to.join(entry.file_name().unwrap());
        if entry.is_dir() {
            copy(&entry, &to);
        } else {
            fs::copy(&entry, &to).unwrap();
        }
    }
}
