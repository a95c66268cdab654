//! Conditions on cookies, values, clients and hosts, and `unless`.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};

use crate::access::fixtures::{ANNA, OFFICE, PASSWORDS, cacheable, echo_header, get, rule, site};

type Headers<'h> = &'h [(&'h str, &'h str)];

#[tokio::test]
async fn clients_that_match_and_clients_that_do_not_share_no_response() {
    let rows: [(&str, Headers<'_>, Headers<'_>); 8] = [
        ("when.cookie = ['wp_*', 'cart']", &[("cookie", "a=1; wp_7=x")], &[("cookie", "a=cart")]),
        ("when.cookie = ['lang=de']", &[("cookie", "a=1;lang=de")], &[("cookie", "lang=dk")]),
        (
            "when.header = [{ name = 'x-a', one_of = ['1', '2'] }]",
            &[("x-a", "2")],
            &[("x-a", "12")],
        ),
        (
            "when.header = [{ name = 'x-a', equals = 'b', ignore_case = true }]",
            &[("x-a", "B")],
            &[],
        ),
        (
            "when.header = [{ name = 'x-a', regex = 'bot|spider' }]",
            &[("x-a", "a bot/1")],
            &[("x-a", "Bot")],
        ),
        ("when.network = ['10.0.0.0/8']", &[OFFICE], &[("x-forwarded-for", "192.0.2.1")]),
        ("when.country = ['DE', 'AT']", &[("x-country", "AT")], &[("x-country", "FR")]),
        ("unless.cookie = ['theme']", &[], &[("cookie", "theme=1")]),
    ];
    let origin = ScriptedOrigin::start().await;
    let rules = rows.iter().enumerate().map(|(row, (condition, ..))| {
        echo_header(&origin, &format!("/{row}"), "x-matched");
        format!("[[rule]]\nwhen.path = ['/{row}']\n{condition}\nrequest_set = ['X-Matched: yes']\n")
    });
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.geoip.header = Some("x-country".to_owned());
        site(&rules.collect::<String>())(edge);
        edge.site[0].store_with_cookies = Some(true);
    })
    .await;
    for (row, (condition, matching, other)) in rows.iter().enumerate() {
        let path = format!("/{row}");
        for (headers, want) in [(matching, "yes"), (other, "none")].repeat(2) {
            assert_eq!(get(&edge, &path, headers).await.text(), want, "{condition}: {headers:?}");
        }
        assert_eq!(origin.count(&path), 2, "{condition}: both are cached");
    }
}

#[tokio::test]
async fn an_exempt_network_needs_no_password() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("staff"));
    let text = rule("/staff/*", &format!("unless = {{ network = ['10.0.0.0/8'] }}\n{PASSWORDS}"));
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    let rows: [(Headers<'_>, u16); 5] =
        [(&[OFFICE], 200), (&[], 401), (&[ANNA], 200), (&[OFFICE], 200), (&[], 401)];
    for (headers, want) in rows {
        assert_eq!(get(&edge, "/staff/a", headers).await.status, want, "{headers:?}");
    }
}

#[tokio::test]
async fn unless_exempts_no_other_spelling_of_a_protected_path() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("page"));
    let text = rule("/staff/*", &format!("unless = {{ path = ['/staff/open/*'] }}\n{PASSWORDS}"))
        + "[[rule]]\nwhen.path_regex = ['\\.(env|sql)$']\nrespond.status = 404";
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    let rows = [
        ("/staff/open/a", 200),
        ("/staff/pay", 401),
        ("/staff/open/..%2Fpay", 401),
        ("/staff/open/..;/pay", 401),
        ("/a.env", 404),
        ("/a.ENV", 404),
        ("/a%2Eenv", 404),
        ("/a.env;v=1", 404),
        ("/a.envy", 200),
    ];
    for (path, want) in rows {
        assert_eq!(get(&edge, path, &[]).await.status, want, "{path}");
    }
    assert_eq!(origin.all_requests().len(), 2);
}

#[tokio::test]
async fn wildcard_and_international_hosts_have_their_own_responses() {
    let origin = ScriptedOrigin::start().await;
    echo_header(&origin, "/", "host");
    let edge = EdgeProcess::start(&origin, |edge| {
        site("hosts = ['*.shop.example', 'Bücher.example']")(edge);
        edge.site[0].default = false;
    })
    .await;
    let hosts = ["a.shop.example", "b.shop.example", "x.y.shop.example", "xn--bcher-kva.example"];
    for host in hosts.repeat(2) {
        assert_eq!(get(&edge, "/", &[("host", host)]).await.text(), host);
    }
    for host in ["shop.example", "ashop.example"] {
        assert_eq!(get(&edge, "/", &[("host", host)]).await.status, 421, "{host}");
    }
    assert_eq!(origin.count("/"), hosts.len());
}

