//! Private S3 buckets as origins, against a [`mock`]. `tests/interop/seaweedfs` uses a real store.

pub(crate) mod mock;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use http::Method;
use meridian_config::edge::Edge;
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::buckets::mock::{KEYS, MockS3, REPEATS};

/// An edge whose `[[origin]]` is `media/public/`, with further keys for its site.
pub(crate) async fn start_edge(
    s3: &MockS3,
    site: &str,
    change: impl FnOnce(&mut Edge),
) -> EdgeProcess {
    let table = format!("bucket = 'media'\nprefix = 'public'\nkey = '{}'", KEYS[0]);
    let site = format!(
        "name = 'default'\ndefault = true\norigin = 'origin-1'\ndefault_ttl = '1h'\nfailure_ttl = '0s'\nserve_stale_after = '1m'\nresilience = false\n{site}"
    );
    EdgeProcess::start(&s3.server, |edge| {
        edge.origin[0].s3 = Some(toml::from_str(&table).unwrap());
        edge.site[0] = toml::from_str(&site).unwrap();
        change(edge);
    })
    .await
}

pub(crate) fn add_disk(edge: &mut Edge) {
    let table =
        "folder = 'disk'\ncapacity = '1GiB'\nkeep_free = '0B'\nmin_uses = 1\nwrite_rate = '0B'";
    edge.disk = Some(toml::from_str(table).unwrap());
}

pub(crate) async fn wait_for_disk(edge: &EdgeProcess) {
    let url = format!("{}/v1/status", edge.admin());
    let is_on =
        async || (Client::get(&url).await.json().pointer("/disk/state")? == "on").then_some(());
    eventually("the edge has read its disk", WAIT_TIMEOUT, is_on).await;
}

pub(crate) async fn send(edge: &EdgeProcess, line: &str, headers: &[(&str, &str)]) -> Reply {
    let (method, target) = line.split_once(' ').unwrap();
    Client::request(method.parse().unwrap(), &format!("{}{target}", edge.url()), headers, "".into())
        .await
}

pub(crate) async fn call_admin(edge: &EdgeProcess, path: &str, body: &'static str) {
    let (url, headers) =
        (format!("{}{path}", edge.admin()), [("content-type", "application/json")]);
    let reply = Client::request(Method::POST, &url, &headers, body.into()).await;
    assert!(reply.status.is_success(), "{reply:?}");
}

async fn wait_for_log(edge: &mut EdgeProcess, text: &str) {
    // Edges check key files every ten seconds.
    eventually(text, WAIT_TIMEOUT * 3, async || {
        edge.process().stderr().contains(text).then_some(())
    })
    .await;
}

