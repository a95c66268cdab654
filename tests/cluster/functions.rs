//! Functions in a complete cluster: a file that is watched, versions from the control plane, purges.

use std::path::{Path, PathBuf};

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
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

async fn run(cluster: &Cluster, words: &[&str]) -> ProcessOutput {
    Process::run(&[&["function"], words, &["--dir", cluster.dir().to_str().unwrap()]].concat())
        .await
}

async fn done(cluster: &Cluster, words: &[&str]) -> String {
    let ended = run(cluster, words).await;
    assert!(ended.status.success(), "{words:?}: {ended:?}");
    ended.stdout
}

/// Counts its runs for `/runs`, tags `/a`, and keeps everything else out of the cache.
const FETCHING_FUNCTION: &str = "export default { fetch(request) {
    if (request.url.endsWith('/a')) return fetch(request, { cf: { cacheTags: ['own'] } });
    if (!request.url.endsWith('/runs')) return fetch(request, { cache: 'no-store' });
    request = new Request(request);
    request.headers.set('x-runs', (request.headers.get('x-runs') ?? '') + '1');
    return fetch(request);
} }";

#[tokio::test]
async fn the_function_of_up_runs_before_the_shield_and_follows_its_file() {
    let (origin, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let (file, url) = (save(home.path(), "hello.js", FETCHING_FUNCTION), origin.url());
    let words =
        [&url, "--regions", "iad,fra,nrt", "--shield", "iad", "--function", file.to_str().unwrap()];
    let cluster = Cluster::start(&words).await;
    check_single_run(&cluster, &origin).await;
    check_fetch_options(&cluster, &origin).await;
    check_saved_file(&cluster, home.path()).await;
}

/// `up` reloads a function when it is saved.
async fn check_saved_file(cluster: &Cluster, home: &Path) {
    save(home, "hello.js", &answering("two"));
    for region in ["fra", "nrt"] {
        let edge = cluster.edge(region);
        let is_new = async || (edge.get("/").await.text() == "two").then_some(());
        eventually("the edge has what was saved", WAIT_TIMEOUT, is_new).await;
    }
    save(home, "hello.js", "export default {\n  fetch(");
    let said = async || cluster.up().stderr().contains("function not loaded").then_some(());
    eventually("the terminal shows the error", WAIT_TIMEOUT, said).await;
    assert_eq!(cluster.edge("fra").get("/").await.text(), "two");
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
async fn deployed_functions_reach_the_edges_that_can_load_them() {
    let mut cluster =
        Cluster::start(&["--regions", "fra,nrt", "--origin-networks", "127.0.0.1"]).await;
    check_versions(&mut cluster).await;
    check_merged_logs(&cluster).await;
    check_other_host(&cluster, 1).await;
    check_unloadable_code(&cluster).await;
}

/// Versions go to some clients to all and back.
async fn check_versions(cluster: &mut Cluster) {
    let home = tempfile::tempdir().unwrap();
    let [one, two, broken] = [
        ("1.js", answering("one")),
        ("2.js", answering("two")),
        ("3.js", "export default 7".to_owned()),
    ]
    .map(|(name, code)| save(home.path(), name, &code).to_str().unwrap().to_owned());
    let (fra, nrt) = (cluster.edge("fra"), cluster.edge("nrt"));
    let now = async || [fra.get("/").await.text().to_owned(), nrt.get("/").await.text().to_owned()];

    let first = run(cluster, &["deploy", "default", &one, "--region", "nrt"]).await;
    assert_eq!(first.status.code(), Some(2), "there is nothing for the others yet: {first:?}");
    let told = done(cluster, &["deploy", "default", &one, "--env", "MORE=!"]).await;
    assert!(told.contains("live at 2 edges"), "{told}");
    assert_eq!(now().await, ["one!", "one!"]);

    done(cluster, &["deploy", "default", &two, "--region", "nrt"]).await;
    assert_eq!(now().await, ["one!", "two!"], "values stay");
    let listed = done(cluster, &["list", "default"]).await;
    assert!(listed.contains("all others") && listed.contains("nrt"), "{listed}");

    done(cluster, &["deploy", "default", &two]).await;
    assert_eq!(now().await, ["two!", "two!"]);
    let refused = run(cluster, &["deploy", "default", &broken]).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert_eq!(now().await, ["two!", "two!"]);

    done(cluster, &["rollback", "default"]).await;
    assert_eq!(now().await, ["one!", "one!"]);
    let gone = cluster.kill(&fra.name);
    let fra = cluster.wait_for_restart(&gone).await;
    assert_eq!(fra.get("/").await.text(), "one!", "after a restart, too");
}

/// Edges refuse code that they cannot load.
async fn check_unloadable_code(cluster: &Cluster) {
    let home = tempfile::tempdir().unwrap();
    let file = save(home.path(), "a.js", "export default { fetch: () => new Response('good') }");
    done(cluster, &["deploy", "default", file.to_str().unwrap()]).await;

    // As another program might write it, without a check.
    let control = Control::for_cluster(cluster);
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
    let refused = eventually("the edge names the error", WAIT_TIMEOUT, async || {
        let view = Client::get_with(&view, &[("authorization", &token)]).await.json();
        Some(view["refused"].clone()).filter(|refused| refused["message"].is_string())
    })
    .await;
    assert!(done(cluster, &["logs", "default"]).await.contains("not loaded"));
    assert_eq!(refused["version"], format!("sha256:{hash}"));
    assert_eq!(fra.get("/").await.text(), "good", "the last good one stays");
}

/// Function logs of all edges are merged.
async fn check_merged_logs(cluster: &Cluster) {
    let home = tempfile::tempdir().unwrap();
    let code = "export default { fetch(request) { console.log('saw', new URL(request.url).pathname); return new Response('') } }";
    let file = save(home.path(), "a.js", code);
    done(cluster, &["deploy", "default", file.to_str().unwrap()]).await;
    cluster.edge("fra").get("/one").await;
    cluster.edge("nrt").get("/two").await;
    let text = done(cluster, &["logs", "default"]).await;
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[0].contains("fra-1") && lines[0].ends_with("saw /one"), "{text}");
    assert!(lines[1].contains("nrt-1") && lines[1].ends_with("saw /two"), "{text}");
    let shown = async || cluster.up().stderr().contains("[default] saw /two").then_some(());
    eventually("the terminal shows the line", WAIT_TIMEOUT, shown).await;
}

/// A function runs at the client's edge and not at the shield.
async fn check_single_run(cluster: &Cluster, origin: &ScriptedOrigin) {
    origin.script_fn("/runs", |seen: &ReceivedRequest| {
        let runs = seen.header("x-runs").unwrap_or("0").to_owned();
        ok(runs).header("cache-control", "max-age=60")
    });
    for region in ["fra", "nrt", "iad"] {
        let reply = cluster.edge(region).get("/runs").await;
        assert_eq!(reply.text(), "1", "{region}: {reply:?}");
    }
    assert_eq!(origin.count("/runs"), 1, "the shield has it under the same key");
}

#[tokio::test]
async fn a_function_can_be_tested_without_a_cluster() {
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

/// A function of `size` bytes, of which `random` hardly compress.
fn make_large(text: &str, random: usize, size: usize) -> String {
    let noise: String = (0..random / 64).map(|n| sha256(&n.to_string())).collect();
    let code = format!("/*{noise}*/{}", answering(text));
    " ".repeat(size - code.len()) + &code
}

#[tokio::test]
async fn large_code_is_deployed_in_parts_and_removed_with_them() {
    for (mode, first_size) in [("cp", 5 << 20), ("ap", choose_size(2 << 20, 5 << 20))] {
        let mut cluster =
            Cluster::start(&["--regions", "fra", "--replicas", "1", "--consistency", mode]).await;
        let (fra, home) = (cluster.edge("fra"), tempfile::tempdir().unwrap());
        let deploy = async |cluster: &Cluster, text: &str, size: usize| {
            let file = save(home.path(), "a.js", &make_large(text, 100_000, size));
            run(cluster, &["deploy", "default", file.to_str().unwrap(), "--timeout", "1m"]).await
        };
        assert!(deploy(&cluster, "", (5 << 20) + 1).await.stderr.contains("at most 5MiB"));
        for (text, size) in [("one", first_size), ("two", 1 << 20)] {
            let ended = deploy(&cluster, text, size).await;
            assert_eq!(fra.get("/").await.text(), text, "{ended:?}");
        }
        done(&cluster, &["rollback", "default"]).await;
        let gone = cluster.kill(&fra.name);
        assert_eq!(cluster.wait_for_restart(&gone).await.get("/").await.text(), "one");

        // As if the history were full.
        let config = async |words: &[&str]| {
            let ended = Process::run(
                &[&["config"], words, &["--json", "--dir", cluster.dir().to_str().unwrap()]]
                    .concat(),
            )
            .await;
            assert!(ended.status.success(), "{ended:?}");
            serde_json::from_str::<serde_json::Value>(&ended.stdout).unwrap()
        };
        let mut history = config(&["get", "versions/default"]).await["value"].clone();
        history["versions"][1]["parts"] = json!(254);
        config(&["put", "versions/default", &history.to_string()]).await;
        let control = Control::for_cluster(&cluster);
        let keys = format!("{}/v1/config?only=keys", control.url());
        let count_code = async || {
            Client::get_with(&keys, &[("authorization", control.bearer())])
                .await
                .text()
                .matches("\"code/")
                .count()
        };
        assert_eq!(count_code().await, 6, "two indexes with two parts each");
        assert!(deploy(&cluster, "three", 1 << 20).await.status.success());
        assert_eq!(count_code().await, 6);
    }
}

#[tokio::test]
async fn other_hosts_must_be_in_origin_networks() {
    check_other_host(&Cluster::start(&["--origin-networks", "127.0.0.2"]).await, 0).await;
}

/// A function fetches from `localhost`, which gets this many `requests`.
async fn check_other_host(cluster: &Cluster, requests: usize) {
    let (other, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    other.script("/", ok("other"));
    let url = other.url().replace("127.0.0.1", "localhost");
    let code = format!("export default {{ fetch: () => fetch('{url}') }}");
    let file = save(home.path(), "a.js", &code);
    done(cluster, &["deploy", "default", file.to_str().unwrap(), "--fetch-origin", &url]).await;
    cluster.edge("fra").get("/").await;
    let log = done(cluster, &["logs", "default"]).await;
    assert_eq!(
        (other.count("/"), log.contains("origin_networks")),
        (requests, requests == 0),
        "{log}"
    );
}

/// A shield does not undo the options of a fetch.
async fn check_fetch_options(cluster: &Cluster, origin: &ScriptedOrigin) {
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    for round in 1..=2 {
        for path in ["/a", "/a", "/b", "/b"] {
            cluster.edge("fra").get(path).await;
        }
        assert_eq!((origin.count("/a"), origin.count("/b")), (round, 2 * round));
        Control::for_cluster(cluster).purge_everywhere(&json!({"tag": "own"})).await;
    }
}

#[tokio::test]
async fn a_local_test_has_caches_other_hosts_and_advice() {
    let (other, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    other.script("/", ok("other"));
    let code = "export default { async fetch(request, env) {
        const init = { headers: request.headers, cf: { polish: 'off' } };
        await caches.default.put(request, await fetch(env.URL, init));
        return new Response(request.cf.colo + await (await caches.default.match(request)).text());
    } }";
    let (file, url) = (save(home.path(), "a.js", code), other.url());
    let words = [
        "function",
        "test",
        file.to_str().unwrap(),
        "-H",
        "Cookie: a=b",
        "--fetch-origin",
        &url,
        "--env",
        &format!("URL={url}"),
    ];
    let ended = Process::run(&words).await;
    assert!(ended.stdout.contains("LOCALother") && ended.stderr.contains("cf.polish"), "{ended:?}");
    assert_eq!(other.requests("/")[0].header("cookie"), None);
    let file = save(home.path(), "a.ts", "export default { fetch(request: Request) {} }");
    let ended = Process::run(&["function", "test", file.to_str().unwrap()]).await;
    assert!(ended.stderr.contains("TypeScript must be compiled first"), "{ended:?}");
}

fn sha256(text: &str) -> String {
    use sha2::Digest;
    sha2::Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}
