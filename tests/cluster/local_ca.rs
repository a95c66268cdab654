//! HTTPS of `meridian up`; `meridian trust` and `untrust`, with a system and a home folder of their own.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bytes::Bytes;
use http::{Request, StatusCode};
use meridian_control_tls::certificate::parse_info;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::roots;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::http3::Http3;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::tls::tls_handshake;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::TempDir;
use tokio::net::TcpStream;

/// Keeps each entry of a database as a file.
const CERTUTIL: &str = r#"#!/bin/sh
action=$1
shift
while [ $# -gt 0 ]; do
    case $1 in
        -d) database=${2#sql:}; shift ;;
        -n) name=$2; shift ;;
        -i) file=$2; shift ;;
    esac
    shift
done
case $action in
    -N) : >"$database/cert9.db" ;;
    -A) cp "$file" "$database/$name" ;;
    -L) test -f "$database/$name" ;;
    -D) rm "$database/$name" ;;
esac
"#;

const SYSTEM: &str = "root/usr/local/share/ca-certificates";

/// A machine whose programs only write down that they ran.
fn machine() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let at = |path: &str| home.path().join(path);
    for folder in ["root/usr/bin", SYSTEM, ".mozilla/firefox/a.default"] {
        fs::create_dir_all(at(folder)).unwrap();
    }
    fs::write(at(".mozilla/firefox/a.default/cert9.db"), "").unwrap();
    fs::write(at(SYSTEM).join("other.crt"), "other").unwrap();
    let update = format!("#!/bin/sh\nls {} >{}\n", at(SYSTEM).display(), at("taken").display());
    for (name, text) in [("certutil", CERTUTIL), ("update-ca-certificates", &update)] {
        let program = at("root/usr/bin").join(name);
        fs::write(&program, text).unwrap();
        fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();
    }
    home
}

async fn run(home: &TempDir, words: &[&str]) -> ProcessOutput {
    let root = home.path().join("root");
    let all = [words, &["--root", root.to_str().unwrap()]].concat();
    Process::start(home.path(), &all).wait().await
}

/// The files of all stores, with their content.
fn stores(home: &Path) -> BTreeMap<String, String> {
    let folders = [SYSTEM, ".pki/nssdb", ".mozilla/firefox/a.default"];
    let entries = folders.iter().flat_map(|folder| fs::read_dir(home.join(folder)).into_iter());
    let files = entries.flatten().map(|entry| entry.unwrap().path());
    files.map(|file| (file.display().to_string(), fs::read_to_string(file).unwrap())).collect()
}

#[tokio::test]
async fn trust_changes_stores_only_when_told_and_untrust_takes_it_back() {
    let home = machine();
    let before = stores(home.path());
    let refused = run(&home, &["trust"]).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(refused.stderr.contains("--yes"), "{refused:?}");
    for folder in [SYSTEM, ".pki/nssdb", ".mozilla/firefox/a.default"] {
        assert!(refused.stdout.contains(folder), "no {folder} in {refused:?}");
    }
    assert_eq!(stores(home.path()), before);

    let trusted = run(&home, &["trust", "--yes"]).await;
    assert!(trusted.status.success() && trusted.stdout.contains("Restart"), "{trusted:?}");
    let authority = home.path().join(".local/share/meridian/ca/ca.pem");
    let authority = fs::read_to_string(authority).unwrap();
    let have = stores(home.path()).into_values().filter(|content| *content == authority);
    assert_eq!(have.count(), 3);
    let taken = || fs::read_to_string(home.path().join("taken")).unwrap();
    assert!(taken().contains("meridian-localhost-"), "{}", taken());
    let again = run(&home, &["trust"]).await;
    assert!(again.status.success() && again.stdout.contains("has it"), "{again:?}");

    let removed = run(&home, &["untrust", "--yes"]).await;
    assert!(removed.status.success(), "{removed:?}");
    let mut after = stores(home.path());
    after.retain(|file, _| !file.ends_with(".pki/nssdb/cert9.db")); // an empty database stays
    assert_eq!(after, before);
    assert_eq!(taken(), "other.crt\n");
    let again = run(&home, &["untrust"]).await;
    assert!(
        again.status.success() && again.stdout.contains("No trust store that was found"),
        "{again:?}"
    );
}

#[tokio::test]
async fn trust_uses_the_database_of_chrome_and_creates_none_that_hides_it() {
    for data in [".local/share", "elsewhere"] {
        let home = machine();
        let at = |path: &str| home.path().join(path);
        let database = at(data).join("pki/nssdb");
        fs::create_dir_all(&database).unwrap();
        fs::write(database.join("cert9.db"), "").unwrap();
        let root = at("root");
        let moved = at("elsewhere");
        let variable = (data == "elsewhere").then(|| ("XDG_DATA_HOME", moved.to_str().unwrap()));
        for (command, files) in [("trust", 2), ("untrust", 1)] {
            let words = [command, "--yes", "--root", root.to_str().unwrap()];
            let ended = Process::start_with(variable.as_slice(), home.path(), &words).wait().await;
            assert!(ended.status.success(), "{ended:?}");
            assert!(!at(".pki").exists(), "{command} has hidden {data}/pki");
            assert_eq!(fs::read_dir(&database).unwrap().count(), files, "{command} {data}");
        }
    }
}

