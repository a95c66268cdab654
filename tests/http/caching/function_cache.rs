//! Cache options, the Cache API and other hosts in functions.

use std::sync::atomic::{AtomicU32, Ordering};

use http::Method;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::functions::{file, with};
use crate::rules::rules;

struct Setup {
    edge: EdgeProcess,
    origin: ScriptedOrigin,
    other: ScriptedOrigin,
    _file: NamedTempFile,
}

impl Setup {
    /// Both servers send a new body for each request, without a TTL.
    async fn start() -> Self {
        static SENT: AtomicU32 = AtomicU32::new(0);
        let (origin, other) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
        for path in ["/a", "/a?v=1", "/a?v=2", "/source?x", "/office"] {
            for server in [&origin, &other] {
                server.script_fn(path, |_| {
                    ok(SENT.fetch_add(1, Ordering::Relaxed).to_string())
                        .header("surrogate-key", "source")
                });
            }
        }
        let file = file(include_str!("function_cache.js"));
        let edge = EdgeProcess::start(&origin, |edge| {
            with(&file, &format!("fetch_origins = [{:?}]", other.url()))(edge);
            rules(
                "[[rule]]\nname = 'o'\nwhen.path = ['/office']\nnetworks.allow = ['127.0.0.0/8']",
            )(edge);
            edge.functions = toml::from_str("cpu = '1m'\nstart = '1m'\nshare = 1.0").unwrap();
            edge.functions.allow_unsandboxed = true;
        })
        .await;
        Self { edge, origin, other, _file: file }
    }

    async fn send(&self, path: &str, plan: &Value, headers: &[(&str, &str)]) -> Reply {
        let plan = plan.to_string();
        Client::get_with(
            &format!("{}{path}", self.edge.url()),
            &[headers, &[("x-do", &plan)]].concat(),
        )
        .await
    }

    async fn read(&self, path: &str, plan: &Value) -> String {
        let reply = self.send(path, plan, &[]).await;
        assert_eq!(reply.status, 200, "{plan} {reply:?} {}", self.read_log().await);
        reply.text().to_owned()
    }

    async fn is_cached(&self, path: &str, plan: &Value) -> bool {
        self.read(path, plan).await == self.read(path, plan).await
    }

    async fn purge(&self, order: &Value) {
        let url = format!("{}/v1/purges", self.edge.admin());
        let reply = Client::request(Method::POST, &url, &[], order.to_string().into()).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    }

    async fn read_log(&self) -> String {
        Client::get(&format!("{}/v1/functions/default/log", self.edge.admin()))
            .await
            .text()
            .to_owned()
    }
}

#[tokio::test]
async fn put_can_leave_out_the_cookie() {
    let setup = Setup::start().await;
    let rows = [
        ("max-age=60", false),
        ("max-age=60, private=Set-Cookie", true),
        ("max-age=60, private=\"Set-Cookie\"", true),
        ("max-age=60, private=Set-Cookie, private", false),
    ];
    for (control, is_cached) in rows {
        let headers = json!({"cache-control": control, "set-cookie": "a=1"});
        let plan = json!({"api": "use", "name": control, "headers": headers});
        let first = setup.send("/a", &plan, &[]).await;
        let second = setup.send("/a", &plan, &[]).await;
        assert_eq!(first.header("set-cookie"), Some("a=1"), "{control}");
        assert_eq!(first.text() == second.text(), is_cached, "{control}");
        assert_eq!(second.header("set-cookie").is_none(), is_cached, "{control}");
    }
}

#[tokio::test]
async fn every_kind_of_purge_applies() {
    let setup = Setup::start().await;
    let ttl = json!({"cf": {"cacheTtl": 600, "cacheTags": ["own"]}});
    let key = json!({"cf": {"cacheKey": "k", "cacheTtl": 600, "cacheTags": ["own"]}});
    let external = format!("{}/source?x", setup.other.url());
    for plan in [
        json!({"url": "/source?x", "init": ttl}),
        json!({"url": "/source?x", "init": key}),
        json!({"url": external, "init": ttl}),
        json!({"url": "/source?x", "api": "use"}),
        json!({"url": external, "api": "use", "name": "n", "key": "https://key.invalid/k"}),
    ] {
        for (order, applies) in [
            (json!({"url": "/b"}), false),
            (json!({"prefix": "/sources"}), false),
            (json!({"tag": "another"}), false),
            (json!({"url": "/a?v=1"}), true),
            (json!({"url": "/a?v=1", "soft": true}), true),
            (json!({"url": "/source?x"}), true),
            (json!({"prefix": "/a"}), true),
            (json!({"prefix": "/sou"}), true),
            (json!({"tag": "own"}), true),
            (json!({"tag": "source"}), true),
            (json!({"host": "localhost"}), true),
            (json!({"all": true}), true),
        ] {
            let before = setup.read("/a?v=1", &plan).await;
            setup.purge(&order).await;
            assert_eq!(setup.read("/a?v=1", &plan).await != before, applies, "{plan} {order}");
        }
    }
}

