//! Functions in a complete cluster: a file that is watched, versions from the control plane, purges.

use std::path::{Path, PathBuf};

use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, Seen, ok};
use meridian_tests::process::{Ended, Process};
use meridian_tests::wait::{PATIENCE, eventually};
use serde_json::json;

fn answering(text: &str) -> String {
    format!(
        "export default {{ fetch(request, env) {{ return new Response('{text}' + (env.MORE ?? '')) }} }}"
    )
}

fn save(folder: &Path, name: &str, code: &str) -> PathBuf {
    let file = folder.join(name);
    std::fs::write(&file, code).unwrap();
    file
}

async fn get(edge: &Node, path: &str) -> Reply {
    Client::get(&format!("{}{path}", edge.url)).await
}

async fn run(cluster: &Cluster, words: &[&str]) -> Ended {
    Process::run(&[&["function"], words, &["--dir", cluster.dir().to_str().unwrap()]].concat())
        .await
}

async fn done(cluster: &Cluster, words: &[&str]) -> String {
    let ended = run(cluster, words).await;
    assert!(ended.status.success(), "{words:?}: {ended:?}");
    ended.stdout
}

#[tokio::test]
async fn up_reloads_a_function_when_it_is_saved() {
    let home = tempfile::tempdir().unwrap();
    let file = save(home.path(), "hello.js", &answering("one"));
    let words = ["--regions", "fra,nrt", "--function", file.to_str().unwrap()];
    let cluster = Cluster::start(&words).await;
    assert_eq!(get(&cluster.edge("fra"), "/").await.text(), "one");
    save(home.path(), "hello.js", &answering("two"));
    for region in ["fra", "nrt"] {
        let edge = cluster.edge(region);
        let is_new = async || (get(&edge, "/").await.text() == "two").then_some(());
        eventually("the edge has what was saved", PATIENCE, is_new).await;
    }
    save(home.path(), "hello.js", "export default {\n  fetch(");
    let said = async || cluster.up().stderr().contains("function not loaded").then_some(());
    eventually("the terminal shows the error", PATIENCE, said).await;
    assert_eq!(get(&cluster.edge("fra"), "/").await.text(), "two");
}

#[tokio::test]
async fn up_refuses_code_that_cannot_be_loaded() {
    let home = tempfile::tempdir().unwrap();
    let file = save(home.path(), "broken.js", "export default {\n  fetch( {");
    let dir = home.path().join("dir");
    let words =
        ["up", "--port", "0", "--dir", dir.to_str().unwrap(), "--function", file.to_str().unwrap()];
    let ended = Process::run(&words).await;
    assert_eq!(ended.status.code(), Some(2), "{ended:?}");
    assert!(
        ended.stderr.contains("broken.js:2:") && ended.stderr.contains("SyntaxError"),
        "{}",
        ended.stderr
    );
}

#[tokio::test]
async fn versions_go_to_some_clients_to_all_and_back() {
    let home = tempfile::tempdir().unwrap();
    let [one, two, broken] = [
        ("1.js", answering("one")),
        ("2.js", answering("two")),
        ("3.js", "export default 7".to_owned()),
    ]
    .map(|(name, code)| save(home.path(), name, &code).to_str().unwrap().to_owned());
    let mut cluster = Cluster::start(&["--regions", "fra,nrt"]).await;
    let (fra, nrt) = (cluster.edge("fra"), cluster.edge("nrt"));
    let now =
        async || [get(&fra, "/").await.text().to_owned(), get(&nrt, "/").await.text().to_owned()];

    let first = run(&cluster, &["deploy", "default", &one, "--region", "nrt"]).await;
    assert_eq!(first.status.code(), Some(2), "there is nothing for the others yet: {first:?}");
    let told = done(&cluster, &["deploy", "default", &one, "--env", "MORE=!"]).await;
    assert!(told.contains("live at 2 edges"), "{told}");
    assert_eq!(now().await, ["one!", "one!"]);

    done(&cluster, &["deploy", "default", &two, "--region", "nrt"]).await;
    assert_eq!(now().await, ["one!", "two!"], "values stay");
    let listed = done(&cluster, &["list", "default"]).await;
    assert!(listed.contains("all others") && listed.contains("nrt"), "{listed}");

    done(&cluster, &["deploy", "default", &two]).await;
    assert_eq!(now().await, ["two!", "two!"]);
    let refused = run(&cluster, &["deploy", "default", &broken]).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert_eq!(now().await, ["two!", "two!"]);

    done(&cluster, &["rollback", "default"]).await;
    assert_eq!(now().await, ["one!", "one!"]);
    let gone = cluster.kill(&fra.name);
    let fra = cluster.restarted(&gone).await;
    assert_eq!(get(&fra, "/").await.text(), "one!", "after a restart, too");
}

