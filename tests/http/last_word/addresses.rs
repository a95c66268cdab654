//! An origin that admits clients by their address, and sends no `private`.

use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, status};

use super::fixtures::{
    ANNA, BROWSER, CSS, Cdn, HTML, Header, LAST_RESORT, ROUTES, Route, STRANGER, read_address,
    serve_file,
};
use crate::access::mismatches::Mismatches;

const OFFICE: Header = ("x-forwarded-for", "198.51.100.1");
const OUTSIDER: Header = ("x-forwarded-for", "203.0.113.1");
const OTHER_OUTSIDER: Header = ("x-forwarded-for", "203.0.113.2");

fn admit_office(seen: &ReceivedRequest) -> Script {
    let kind = if seen.path.ends_with(".css") { CSS } else { HTML };
    if read_address(seen) == OFFICE.1 { serve_file(seen, "pay", &[kind]) } else { status(403) }
}

fn count_strangers(origin: &ScriptedOrigin, path: &str) -> usize {
    origin.requests(path).iter().filter(|seen| read_address(seen) == STRANGER).count()
}

#[tokio::test]
async fn outsiders_get_no_copy_where_one_was_refused() {
    let office = &[BROWSER, OFFICE][..];
    let outsider = &[BROWSER, OUTSIDER][..];
    let other = &[BROWSER, OTHER_OUTSIDER][..];
    let with_cookie = &[BROWSER, OUTSIDER, ANNA][..];
    // The visits before the outage, and the one during it.
    let rows = [
        (&[("/a/pay", office), ("/a/pay", outsider), ("/a/pay", office)][..], ("/a/pay", other)),
        (&[("/pay", outsider), ("/pay", office), ("/pay", office)], ("/pay", outsider)),
        (&[("/b/", outsider), ("/b/pay", office)], ("/b/pay", other)),
        (&[("/c/pay", office), ("/c/", outsider)], ("/c/pay", outsider)),
        (&[("/d/pay", with_cookie), ("/d/pay", office)], ("/d/pay", other)),
        (&[("/e/", outsider), ("/e/pay.css", &[OFFICE, ANNA])], ("/e/pay.css", other)),
    ];
    let mut wrong = Mismatches::default();
    for (route, settings) in ROUTES.into_iter().zip(["", LAST_RESORT]) {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", admit_office);
        let cdn = Cdn::start(&origin, route, settings).await;
        for (path, client) in rows.iter().flat_map(|(visits, _)| *visits) {
            let want = if client.contains(&OFFICE) { 200 } else { 403 };
            let got = cdn.visit(path, client).await.status.as_u16();
            wrong.compare(format!("{route:?} {path}"), got, want);
        }
        if route == Route::Direct {
            assert_eq!(count_strangers(&origin, "/pay"), 1);
        }
        drop(origin);
        for (_, (path, client)) in rows {
            let got = cdn.visit(path, client).await.status.is_server_error();
            wrong.compare(format!("{route:?} {path} fails in the outage"), got, true);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_banned_bot_costs_one_request_for_each_page_and_no_copy() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| {
        if read_address(seen) == OUTSIDER.1 {
            status(403)
        } else {
            serve_file(seen, "page", &[HTML])
        }
    });
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    let guest = &[BROWSER, OTHER_OUTSIDER];
    for path in ["/docs/before", "/docs/refused"] {
        cdn.visit(path, guest).await;
    }
    cdn.visit("/docs/refused", &[BROWSER, OUTSIDER]).await;
    for path in ["/docs/refused", "/docs/once", "/docs/often", "/docs/often", "/blog/a"] {
        cdn.visit(path, guest).await;
    }
    let pages = ["/docs/before", "/docs/refused", "/docs/once", "/docs/often", "/blog/a"];
    assert_eq!(pages.map(|path| count_strangers(&origin, path)), [0, 1, 1, 1, 0]);
    drop(origin);
    for path in pages {
        assert_eq!(cdn.read(path, guest).await, "200 page", "{path}");
    }
}

#[tokio::test]
async fn the_origin_sees_no_address_but_the_strangers() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", admit_office);
    let rule = "[[rule]]\nrequest_set = ['X-Client: $client_ip']";
    let cdn = Cdn::start(&origin, Route::Direct, rule).await;
    for client in [OFFICE, OUTSIDER] {
        cdn.visit("/pay", &[BROWSER, client, ("x-real-ip", client.1), ("x-badge", "7")]).await;
    }
    let recheck = &origin.requests("/pay")[2];
    let got = ["x-forwarded-for", "x-client", "x-real-ip", "x-badge"].map(|it| recheck.header(it));
    assert_eq!(got, [Some(STRANGER), Some(STRANGER), None, None]);
}
