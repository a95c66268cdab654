//! `meridian site test`.

use std::fs;

use meridian_config::preset::Preset;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, ProcessOutput};

async fn start_shop() -> ScriptedOrigin {
    let shop = ScriptedOrigin::start().await;
    let page = |text, control| ok(text).header("cache-control", control);
    shop.script(
        "/p/1",
        page("shoe", "max-age=3600, stale-if-error=86400").header("xkey", "product-1"),
    );
    shop.script("/swr", page("new", "max-age=60, stale-while-revalidate=86400"));
    shop.script("/leaky", page("account", "public, max-age=60"));
    shop.script("/leaky-when-down", page("account", "public, max-age=1").header("age", "9"));
    shop.script("/private", page("account", "private"));
    shop.script("/varies", page("account", "max-age=60").header("vary", "cookie"));
    shop.script("/broken", status(500));
    shop.script("/missing", status(404));
    shop.script_fn("/home", |seen| {
        let page = ok("home").header("content-type", "text/html");
        if seen.header("cookie").is_some() { page.header("cache-control", "private") } else { page }
    });
    shop
}

/// Runs `tests` for a site file next to them, and returns the `JUnit` report, too.
async fn run_tests(shop: &ScriptedOrigin, tests: &str) -> (ProcessOutput, String) {
    let folder = tempfile::tempdir().unwrap();
    let [file, site, junit] =
        ["tests.toml", "site.toml", "junit.xml"].map(|name| folder.path().join(name));
    let text = "hosts = ['shop.example']\norigin = 'https://shop.invalid'\nquery.drop = ['utm_*']\n\
                certificate = 'acme'\nhttps = 'redirect'\n[[rule]]\nwhen.path = '/home'\nlast_resort = '1d'";
    fs::write(site, text).unwrap();
    fs::write(&file, tests).unwrap();
    let words = [
        "site",
        "test",
        file.to_str().unwrap(),
        "--origin",
        &shop.url(),
        "--junit",
        junit.to_str().unwrap(),
    ];
    let ended = Process::run_with(&[("ANNA", "session=secret")], &words).await;
    (ended, fs::read_to_string(junit).unwrap_or_default())
}