/// The answer of `host` at `url`, to a client that accepts only certificates of the cluster's account.
async fn over_tls(cluster: &Cluster, url: &str, host: &str) -> Reply {
    let authority = cluster.home().join(".local/share/meridian/ca/ca.pem");
    let roots = roots::from_pem(&fs::read(authority).unwrap()).unwrap();
    let stream = TcpStream::connect(address(url)).await.unwrap();
    let stream =
        tls_handshake(stream, host, for_origins(roots, None, false).unwrap()).await.unwrap();
    if host.ends_with("localhost") {
        // gRPC clients reject a certificate of this CA that also lists an address.
        let chain = stream.get_ref().1.peer_certificates().unwrap();
        assert_eq!(parse_info(chain).unwrap().names, [host]);
    }
    let mut client = Client::http1_over("https", host, stream).await.unwrap();
    client.send(get("/")).await.unwrap()
}

#[tokio::test]
async fn a_cluster_serves_https_and_http3() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok("home"));
    let cluster = Cluster::start(&[&origin.url()]).await;
    check_http3(&cluster, &origin).await;
    check_names(&cluster).await;
}

/// A cluster serves HTTPS for each name of this machine.
async fn check_names(cluster: &Cluster) {
    let (https, edge) = (cluster.file().https.unwrap(), cluster.edge("fra").https.unwrap());
    assert!(cluster.up().stdout().contains(&format!("{https}: `meridian trust`")));
    for (url, host) in [
        (&https, "localhost"),
        (&https, "127.0.0.1"),
        (&https, "a.localhost"),
        (&edge, "127.0.0.1"),
    ] {
        assert_eq!(over_tls(cluster, url, host).await.status, StatusCode::OK, "{url} {host}");
    }

    let control = cluster.file().controls.first().unwrap().url.clone();
    let shop =
        r#"{"value":{"hosts":["shop.localhost"],"origins":["origin-1"],"https":"redirect"}}"#;
    let key = format!("{control}/v1/config/site/shop");
    let reply = Client::put_json(&key, shop, Some(&cluster.token())).await;
    assert!(reply.status.is_success(), "{reply:?}");
    let port = https.rsplit_once(':').unwrap().1;
    let site = cluster.file().site;
    eventually("the site sends clients to HTTPS at the front door", WAIT_TIMEOUT, async || {
        let reply = Client::get_with(&site, &[("host", "shop.localhost")]).await;
        let location = format!("https://shop.localhost:{port}/");
        (reply.header("location") == Some(location.as_str())).then_some(())
    })
    .await;
    let reply = over_tls(cluster, &https, "shop.localhost").await;
    assert_eq!(reply.status, StatusCode::OK);
}

/// Browsers get HTTP/3 at the front door.
async fn check_http3(cluster: &Cluster, origin: &ScriptedOrigin) {
    origin.script("/a", ok("a").header("alt-svc", "h3=\":1\""));
    origin.script("/upload", ok("thanks"));
    let https = cluster.file().https.unwrap();
    let port = https.rsplit_once(':').unwrap().1;
    let alternative = format!("h3=\":{port}\"; ma=86400");
    assert_eq!(over_tls(cluster, &https, "localhost").await.header("alt-svc"), Some(&*alternative));
    assert_eq!(Client::get(&cluster.file().site).await.header("alt-svc"), None, "in clear text");

    let authority = fs::read(cluster.home().join(".local/share/meridian/ca/ca.pem")).unwrap();
    let url = format!("https://127.0.0.1:{port}");
    let mut client = Http3::connect_with_ca(&authority, &url, "localhost").await.unwrap();
    let reply = client.send(get("/a")).await.unwrap();
    assert_eq!((reply.status, reply.text()), (StatusCode::OK, "a"));
    assert!(reply.headers.get_all("alt-svc").iter().eq([alternative.as_str()]), "{reply:?}");
    let body = Bytes::from(vec![7; 300_000]);
    let upload = Request::post("/upload").body(body.clone()).unwrap();
    assert_eq!(client.send(upload).await.unwrap().status, StatusCode::OK);
    let seen = origin.requests("/upload").pop().unwrap();
    assert!(seen.body == body, "{} bytes", seen.body.len());
    assert_eq!(seen.header("x-forwarded-proto"), Some("https"));
    assert_eq!(seen.header("via"), None, "{seen:?}");
}

#[tokio::test]
async fn a_cluster_goes_on_without_https_if_its_home_is_not_writable() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join(".local"), "a file, so that no folder can be made").unwrap();
    let cluster = Cluster::start_in(home, &["--regions", "fra", "--replicas", "1"]).await;
    assert_eq!((cluster.file().https, cluster.edge("fra").https), (None, None));
    let said = cluster.up().stderr();
    assert_eq!(said.matches("continuing without HTTPS: cannot create").count(), 1, "{said}");
    assert_eq!(Client::get(&cluster.file().site).await.status, StatusCode::OK);
}