#[tokio::test]
async fn a_purge_of_the_clients_url_applies_to_an_entry_with_another_url() {
    let setup = Setup::start().await;
    let plan = json!({"api": "use", "key": "/.framework/cache?key=a", "noFetch": true});
    for (order, applies) in [
        (json!({"url": "/b"}), false),
        (json!({"url": "/a?v=1"}), true),
        (json!({"prefix": "/a"}), true),
    ] {
        let before = setup.read("/a?v=1", &plan).await;
        setup.purge(&order).await;
        assert_eq!(setup.read("/a?v=1", &plan).await != before, applies, "{order}");
    }
}

#[tokio::test]
async fn a_purge_during_the_request_applies_to_its_put() {
    let setup = Setup::start().await;
    for (tag, applies) in [("own", true), ("source", true), ("another", false)] {
        let (gate, path, plan) = (Gate::closed(), format!("/{tag}"), json!({"api": "use"}));
        setup.origin.script(&path, ok("old").header("surrogate-key", "source").wait_for(&gate));
        let (before, ()) = tokio::join!(setup.read(&path, &plan), async {
            eventually("the function fetches", WAIT_TIMEOUT, async || {
                setup.origin.requests(&path).pop()
            })
            .await;
            setup.purge(&json!({"tag": tag})).await;
            gate.open();
        });
        assert_eq!(setup.read(&path, &plan).await != before, applies, "{tag}");
    }
}

#[tokio::test]
async fn a_custom_key_replaces_the_query_and_set_headers() {
    let setup = Setup::start().await;
    let plan = |key: &str, signature: &str| json!({"headers": {"authorization": signature}, "init": {"cf": {"cacheKey": key, "cacheTtl": 600}}});
    let first = setup.read("/a?v=1", &plan("k", "Signed 1")).await;
    assert_eq!(setup.read("/a?v=2", &plan("k", "Signed 2")).await, first);
    assert_ne!(setup.read("/a?v=1", &plan("other", "Signed 1")).await, first);
    assert_ne!(setup.read("/a?v=1", &json!({})).await, first);
    setup.purge(&json!({"url": "/a?v=2"})).await;
    assert_ne!(setup.read("/a?v=2", &plan("k", "Signed 2")).await, first, "another URL fetched it");
    let of_client = async || {
        setup.send("/a", &plan("k", "Bearer a"), &[("authorization", "Bearer a")]).await.body
    };
    assert_ne!(of_client().await, of_client().await);
    assert!(setup.read_log().await.contains("was not cached: authorization"));
}

#[tokio::test]
async fn options_apply_or_are_reported() {
    let setup = Setup::start().await;
    for (init, is_cached) in [
        (json!({"cf": {"cacheTtl": 600, "polish": "lossy"}}), true),
        (json!({"cf": {"cacheTtl": 600}, "cache": "no-store"}), false),
        (json!({"cf": {"cacheTtl": 600, "cacheTtlByStatus": {"200": -1}}}), false),
        (json!({"cf": {"cacheTtlByStatus": {"200-299": 600}}}), true),
        (json!({"cf": {"cacheTtlByStatus": {"404": 600}}}), false),
        (json!({"headers": {"via": "x"}}), false),
    ] {
        assert_eq!(setup.is_cached("/a", &json!({"init": init})).await, is_cached, "{init}");
    }
    let log = setup.read_log().await;
    for warning in ["cf.polish is not supported", "dropped the header via"] {
        assert_eq!(log.matches(warning).count(), 1, "{log}");
    }
    let invalid = setup.send("/a", &json!({"init": {"cf": {"cacheTtl": "1h"}}}), &[]).await;
    assert!(invalid.text().contains("must be a number"), "{invalid:?}");
    assert_eq!(
        setup.send("/", &json!({"showCf": true}), &[]).await.json().get("colo").unwrap(),
        "FRA"
    );
}

#[tokio::test]
async fn a_revalidation_keeps_the_ttl_and_all_tags() {
    let setup = Setup::start().await;
    setup.origin.script_fn("/b", |seen| match seen.header("if-none-match") {
        Some(_) => status(304).header("etag", "\"1\""),
        None => ok("b").header("etag", "\"1\"").header("cache-tag", "source"),
    });
    let plan = json!({"init": {"cf": {"cacheTtl": 600, "cacheTags": ["own"]}}});
    for (count, tag) in (1..).zip(["own", "own", "source", "own"]) {
        setup.purge(&json!({"tag": tag, "soft": true})).await;
        setup.is_cached("/b", &plan).await;
        assert_eq!(setup.origin.count("/b"), count);
    }
}

