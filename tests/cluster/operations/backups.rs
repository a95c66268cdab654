//! `meridian backup` and `meridian restore`, with purges that are newer than the copy.

use std::fs;
use std::process::Command;

use http::Method;
use meridian_tests::binary::meridian_binary;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::freeze;
use meridian_tests::site::Site;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

/// The same for a command that must succeed; returns its output. It is repeated if the replicas could not decide in
/// time.
async fn done(cluster: &Cluster, words: &[&str]) -> String {
    let ended = eventually(format!("{words:?} is decided"), WAIT_TIMEOUT, async || {
        let ended = cluster.run(words).await;
        let codes = ["(no_quorum)", "(outcome_unknown)"];
        let is_undecided = codes.iter().any(|code| ended.stderr.contains(code));
        (!is_undecided).then_some(ended)
    })
    .await;
    assert_eq!(ended.status.code(), Some(0), "{words:?}: {ended:?}");
    ended.stdout
}

/// How the edge answers `path` now.
async fn cached(cluster: &Cluster, path: &str) -> String {
    let reply = Client::get(&format!("{}{path}", cluster.edge("fra").url)).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.cache_status().to_owned()
}

/// Writes a register without a condition: with `ap`, this adds a value to the others.
async fn put(cluster: &Cluster, key: &str, value: Value) {
    let (target, body) = (format!("/v1/config/{key}"), json!({ "value": value }).to_string());
    let headers = [("content-type", "application/json")];
    let reply = Control::for_cluster(cluster).call(Method::PUT, &target, &headers, body).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
}

/// All values of a register, from every replica.
async fn values(cluster: &Cluster, key: &str) -> Vec<Value> {
    let mut all = Vec::new();
    for replica in Control::all(cluster) {
        let register =
            replica.call(Method::GET, &format!("/v1/config/{key}"), &[], "").await.json();
        let several = register["siblings"].as_array();
        let mut values = several.map_or_else(
            || vec![register["value"].clone()],
            |siblings| siblings.iter().map(|one| one["value"].clone()).collect(),
        );
        values.sort_by_key(Value::to_string);
        all.push(json!(values));
    }
    all
}

/// Kills all replicas, and lets `up` restart them without their data.
async fn lose_control(cluster: &mut Cluster) {
    let up = freeze(cluster.up().pid());
    let killed: Vec<_> =
        cluster.file().controls.iter().map(|control| cluster.kill(&control.name)).collect();
    for control in &killed {
        let data = cluster.dir().join("data").join(&control.name);
        eventually("its data is removed", WAIT_TIMEOUT, async || fs::remove_dir_all(&data).ok())
            .await;
    }
    drop(up);
    for control in &killed {
        cluster.wait_for_restart(control).await;
    }
}

/// Replaces the control plane behind a running edge by a new one, and restores a copy to that. The
/// edge never got the last purge, and no replica remembers it.
async fn check_new_control_plane(cluster: &mut Cluster) {
    let file = cluster.home().join("new.json");
    let file = file.to_str().unwrap();
    put(cluster, "notes", json!(1)).await;
    put(cluster, "notes", json!(2)).await;
    let notes = values(cluster, "notes").await.swap_remove(0);
    done(cluster, &["region", "fra", "drain"]).await;
    done(cluster, &["backup", file]).await;

    cached(cluster, "/style.css").await;
    assert!(cached(cluster, "/style.css").await.contains("; hit"));
    let pid = cluster.edge("fra").pid;
    let edge = freeze(pid.unwrap());
    Control::for_cluster(cluster).purge(&json!({"all": true}), "").await;
    lose_control(cluster).await;
    drop(edge);

    eventually("the edge revalidates what it stored", WAIT_TIMEOUT, async || {
        cached(cluster, "/style.css").await.contains("fwd-status=304").then_some(())
    })
    .await;
    assert_eq!(cluster.edge("fra").pid, pid, "a restarted edge would be empty anyway");
    done(cluster, &["restore", file]).await;
    eventually("every replica has the copy", WAIT_TIMEOUT, async || {
        values(cluster, "notes").await.iter().all(|found| *found == notes).then_some(())
    })
    .await;
    assert!(done(cluster, &["region", "fra"]).await.contains("drained"));
    let again = done(cluster, &["restore", file]).await;
    assert!(again.contains("has all of"), "{again}");
    Control::for_cluster(cluster).purge_everywhere(&json!({"url": "/style.css"})).await;
    assert!(cached(cluster, "/style.css").await.contains("fwd="));
}