#[tokio::test]
async fn edges_refuse_code_that_they_cannot_load() {
    let home = tempfile::tempdir().unwrap();
    let file = save(home.path(), "a.js", &answering("good"));
    let cluster = Cluster::start(&["--regions", "fra"]).await;
    done(&cluster, &["deploy", "default", file.to_str().unwrap()]).await;

    // As another program might write it, without a check.
    let control = Control::of(&cluster);
    let code = "export default { fetch( {";
    let hash = sha256(code);
    let put = async |key: &str, value: serde_json::Value| {
        let url = format!("{}/v1/config/{key}", control.url());
        Client::put_json(&url, &json!({ "value": value }).to_string(), Some(&cluster.token())).await
    };
    let other = put(&format!("code/{}", "0".repeat(64)), json!(code)).await;
    assert_eq!(other.status, 422, "its name is that of its content: {other:?}");
    assert_eq!(put(&format!("code/{hash}"), json!(code)).await.status, 200);
    let url = format!("{}/v1/config/site/default", control.url());
    let mut site = Client::get(&url).await.json()["value"].clone();
    site["function"]["code"] = json!(format!("sha256:{hash}"));
    assert_eq!(put("site/default", site).await.status, 200);

    let fra = cluster.edge("fra");
    let token = format!("Bearer {}", cluster.token());
    let view = format!("{}/v1/functions/default", fra.admin());
    let refused = eventually("the edge names the error", PATIENCE, async || {
        let view = Client::get_with(&view, &[("authorization", &token)]).await.json();
        Some(view["refused"].clone()).filter(|refused| refused["message"].is_string())
    })
    .await;
    assert_eq!(refused["version"], format!("sha256:{hash}"));
    assert_eq!(get(&fra, "/").await.text(), "good", "the last good one stays");
}

#[tokio::test]
async fn logs_of_all_edges_are_one() {
    let home = tempfile::tempdir().unwrap();
    let code = "export default { fetch(request) { console.log('saw', new URL(request.url).pathname); return new Response('') } }";
    let file = save(home.path(), "a.js", code);
    let cluster = Cluster::start(&["--regions", "fra,nrt"]).await;
    done(&cluster, &["deploy", "default", file.to_str().unwrap()]).await;
    get(&cluster.edge("fra"), "/one").await;
    get(&cluster.edge("nrt"), "/two").await;
    let text = done(&cluster, &["logs", "default"]).await;
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[0].contains("fra-1") && lines[0].ends_with("saw /one"), "{text}");
    assert!(lines[1].contains("nrt-1") && lines[1].ends_with("saw /two"), "{text}");
}

#[tokio::test]
async fn a_function_runs_at_the_clients_edge_and_not_at_the_shield() {
    let (origin, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    origin.script_fn("/a", |seen: &Seen| {
        let runs = seen.header("x-runs").unwrap_or("0").to_owned();
        ok(runs).header("cache-control", "max-age=60")
    });
    let code = "export default { fetch(request) {
        request = new Request(request);
        request.headers.set('x-runs', (request.headers.get('x-runs') ?? '') + '1');
        return fetch(request);
    } }";
    let file = save(home.path(), "a.js", code);
    let url = origin.url();
    let words =
        [&url, "--regions", "iad,fra,nrt", "--shield", "iad", "--function", file.to_str().unwrap()];
    let cluster = Cluster::start(&words).await;
    for region in ["fra", "nrt", "iad"] {
        let reply = get(&cluster.edge(region), "/a").await;
        assert_eq!(reply.text(), "1", "{region}: {reply:?}");
    }
    assert_eq!(origin.count("/a"), 1, "the shield has it under the same key");
}

#[tokio::test]
async fn one_request_needs_no_cluster() {
    let home = tempfile::tempdir().unwrap();
    let code = "export default { async fetch(request, env) {
        console.log('hello', env.NAME);
        request = new Request(request);
        request.headers.set('x-new', 'yes');
        const response = await fetch(request);
        return new Response('got: ' + await response.text(), { status: 201 });
    } }";
    let file = save(home.path(), "a.js", code);
    let words =
        ["function", "test", file.to_str().unwrap(), "/b", "-H", "A: b", "--env", "NAME=you"];
    let ended = Process::run(&words).await;
    assert!(ended.status.success(), "{ended:?}");
    assert!(
        ended.stderr.contains("hello you") && ended.stderr.contains("CPU time"),
        "{}",
        ended.stderr
    );
    assert!(ended.stdout.starts_with("201 Created"), "{}", ended.stdout);
    for want in ["got: GET http://localhost/b", "a: b", "x-new: yes"] {
        assert!(ended.stdout.contains(want), "{want} in {}", ended.stdout);
    }
    save(home.path(), "a.js", "export default { fetch() { null.x } }");
    let ended = Process::run(&words).await;
    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    assert!(
        ended.stderr.contains("threw") && ended.stderr.contains("TypeError"),
        "{}",
        ended.stderr
    );
}

fn sha256(text: &str) -> String {
    use sha2::Digest;
    sha2::Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}
