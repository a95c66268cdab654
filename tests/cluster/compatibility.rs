//! What a released program stored opens with this one.
//!
//! `tests/released/record` recorded a release's data, and what it answered about it to `client.sh`.
//! Answers may get more fields; what was recorded must still be there.

mod disk;
mod hosts;
mod joined;
mod logins;
mod public_ttl;
mod without_ttl;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use http::Method;
use meridian_config::stored_site::upgrade_site;
use meridian_tests::binary::meridian_binary;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::ScriptedOrigin;
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};
use socket2::Socket;
use tempfile::TempDir;
use tokio::process::Command;

/// Names and answers, in order.
type Answers = Vec<(String, Value)>;

fn released(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released/f7e88f2").join(name)
}

/// Parses lines of a name, a tab and JSON.
fn answers(text: &str) -> Answers {
    let line = |line: &str| {
        let (name, answer) = line.split_once('\t').unwrap_or_else(|| panic!("{line}"));
        let parsed = serde_json::from_str(answer);
        (name.to_owned(), parsed.unwrap_or_else(|error| panic!("{name}: {error} in {answer}")))
    };
    text.lines().map(line).collect()
}

fn recorded(name: &str) -> Answers {
    answers(&fs::read_to_string(released(name)).unwrap())
}

/// Migrates the sites within a recorded answer, as replicas do when they read them.
fn upgrade_sites(recorded: &mut Value) {
    match recorded {
        Value::Object(keys) if keys.contains_key("origins") => {
            *recorded = upgrade_site(recorded.take());
        }
        Value::Object(keys) => keys.values_mut().for_each(upgrade_sites),
        Value::Array(elements) => elements.iter_mut().for_each(upgrade_sites),
        _ => {}
    }
}

/// Runs the client of the release with the cluster in `dir`.
async fn client(dir: &Path, action: &str) -> Answers {
    let run = Command::new("bash")
        .arg(released("client.sh"))
        .arg(action)
        .env("PROGRAM", meridian_binary())
        .env("MERIDIAN_DIR", dir)
        .env_remove("MERIDIAN_TOKEN")
        .stdin(Stdio::null())
        .output();
    let ended = run.await.unwrap();
    assert!(ended.status.success(), "{action}: {}", String::from_utf8_lossy(&ended.stderr));
    answers(std::str::from_utf8(&ended.stdout).unwrap())
}

/// Unpacks the data of the release into the folder `meridian`.
async fn unpacked(kind: &str) -> TempDir {
    unpack(&released(&format!("{kind}.tar.gz"))).await
}

async fn unpack(archive: &Path) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("meridian");
    fs::create_dir(&dir).unwrap();
    let unpack = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir).status();
    assert!(unpack.await.unwrap().success());
    home
}

/// What is missing or different in `now`.
fn lacks(at: &str, then: &Value, now: &Value, found: &mut Vec<String>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (key, then) in then {
                let at = format!("{at}.{key}");
                match now.get(key) {
                    Some(now) => lacks(&at, then, now, found),
                    None => found.push(format!("{at} is missing")),
                }
            }
        }
        (Value::Array(then), Value::Array(now)) => {
            if then.len() != now.len() {
                found.push(format!("{at} had {} elements, now {}", then.len(), now.len()));
            }
            for (n, (then, now)) in then.iter().zip(now).enumerate() {
                lacks(&format!("{at}[{n}]"), then, now, found);
            }
        }
        (then, now) if then != now => {
            found.push(format!("{at} was {then}, now {now}"));
        }
        _ => {}
    }
}