async fn start_cluster(site: &Site, options: &[&str]) -> Cluster {
    Cluster::start(&[&[site.argument(), "--direct"], options].concat()).await
}

#[tokio::test]
async fn a_single_replica_restores_backups() {
    let site = Site::small();
    let mut cluster = start_cluster(&site, &[]).await;
    check_running_control_plane(&cluster).await;
    check_standard_streams(&cluster).await;
    check_new_control_plane(&mut cluster).await;
    check_site_that_empty_replicas_lack(&mut cluster).await;
}

#[tokio::test]
async fn new_cp_replicas_restore_a_backup() {
    let site = Site::small();
    check_new_control_plane(&mut start_cluster(&site, &["--replicas", "3"]).await).await;
}

#[tokio::test]
async fn new_ap_replicas_restore_a_backup_with_its_conflicts() {
    let site = Site::small();
    check_new_control_plane(
        &mut start_cluster(&site, &["--replicas", "2", "--consistency", "ap"]).await,
    )
    .await;
}

#[tokio::test]
async fn new_mixed_replicas_restore_a_backup() {
    let site = Site::small();
    check_new_control_plane(
        &mut start_cluster(&site, &["--replicas", "1", "--consistency", "purges=ap"]).await,
    )
    .await;
}

/// The site returns without its pages.
async fn check_site_that_empty_replicas_lack(cluster: &mut Cluster) {
    let origin = ScriptedOrigin::start().await;
    let url = origin.url();
    let file = cluster.home().join("shop.json");
    let file = file.to_str().unwrap();
    let edge = cluster.edge("fra").url.clone();
    let get = async |host: &str, path: &str| {
        Client::get_with(&format!("{edge}{path}"), &[("host", host)]).await
    };
    let wait_for_status = async |host: &str, want: u16| {
        eventually(format!("{host} answers {want}"), WAIT_TIMEOUT, async || {
            (get(host, "/never").await.status == want).then_some(())
        })
        .await;
    };
    let paths = ["/other", "/purged"];
    origin.script_default(ok("page").header("cache-control", "max-age=3600"));
    origin.script("/never", status(418));
    done(cluster, &["site", "add", "shop", "shop", "--origin", &url]).await;
    wait_for_status("shop", 418).await;
    for path in paths {
        assert_eq!(get("shop", path).await.text(), "page");
    }
    done(cluster, &["backup", file]).await;
    origin.script_default(status(503));

    lose_control(cluster).await;
    wait_for_status("shop", 404).await; // from the default site
    done(cluster, &["purge", "http://shop/purged"]).await;
    done(cluster, &["restore", file, "--replace"]).await;

    wait_for_status("shop", 418).await;
    for path in paths {
        assert_eq!(get("shop", path).await.status, 503, "{path}");
    }
}

/// It restores a backup and keeps its purges.
async fn check_running_control_plane(cluster: &Cluster) {
    let file = cluster.home().join("running.json");
    let file = file.to_str().unwrap();
    put(cluster, "banner", json!("old")).await;
    done(cluster, &["backup", file]).await;
    put(cluster, "banner", json!("new")).await;
    put(cluster, "notes", json!(1)).await;
    cached(cluster, "/style.css").await;
    Control::for_cluster(cluster).purge_everywhere(&json!({"url": "/style.css"})).await;

    let refused = cluster.run(&["restore", file]).await;
    assert_eq!(refused.status.code(), Some(1));
    assert!(refused.stderr.contains("in banner, notes: use --replace"), "{refused:?}");
    assert_eq!(values(cluster, "banner").await, [json!(["new"])]);

    done(cluster, &["restore", file, "--replace"]).await;
    assert_eq!(values(cluster, "banner").await, [json!(["old"])]);
    let gone =
        Client::get(&format!("{}/v1/config/notes", Control::for_cluster(cluster).url())).await;
    assert_eq!(gone.status, 404);
    assert!(!cached(cluster, "/style.css").await.contains("; hit"));
    assert_eq!(Control::for_cluster(cluster).history().await.len(), 1);
}

async fn check_standard_streams(cluster: &Cluster) {
    put(cluster, "notes/a", json!(1)).await;
    let file = cluster.home().join("piped.json");
    fs::write(&file, done(cluster, &["backup", "-"]).await).unwrap();
    put(cluster, "notes/a", json!(2)).await;
    let mut restore = Command::new(meridian_binary());
    restore.args(["restore", "-", "--replace", "--dir"]).arg(cluster.dir());
    restore.current_dir(cluster.home()).stdin(fs::File::open(file).unwrap());
    let ended = restore.output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(values(cluster, "notes/a").await, [json!([1])]);
}
