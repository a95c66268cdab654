//! Conditions on cookies, values, clients and hosts, and `unless`.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;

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