fn edit_config(edge: &EdgeProcess, old: &str, new: &str) {
    let file = edge.home().join("edge.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
}

#[tokio::test]
async fn all_spellings_of_a_name_share_one_response() {
    let s3 = MockS3::start().await;
    let edge = start_edge(&s3, "", |_| {}).await;
    let rows = [
        ("a b", ["/a%20b", "/a%20b?acl"]),
        ("a+b", ["/a+b?a;b", "/a%2bb"]),
        ("100%", ["/100%25", "/100%"]),
        ("%41", ["/%2541", "/%254%31"]),
        ("@(:)!", ["/@(:)!", "/%40%28%3A%29%21"]),
        ("ü?#", ["/%C3%BC%3F%23", "/%c3%bc%3f%23"]),
        ("a//b", ["/a//b", "/a%2F/b"]),
    ];
    for (name, paths) in rows {
        for path in paths {
            let reply = send(&edge, &format!("GET {path}"), &[("cookie", "session=1")]).await;
            assert_eq!(reply.text(), format!("media/public/{name}"), "{path}: {reply:?}");
        }
    }
    assert_eq!(s3.server.all_requests().len(), rows.len());
}

#[tokio::test]
async fn a_purge_covers_all_spellings() {
    let s3 = MockS3::start().await;
    let rule = "[[rule]]\nwhen.path = ['/a+*']\nresponse_set = ['x-rule: 1']";
    let edge = start_edge(&s3, rule, |_| {}).await;
    let purges = [
        r#"{"url":"/a+b"}"#,
        r#"{"url":"/a%2Bb?v=2"}"#,
        r#"{"prefix":"/a%2B"}"#,
        r#"{"tag":"objects"}"#,
        r#"{"all":true}"#,
    ];
    for (done, purge) in purges.into_iter().enumerate() {
        // The spelling that evades the rule does not decide what other clients get.
        for (path, want) in [("/a%2Bb", None), ("/a+b", Some("1"))].repeat(2) {
            assert_eq!(edge.get(path).await.header("x-rule"), want);
        }
        assert_eq!(s3.server.all_requests().len(), 2 * (done + 1), "before {purge}");
        call_admin(&edge, "/v1/purges", purge).await;
    }
}

#[tokio::test]
async fn errors_reveal_nothing_about_the_store() {
    let s3 = MockS3::start().await;
    let edge = start_edge(&s3, "", |_| {}).await;
    let rows = [
        ("404.NoSuchKey", 404),
        ("403.AccessDenied", 404),
        ("403.InvalidAccessKeyId", 502),
        ("403.RequestTimeTooSkewed", 502),
        ("400.ExpiredToken", 502),
        ("404.NoSuchBucket", 502),
        ("301.PermanentRedirect", 502),
        ("400.InvalidRegionName", 502),
        ("400.UserProjectMissing", 502),
        ("403.InvalidObjectState", 404),
        ("400.XMinioInvalidObjectName", 404),
        ("400.RequestTimeout", 503),
        ("400.InvalidArgument", 400),
        ("412.PreconditionFailed", 412),
        ("503.SlowDown", 503),
    ];
    for (error, want) in rows {
        for method in ["GET", "HEAD"] {
            let reply = send(&edge, &format!("{method} /{method}.{error}"), &[]).await;
            assert_eq!(reply.status, want, "{method} {error}");
            let shown = format!("{reply:?}");
            assert!(!shown.contains("x-amz") && !shown.contains(error.split_at(4).1), "{shown}");
        }
    }
    assert!(s3.server.all_requests().iter().any(|seen| seen.header("range") == Some("bytes=0-0")));
}

#[tokio::test]
async fn a_cached_object_outlives_errors_of_the_bucket_but_not_its_own() {
    let s3 = MockS3::start().await;
    let mut edge = start_edge(&s3, "", |_| {}).await;
    // The first three are the responses of Garage.
    let rows = [
        (403, "AccessDenied", "Forbidden: Invalid signature", 200, "check the key and its rights"),
        (403, "AccessDenied", "Forbidden: No such key: GK1", 200, "check the key and its rights"),
        (400, "InvalidRequest", "Bad request: Date is too old", 200, "check the clock"),
        (403, "AccessDenied", "No policy allows /Forbidden: ", 404, "it was readable before"),
        (403, "InvalidObjectState", "", 404, "restore it"),
        (400, "KMS.DisabledException", "", 404, "check its KMS key"),
    ];
    for (number, (status, code, message, want, advice)) in rows.into_iter().enumerate() {
        let name = format!("{number}.stale");
        assert_eq!(edge.get(&format!("/{name}")).await.status, 200);
        s3.refuse(&name, status, code, message);
        assert_eq!(edge.get(&format!("/{name}")).await.status, want, "{code} {message}");
        wait_for_log(&mut edge, advice).await;
    }
}

#[tokio::test]
async fn a_wrong_key_serves_stale_until_its_file_is_replaced() {
    let (s3, file) = (MockS3::start().await, tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, KEYS[0]).unwrap();
    let mut edge = start_edge(&s3, "", |edge| {
        let table = edge.origin[0].s3.as_mut().unwrap();
        (table.key, table.key_file) = (None, Some(file.path().to_owned()));
    })
    .await;
    assert_eq!(edge.get("/a.stale").await.status, 200);
    s3.rotate_key();
    for _ in 0..2 {
        assert_eq!(edge.get("/a.stale").await.text(), "media/public/a.stale");
    }
    assert_eq!((edge.get("/b").await.status.as_u16(), s3.server.all_requests().len()), (502, 4));
    fs::write(&file, format!("\u{feff}{}\r\n", KEYS[1].replace(':', "\r\n"))).unwrap();
    wait_for_log(&mut edge, "s3.key_file reloaded").await;
    assert_eq!(edge.get("/c").await.status, 200);
    let log = edge.process().stderr();
    assert_eq!(log.matches("SignatureDoesNotMatch").count(), 1, "{log}");
    assert!(!log.contains("second-secret"), "{log}");
}

#[tokio::test]
async fn slices_stay_on_disk_until_the_prefix_changes() {
    let s3 = MockS3::start().await;
    let mut edge = start_edge(
        &s3,
        "range_fill = 'slices'\nslice_size = '64KiB'\nslice_run = '64KiB'",
        add_disk,
    )
    .await;
    let mut counts = Vec::new();
    for (prefix, next) in [("public", "public"), ("public", "other"), ("other", "other")] {
        wait_for_disk(&edge).await;
        assert!(edge.get("/a.big").await.text() == format!("media/{prefix}/a.big").repeat(REPEATS));
        counts.push(s3.server.all_requests().len());
        edit_config(&edge, &format!("prefix = {prefix:?}"), &format!("prefix = {next:?}"));
        edge.restart(Signal::TERM).await;
    }
    assert!(counts[0] > 1 && counts[0] == counts[1], "{counts:?}");
}

#[tokio::test]
async fn a_reload_purges_for_another_bucket_but_not_for_another_key() {
    let upstream = |s3: &MockS3| {
        let table = s3.format_table().replace("[s3]", "[upstream.s3]");
        format!("[[upstream]]\nname = 'origin-1'\nurl = 's3://media/public'{table}")
    };
    for (is_of_site, has_disk) in [(false, false), (false, true), (true, false), (true, true)] {
        let s3 = MockS3::start().await;
        let site = if is_of_site { upstream(&s3) } else { String::new() };
        let edge = start_edge(&s3, &site, |edge| {
            if has_disk {
                add_disk(edge);
            }
        })
        .await;
        edge.get("/a").await;
        s3.rotate_key();
        let bucket = if is_of_site { ("//media", "//films") } else { ("\"media\"", "\"films\"") };
        for ((old, new), want) in
            [((KEYS[0], KEYS[1]), ("media/public/a", 1)), (bucket, ("films/public/a", 2))]
        {
            edit_config(&edge, old, new);
            call_admin(&edge, "/v1/reload", "{}").await;
            assert_eq!(
                (edge.get("/a").await.text(), s3.server.all_requests().len()),
                want,
                "{is_of_site} {has_disk}"
            );
        }
    }
}

#[tokio::test]
async fn a_range_of_another_version_becomes_the_whole_object() {
    let s3 = MockS3::start().await;
    let edge = start_edge(&s3, "[[rule]]\nbypass = true", |_| {}).await;
    for (tag, want) in [("\"1\"", "media"), ("\"0\"", "media/public/a")] {
        let reply = send(&edge, "GET /a", &[("range", "bytes=0-4"), ("if-range", tag)]).await;
        assert_eq!(reply.text(), want);
    }
}

#[tokio::test]
async fn signs_the_bucket_in_the_host_and_the_headers_of_rules() {
    let s3 = MockS3::start().await;
    let site = "preserve_host = true\n[[rule]]\nrequest_set = ['x-amz-request-payer: requester']";
    let table =
        format!("bucket = 'media'\nstyle = 'host'\nindex = 'index.html'\nkey = '{}'", KEYS[0]);
    let edge = start_edge(&s3, site, |edge| edge.origin[0].s3 = toml::from_str(&table).ok()).await;
    assert_eq!(edge.get("/").await.text(), "media/index.html");
    assert_eq!(s3.server.all_requests()[0].header("x-amz-request-payer"), Some("requester"));
    // The mock does not know this host, and takes the path for a bucket.
    edit_config(&edge, "\"media\"", "\"films\"");
    call_admin(&edge, "/v1/reload", "{}").await;
    assert_eq!(edge.get("/films").await.status, 502);
}

#[tokio::test]
async fn a_rule_redirects_a_directory_to_its_index() {
    let s3 = MockS3::start().await;
    let rule =
        "[[rule]]\nwhen.path_regex = ['/[^/.]+$']\nredirect = { to = '$path/', status = 301 }";
    let index = Some("index.html".parse().unwrap());
    let edge =
        start_edge(&s3, rule, |edge| edge.origin[0].s3.as_mut().unwrap().index = index).await;
    assert_eq!(edge.get("/v1.0/docs?a").await.header("location"), Some("/v1.0/docs/?a"));
    assert_eq!(edge.get("/v1.0/docs/?a").await.text(), "media/public/v1.0/docs/index.html");
    assert_eq!(edge.get("/docs/a.css").await.text(), "media/public/docs/a.css");
}

#[tokio::test]
async fn health_checks_are_signed() {
    let s3 = MockS3::start().await;
    let health = toml::from_str("path = '/ok'\ninterval = '100ms'\ntimeout = '1m'").unwrap();
    let mut edge = start_edge(&s3, "", |edge| edge.origin[0].health = health).await;
    let is_checked = async || (s3.server.count("/media/public/ok") > 1).then_some(());
    eventually("two checks", WAIT_TIMEOUT, is_checked).await;
    assert!(!edge.process().stderr().contains("health checks started to fail"));
    s3.rotate_key();
    wait_for_log(&mut edge, "the key of the bucket").await;
}

#[tokio::test]
async fn up_serves_and_seeds_a_bucket_and_site_put_encrypts_a_key() {
    let s3 = MockS3::start().await;
    let ((id, secret), url) = (KEYS[0].split_once(':').unwrap(), s3.server.url());
    let variables = [
        ("AWS_ACCESS_KEY_ID", id),
        ("AWS_SECRET_ACCESS_KEY", secret),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_REGION", "us-east-1"),
    ];
    let arguments =
        ["s3://media/public", "--endpoint", &url, "--regions", "fra", "--replicas", "1"];
    let cluster = Cluster::with_variables(&variables, &arguments).await;
    let run = async |words: &[&str]| {
        let ended =
            Process::run(&[words, &["--dir", cluster.dir().to_str().unwrap()]].concat()).await;
        assert!(ended.status.success(), "{ended:?}");
        ended.stdout
    };
    run(&["seed", "/a+b"]).await;
    let (seeded, page) =
        (s3.server.count("/media/public/a%2Bb"), format!("{}/a%2Bb", cluster.file().site));
    assert_eq!(Client::get(&page).await.text(), "media/public/a+b");
    assert_eq!(s3.server.count("/media/public/a%2Bb"), seeded);
    assert!(s3.list_violations().is_empty(), "{:?}", s3.list_violations());
    assert_eq!(fs::metadata(cluster.dir().join("nodes")).unwrap().permissions().mode() & 0o077, 0);

    let file = cluster.home().join("site.toml");
    fs::write(cluster.home().join("key"), KEYS[0]).unwrap();
    fs::write(
        &file,
        format!("origin = 's3://films'\ns3 = {{ endpoint = '{url}', key_file = 'key' }}"),
    )
    .unwrap();
    let shown = run(&["site", "put", "default", file.to_str().unwrap()]).await
        + &run(&["config", "get", "site/default"]).await;
    assert!(shown.contains("sealed:1:") && !shown.contains(secret), "{shown}");
    let has_moved = async || (Client::get(&page).await.text() == "films/a+b").then_some(());
    eventually("the edge serves the other bucket", WAIT_TIMEOUT, has_moved).await;
}

#[tokio::test]
async fn a_path_that_no_object_can_have_goes_to_the_next_candidate() {
    let s3 = MockS3::start().await;
    let edge = start_edge(&s3, "try_files = ['$path', '/app.html']", |_| {}).await;
    for path in ["/a%5Cb", "/a%0Ab", "/caf%E9"] {
        assert_eq!(edge.get(path).await.text(), "media/public/app.html", "{path}");
    }
}