#[tokio::test]
async fn the_kind_follows_the_content_type() {
    let rows = [
        (Some("text/html; charset=utf-8"), "page"),
        (None, "page"),
        (Some("text/javascript"), "asset"),
        (Some("Image/PNG"), "asset"),
        (Some("application/json"), "data"),
        (Some("text/plain"), "data"),
    ];
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nwhen.kind = ['page']\nresponse_set = ['X-Kind: page']\n\
                [[rule]]\nwhen.kind = ['asset']\nresponse_set = ['X-Kind: asset']\n\
                [[rule]]\nunless.kind = ['page', 'asset']\nresponse_set = ['X-Kind: data']";
    let edge = EdgeProcess::start(&origin, site(text)).await;
    for (row, (content_type, want)) in rows.into_iter().enumerate() {
        let path = format!("/{row}.png");
        let add_type = |value| ok("a").header("content-type", value);
        origin.script(&path, content_type.map_or_else(|| ok("a"), add_type));
        assert_eq!(get(&edge, &path, &[]).await.header("x-kind"), Some(want), "{content_type:?}");
    }
}

#[tokio::test]
async fn a_304_or_206_has_the_kind_of_its_cached_response() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| match seen.header("if-none-match") {
        Some(_) => status(304).header("etag", "\"1\""),
        None => ok("[1, 2]").header("etag", "\"1\"").header("content-type", "application/json"),
    });
    let text = "[[rule]]\nwhen.path = ['/passed']\nbypass = true\n\
                [[rule]]\nwhen.kind = ['data']\nresponse_set = ['X-Kind: data']\n\
                [[rule]]\nwhen.kind = ['page']\ndefault_ttl = '1h'\nresponse_set = ['X-Kind: page']\n\
                [[rule]]\nunless.kind = ['data']\nresponse_set = ['X-Kind: other']";
    let edge = EdgeProcess::start(&origin, site(text)).await;
    let rows: [(Headers<'_>, u16); 3] = [(&[], 200), (&[], 200), (&[("range", "bytes=0-1")], 206)];
    for (headers, want) in rows {
        let reply = get(&edge, "/a", headers).await;
        assert_eq!((reply.status.as_u16(), reply.header("x-kind")), (want, Some("data")));
    }
    let requests = origin.requests("/a");
    let revalidations = requests.iter().filter(|seen| seen.header("if-none-match").is_some());
    assert_eq!(revalidations.count(), 2, "no 304 got the TTL of pages");
    // The browser would add the headers to a response of which the edge knows nothing.
    let reply = get(&edge, "/passed", &[("if-none-match", "\"1\"")]).await;
    assert_eq!((reply.status.as_u16(), reply.header("x-kind")), (304, None));
}

#[tokio::test]
async fn a_default_ttl_applies_only_where_the_origin_states_none() {
    let origin = ScriptedOrigin::start().await;
    let page = || ok("a").header("content-type", "text/html");
    let rows = [
        ("/page", page(), 1),
        ("/stated", page().header("cache-control", "max-age=0"), 2),
        ("/data", ok("[]").header("content-type", "application/json"), 2),
    ];
    let text = "[[rule]]\nwhen.kind = ['page']\ndefault_ttl = '1h'";
    let edge = EdgeProcess::start(&origin, site(text)).await;
    for (path, script, want) in rows {
        origin.script(path, script);
        get(&edge, path, &[]).await;
        get(&edge, path, &[]).await;
        assert_eq!(origin.count(path), want, "{path}");
    }
}

#[tokio::test]
async fn a_rule_decides_whether_responses_to_logins_are_shared() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| cacheable(seen.header("authorization").unwrap_or("guest")));
    for stores in [true, false] {
        let own = format!("store_with_cookies = {stores}");
        let text = format!("store_with_cookies = {}\n{}", !stores, rule("/rule", &own));
        let edge = EdgeProcess::start(&origin, site(&text)).await;
        for (path, is_shared) in [("/rule", stores), ("/site", !stores)] {
            get(&edge, path, &[("authorization", "Bearer anna")]).await;
            let want = if is_shared { "Bearer anna" } else { "guest" };
            assert_eq!(get(&edge, path, &[]).await.text(), want, "{text}{path}");
        }
    }
}