fn compare(then: &Answers, now: &Answers) {
    let names = |all: &Answers| all.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>();
    assert_eq!(names(then), names(now));
    let mut found = Vec::new();
    for ((name, then), (_, now)) in then.iter().zip(now) {
        lacks(name, then, now, &mut found);
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn comparisons_find_what_is_missing() {
    let then = json!({"a": [1, {"b": "x"}], "c": null});
    let rows = [
        (json!({"a": [1, {"b": "x", "new": 1}], "c": null}), 0),
        (json!({"a": [2, {"b": "y"}], "c": 1}), 3),
        (json!({"a": [1], "c": null}), 1),
        (json!({"a": [1, {}], "c": null}), 1),
    ];
    for (now, want) in rows {
        let mut found = Vec::new();
        lacks("", &then, &now, &mut found);
        assert_eq!(found.len(), want, "{now}: {found:?}");
    }
}

/// Opens the data of a cluster of the release, and compares everything in it.
async fn opens(kind: &str) {
    let home = unpacked(kind).await;
    let options = fs::read(home.path().join("meridian/options.json")).unwrap();
    let options: Value = serde_json::from_slice(&options).unwrap();
    let (replicas, consistency) = (options["replicas"].to_string(), &options["consistency"]);
    let cluster = Cluster::start_in(
        home,
        &[
            "--regions",
            "fra,iad",
            "--replicas",
            &replicas,
            "--console",
            "off",
            "--consistency",
            consistency.as_str().unwrap(),
        ],
    )
    .await;
    let edge = fs::read_to_string(cluster.dir().join("nodes/fra-1.toml")).unwrap();
    assert!(edge.contains("[shield]") && !edge.contains("region_cache"), "{edge}");
    let now = client(cluster.dir(), "contents").await;
    let mut then = recorded(&format!("{kind}.txt"));
    then.iter_mut().for_each(|(_, answer)| upgrade_sites(answer));
    compare(&then, &now);
}

#[tokio::test]
async fn opens_data_of_a_released_cp_cluster() {
    opens("cp").await;
}

#[tokio::test]
async fn opens_data_of_a_released_ap_cluster() {
    opens("ap").await;
}

#[tokio::test]
async fn opens_data_of_a_released_mixed_cluster() {
    opens("mix").await;
}

#[tokio::test]
async fn opens_data_of_a_released_single_replica() {
    opens("single").await;
}

/// Checks that the edge has the function secret and the signing key that `6eb5281c/record` stored.
async fn assert_secrets_work(cluster: &Cluster, key_file: &Path) {
    let edge = cluster.edge("fra").url;
    eventually("the function has its secret", WAIT_TIMEOUT, async || {
        let reply = Client::try_get(&format!("{edge}/key")).await.ok()?;
        (reply.text() == "terces-noitcnuf").then_some(())
    })
    .await;
    let url = format!("{edge}/styles.css");
    let signed = Process::run(&["sign", &url, "--key", key_file.to_str().unwrap()]).await;
    assert_eq!(Client::get(signed.stdout.trim()).await.status, 200, "{signed:?}");
    assert_eq!(Client::get(&url).await.status, 403);
}

#[tokio::test]
async fn encrypts_the_secrets_that_a_released_up_stored_in_clear_text() {
    let home = unpack(&released("../6eb5281c/secrets.tar.gz")).await;
    let secrets = ["signing-key-of-thirty-two-letters", "function-secret"];
    let key_file = home.path().join("key");
    fs::write(&key_file, secrets[0]).unwrap();
    let arguments = ["--regions", "fra", "--replicas", "1"];
    let mut cluster = Cluster::start_in(home, &arguments).await;
    assert_secrets_work(&cluster, &key_file).await;

    let site =
        Client::get(&format!("{}/v1/config/site/default", Control::for_cluster(&cluster).url()))
            .await;
    let at_edge = Client::get(&format!("{}/v1/sites/default", cluster.edge("fra").admin())).await;
    for reply in [&site, &at_edge] {
        let is_shown = secrets.iter().any(|secret| reply.text().contains(secret));
        assert!(reply.status == 200 && !is_shown, "{reply:?}");
    }

    // An edit keeps the secrets, and the next start has the same encryption key.
    let mut edited = site.json()["value"].clone();
    edited["stale_max"] = json!("2d");
    let (edited, dir) = (edited.to_string(), cluster.dir().to_str().unwrap().to_owned());
    let put = Process::run(&["config", "put", "site/default", &edited, "--dir", &dir]).await;
    assert!(put.status.success(), "{put:?}");
    cluster.crash_and_restart(&arguments).await;
    let url = format!("{}/v1/sites/default", cluster.edge("fra").admin());
    eventually("the edge has the edited site", WAIT_TIMEOUT, async || {
        Client::get(&url).await.json().get("stale_max").map(drop)
    })
    .await;
    assert_secrets_work(&cluster, &key_file).await;
}

/// Starts one role, and waits until it is ready at `admin`.
async fn started(home: &Path, role: &str, config: &Path, admin: &str) -> Process {
    let logs = home.join(format!("log-{}", config.file_stem().unwrap().to_str().unwrap()));
    fs::create_dir(&logs).unwrap();
    let mut process = Process::start(&logs, &[role, "--config", config.to_str().unwrap()]);
    eventually(format!("{config:?} is ready"), WAIT_TIMEOUT, async || {
        assert!(process.is_running(), "{config:?} has ended:\n{}", process.stderr());
        let answer = Client::try_get(&format!("http://{admin}/readyz")).await;
        answer.ok().filter(|answer| answer.status == 200)
    })
    .await;
    process
}

/// Gives the edge of the release a new secret for its old cursor. It has been silent since the data was made, so a
/// replica removes it a moment after its start (`health.edge_expiry`).
async fn register_again(dir: &Path, edges: &str) {
    let nowhere = "http://127.0.0.1:1";
    let edge = json!({"name": "old-1", "region": "fra", "city": "", "location": [0, 0], "url": nowhere, "admin": nowhere});
    let token = [("authorization", "Bearer a-token-for-everything")];
    let registered = eventually("the edge is registered", WAIT_TIMEOUT, async || {
        let answer = Client::request(Method::POST, edges, &token, edge.to_string().into()).await;
        answer.status.is_success().then(|| answer.json())
    })
    .await;
    let before = fs::read_to_string(dir.join("old-1")).unwrap();
    let (secret, (_, cursor)) =
        (registered["secret"].as_str().unwrap(), before.split_once(' ').unwrap());
    fs::write(dir.join("old-1"), format!("{secret} {cursor}")).unwrap();
}

#[tokio::test]
async fn edges_get_the_purges_that_a_release_folded() {
    for (kind, replicas) in [("single", 1), ("ap", 3)] {
        let home = unpacked(kind).await;
        let dir = home.path().join("meridian");
        let ports: Vec<Socket> = (0..3).map(|_| reserve_port()).collect();
        let at = bound_address(&ports[0]);
        let names: Vec<String> = (1..=replicas).map(|n| format!("control-{n}")).collect();
        let peers = names.iter().zip(&ports).skip(1);
        let peers: String =
            peers.map(|(name, port)| format!("{name} = \"{}\"\n", bound_address(port))).collect();
        let class = if kind == "ap" { "ap" } else { "cp" };
        fs::write(dir.join("token"), "a-token-for-everything").unwrap();
        let config = dir.join("control.toml");
        let text = format!(
            "name = \"control-1\"\nregion = \"fra\"\nlisten = \"{at}\"\ndata = \"data/control-1\"\n\
             replicas = {names:?}\n[peers]\n{peers}[raft]\nsecret = \"token\"\n\
             [consistency]\npurges = \"{class}\"\nconfig = \"{class}\"\nhealth = \"{class}\"\n\
             [[token]]\nname = \"t\"\nscopes = [\"edge\"]\nfile = \"token\"\n"
        );
        fs::write(&config, text).unwrap();
        let controls = json!({"controls": [{"name": "control-1", "url": format!("http://{at}")}]});
        fs::write(dir.join("cluster.json"), controls.to_string()).unwrap();
        let _replica = started(home.path(), "control", &config, &at.to_string()).await;
        register_again(&dir, &format!("http://{at}/v1/edges")).await;
        let now = client(&dir, "changes").await;
        compare(&recorded(&format!("{kind}-changes.txt")), &now);
    }
}

#[tokio::test]
async fn edges_start_with_the_sites_that_a_release_kept() {
    let (home, origin, silent) =
        (unpacked("cp").await, ScriptedOrigin::start().await, reserve_port());
    let dir = home.path().join("meridian");
    let (token, state) = (dir.join("token"), dir.join("data/fra-1"));
    fs::write(&token, "a-token-of-scope-edge").unwrap();
    let follow = format!(
        "replicas = [\"control-1\"]\ntoken_file = {token:?}\nstate = {state:?}\nready_after = \"10ms\""
    );
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.peers.insert(
            "control-1".parse().unwrap(),
            bound_address(&silent).to_string().parse().unwrap(),
        );
        edge.control = Some(toml::from_str(&follow).unwrap());
    })
    .await;
    let page = format!("{}/v1/explain?url=http://shop.example/img/a", edge.admin());
    let explained = Client::get(&page).await.json();
    let rule = &explained["rules"][0]["name"];
    assert_eq!((&explained["site"], rule), (&json!("shop"), &json!("images")), "{explained}");
}