#[tokio::test]
async fn asserts_hits_purges_ageing_and_outages() {
    let tests = r#"
[[test]]
name = "products"
steps = [
  { get = "/p/1", expect = { outcome = "uri-miss", stored = true, ttl = "1h", body_contains = "shoe" } },
  { get = "/p/1?utm_source=x", expect = { outcome = "hit", origin_requests = 0, headers = { xkey = "", age = "*" } } },
  { purge = { tag = "product-1" } },
  { get = "/p/1", expect = { outcome = "uri-miss" } },
  { age = "2h" },
  { origin = "down" },
  { get = "/p/1", expect = { status = 200, outcome = "stale" } },
  { get = "/swr", expect = { status = 503 } },
  { origin = "up" },
  { get = "/p/1", expect = { outcome = "stale", origin_requests = 1 } },
  { get = "/p/1", expect = { outcome = "hit" } },
  { request = "POST /p/1", body = "a=1", expect = { outcome = "method" } },
  { get = "http://shop.example/p/1", expect = { status = 308 } },
]

[[test]]
name = "a step waits for the background fetch"
steps = [
  { get = "/swr" },
  { age = "2m" },
  { get = "/swr", expect = { outcome = "hit-stale", origin_requests = 1 } },
  { get = "/swr", expect = { outcome = "hit" } },
]

[[test]]
name = "accounts"
private = { urls = ["/private", "/varies", "/home"], clients = [["Cookie: ${ANNA}"], ["Cookie: session=ben"], []] }
"#;
    let shop = start_shop().await;
    let (ended, junit) = run_tests(&shop, tests).await;
    assert!(ended.status.success() && junit.contains(r#"tests="3" failures="0""#), "{ended:?}");
    assert_eq!(shop.requests("/private")[0].header("cookie"), Some("session=secret"));
}

#[tokio::test]
async fn each_kind_of_expectation_fails_with_its_line() {
    let step = |path: &str, expect: &str| {
        format!("steps = [{{ get = '{path}', expect = {{ {expect} }} }}]")
    };
    let private = |path: &str| {
        format!("private = {{ urls = ['{path}'], clients = [['Cookie: ${{ANNA}}'], []] }}")
    };
    let rows = [
        (step("/p/1", "status = 404"), "status is 200, expected 404"),
        (step("/p/1", "outcome = 'hit'"), "outcome is \"uri-miss\", expected \"hit\""),
        (step("/private", "stored = true"), "stored is false"),
        (step("/p/1", "ttl = '1m'"), "ttl in seconds is 3600, expected 60"),
        (step("/p/1", "origin_requests = 0"), "origin_requests is 1"),
        (step("/p/1", "headers.cache-control = ''"), "cache-control is \"max-age"),
        (step("/p/1", "headers.etag = '*'"), "etag is \"\""),
        (step("/p/1", "body_contains = '<hat>'"), "the body lacks \"<hat>\""),
        (step("/p/1", "body_lacks = 'shoe'"), "the body contains"),
        (step("/broken", "body_lacks = 'shoe'"), "status is 500"),
        (private("/leaky"), "client 2 gets the response that was fetched for client 1"),
        (private("/leaky-when-down"), "client 2 gets the response"),
        (private("/broken"), "status is 500"),
        (private("/missing"), "every client gets 404 for every URL"),
        (
            "steps = [{ run = 'exit 3' }, { get = '/p/1', expect = { status = 200 } }]".to_owned(),
            "the command failed",
        ),
    ];
    let tests: Vec<_> =
        rows.iter().map(|(keys, _)| format!("[[test]]\nname = 'a <&> b'\n{keys}\n")).collect();
    let (ended, junit) = run_tests(&start_shop().await, &tests.concat()).await;
    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    for (index, (keys, want)) in rows.iter().enumerate() {
        let place =
            format!("tests.toml:{}: ", index * 3 + if keys.starts_with("steps") { 3 } else { 1 });
        assert!(
            ended.stdout.lines().any(|line| line.contains(&place) && line.contains(want)),
            "{want}: {}",
            ended.stdout
        );
    }
    assert!(
        ended.stdout.contains("cached  nothing") && !ended.stdout.contains("secret"),
        "{}",
        ended.stdout
    );
    assert_eq!(junit.matches(r#"name="a &lt;&amp;&gt; b""#).count(), rows.len(), "{junit}");
    assert_eq!(junit.matches("<failure ").count(), rows.len());
}

#[tokio::test]
async fn refuses_tests_that_cannot_fail() {
    let rows = [
        ("steps = [{ get = '/' }]", "needs a step with expect"),
        ("steps = [{ get = '/', expect = { outcom = 'hit' } }]", "unknown field `outcom`"),
        ("steps = [{ get = '/', expect = { outcome = 'miss-ish' } }]", "outcome must be one of"),
        ("steps = [{ age = '1h', expect = { status = 200 } }]", "a step has one of"),
        ("private = { urls = ['/'], clients = [[], []] }", "two clients that all differ"),
        (
            "private = { urls = ['/'], clients = [['Cookie: ${NOBODY}'], []] }",
            "NOBODY is not set (line 3)",
        ),
    ];
    let shop = start_shop().await;
    for (keys, want) in rows {
        let (ended, _) = run_tests(&shop, &format!("[[test]]\nname = 'a'\n{keys}")).await;
        assert!(ended.status.code() == Some(2) && ended.stderr.contains(want), "{ended:?}");
    }
    assert!(shop.all_requests().is_empty());
}

#[tokio::test]
async fn each_preset_passes_its_tests_with_a_careless_application() {
    let (origin, folder) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    origin.script_default(ok("page").header("cache-control", "public, max-age=600"));
    let (url, file) = (origin.url(), folder.path().join("tests.toml"));
    // The site without a preset, which is read from next to the tests, is as careless.
    let site = format!("origin = '{url}'\nstore_with_cookies = true");
    fs::write(folder.path().join("site.toml"), site).unwrap();
    for preset in Preset::ALL.map(Preset::name) {
        let ended = Process::run(&["site", "test", "--preset", preset, "--origin", &url]).await;
        assert!(ended.status.success(), "{preset}: {ended:?}");
        fs::write(
            &file,
            Process::run(&["site", "test", "--preset", preset, "--print"]).await.stdout,
        )
        .unwrap();
        let without =
            Process::run(&["site", "test", file.to_str().unwrap(), "--origin", &url]).await;
        assert!(without.stdout.contains("0 passed, 4 failed"), "{preset}: {without:?}");
    }
}

#[tokio::test]
async fn a_preset_skips_personal_pages_that_the_application_lacks() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(404));
    origin.script("/", ok("home").header("content-type", "text/html"));
    let ended = Process::run(&["site", "test", "--preset", "spa", "--origin", &origin.url()]).await;
    assert!(ended.status.success() && !ended.stdout.contains("personal pages"), "{ended:?}");
    assert!(ended.stderr.contains("none of its URLs: personal pages"), "{ended:?}");
}