#[tokio::test]
async fn entries_are_separate_and_never_private() {
    let setup = Setup::start().await;
    let first = setup.read("/a", &json!({"api": "use"})).await;
    assert_eq!(setup.read("/b", &json!({"api": "use", "key": "/a"})).await, first);
    assert_ne!(setup.read("/a", &json!({"api": "use", "name": "n"})).await, first);
    assert_ne!(setup.read("/a", &json!({})).await, first, "fetch() does not see it");
    for existed in ["true", "false"] {
        assert_eq!(setup.read("/office", &json!({"api": "delete", "key": "/a"})).await, existed);
    }
    for plan in [
        json!({"api": "use", "headers": {"cache-control": "private, max-age=60"}}),
        json!({"api": "use", "headers": {"set-cookie": "a=b"}}),
        json!({"api": "use", "url": "/office"}),
    ] {
        assert!(!setup.is_cached("/a", &plan).await, "{plan}");
    }
    assert_eq!(setup.read_log().await.matches("cache.put() did not cache").count(), 3);
    let protected = json!({"api": "use", "key": "/office"});
    assert!(setup.is_cached("/office", &protected).await);
    assert_ne!(setup.read("/a", &protected).await, setup.read("/office", &protected).await);
}

#[tokio::test]
async fn only_listed_hosts_are_reached_and_get_no_credentials() {
    let (setup, unlisted) = (Setup::start().await, ScriptedOrigin::start().await);
    let url = format!("{}/a", setup.other.url());
    let secrets = [("cookie", "a=b"), ("authorization", "Bearer a"), ("x-api-key", "k")];
    for (plan, want) in [
        (json!({"url": url}), [None; 3]),
        (json!({"url": url, "bulk": true}), [None; 3]),
        (json!({"url": url, "headers": {"cookie": "a=b"}}), [Some("a=b"), None, None]),
    ] {
        assert_eq!(setup.send("/", &plan, &secrets).await.status, 200);
        let seen = setup.other.requests("/a").pop().unwrap();
        assert_eq!(secrets.map(|(name, _)| seen.header(name)), want, "{plan}");
        assert_eq!(seen.header("host"), Some(setup.other.address().as_str()));
    }
    assert!(setup.read_log().await.contains("authorization, cookie, x-api-key"));

    setup.other.script("/away", status(302).header("location", &unlisted.url()));
    for url in [unlisted.url(), format!("{}/away", setup.other.url())] {
        let reply = setup.send("/", &json!({"url": url}), &[]).await;
        assert!(reply.text().contains("fetch_origins"), "{reply:?}");
    }
    assert!(unlisted.all_requests().is_empty());
    let named = setup.send("/a", &json!({"url": url}), &[("host", &setup.other.address())]).await;
    assert_eq!(named.status, 418, "a client cannot choose the server: {named:?}");

    setup.origin.script("/login", status(302).header("location", &url));
    let login = setup.send("/login", &json!({"init": {"redirect": "manual"}}), &[]).await;
    assert_eq!(login.header("location"), Some(url.as_str()));
}

#[tokio::test]
async fn a_rule_with_a_zero_ttl_keeps_users_apart() {
    let origin = ScriptedOrigin::start().await;
    let file = file(include_str!("function_cache.js"));
    let edge = EdgeProcess::start(&origin, |edge| {
        with(&file, "")(edge);
        rules("[[rule]]\nttl = '0s'")(edge);
        edge.functions = toml::from_str("cpu = '1m'\nstart = '1m'\nshare = 1.0").unwrap();
        edge.functions.allow_unsandboxed = true;
    })
    .await;
    for (path, cf) in [
        ("/plain", json!({})),
        ("/ttl", json!({"cacheTtl": 600})),
        ("/status", json!({"cacheTtlByStatus": {"200": 600}})),
    ] {
        let plan = json!({"init": {"cf": cf}}).to_string();
        let visit =
            async |user: &str| edge.get_with(path, &[("cookie", user), ("x-do", &plan)]).await;
        origin.script_fn(path, |seen| {
            ok(seen.header("cookie").unwrap().to_owned()).header("age", "5")
        });
        for user in ["session=anna", "session=ben"] {
            assert_eq!(visit(user).await.text(), user, "{path}");
        }
        origin.script(path, status(500));
        assert_eq!(visit("session=anna").await.status, 500, "{path}");
    }
}

#[tokio::test]
async fn match_gives_a_user_no_guessed_page() {
    let setup = Setup::start().await;
    for (control, is_shared) in [("public", false), ("max-age=60", true)] {
        let plan = json!({"api": "use", "name": control, "headers": {"cache-control": control}});
        assert!(setup.is_cached("/a", &plan).await, "{control}");
        let user = setup.send("/a", &plan, &[("cookie", "session=anna")]).await;
        assert_eq!(user.text() == setup.read("/a", &plan).await, is_shared, "{control}");
    }
}

#[tokio::test]
async fn put_caches_nothing_after_a_response_that_no_origin_has_sent() {
    let Setup { edge, origin, _file, .. } = Setup::start().await;
    drop(origin);
    let plan = json!({"api": "use"}).to_string();
    let first = edge.get_with("/a", &[("x-do", &plan)]).await;
    let second = edge.get_with("/a", &[("x-do", &plan)]).await;
    assert_ne!(first.text(), second.text(), "the function has used the edge's error");
}
