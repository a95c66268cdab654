//! What a guest check sends, compares and caches.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicUsize, Ordering};

use flate2::read::GzDecoder;
use flate2::{Compression, GzBuilder};
use meridian_tests::client::Reply;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};

use super::fixtures::{
    ANNA, BEN, BROWSER, CSS, Cdn, EXPIRED, HTML, Header, IMAGE, LAST_RESORT, MAX_AGE, PUBLIC,
    ROUTES, Route, S_MAXAGE, TAG, add_headers, is_guest, list_clients, name_client,
};
use crate::access::mismatches::Mismatches;

#[tokio::test]
async fn a_redirect_to_a_signed_url_is_neither_checked_nor_shared() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", |seen| {
            let target = format!("/files/1?for={}", name_client(seen));
            add_headers(status(302), &[IMAGE, PUBLIC, ("location", &target)])
        });
        let cdn = Cdn::start(&origin, route, "").await;
        for (client, name) in [(&[ANNA][..], "anna"), (&[BEN], "ben"), (&[], "guest")] {
            let reply = cdn.visit("/download", client).await;
            let want = format!("/files/1?for={name}");
            wrong.compare(format!("{route:?}"), reply.header("location"), Some(&want));
        }
        let got = list_clients(&origin, "/download");
        wrong.compare(format!("{route:?}"), got, vec!["anna", "ben", "guest"]);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn the_cache_gets_the_guests_headers_without_its_cookie() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        for (path, kind) in [("/a.css", CSS), ("/page", HTML)] {
            origin.script_fn(path, move |seen| {
                let script =
                    add_headers(ok("file"), &[kind, PUBLIC, ("x-csrf", name_client(seen))]);
                if is_guest(seen) { script.header("set-cookie", "session=new") } else { script }
            });
            for (client, token) in [(&[ANNA][..], "anna"), (&[BEN], "guest"), (&[], "guest")] {
                let reply = cdn.visit(path, client).await;
                let got = (reply.header("x-csrf"), reply.header("set-cookie"));
                wrong.compare(format!("{route:?} {path} {client:?}"), got, (Some(token), None));
            }
        }
    }
    wrong.assert_none();
}

/// Next.js behind middleware that starts a session: the page is the same, but `private` for guests.
fn serve_next_page(seen: &ReceivedRequest) -> Script {
    let guest = [
        ("cache-control", "private, no-cache, no-store, max-age=0, must-revalidate"),
        ("set-cookie", "session=new"),
    ];
    let caching: &[Header] = if is_guest(seen) { &guest } else { &[S_MAXAGE] };
    add_headers(add_headers(ok("page"), &[HTML, TAG]), caching)
}

#[tokio::test]
async fn a_page_that_is_private_only_for_guests_is_cached_with_the_users_ttl() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", serve_next_page);
        let cdn = Cdn::start(&origin, route, "").await;
        for user in [ANNA, BEN, BEN] {
            let reply = cdn.visit("/", &[user]).await;
            let got = (reply.text(), reply.header("cache-control"), reply.header("set-cookie"));
            wrong.compare(format!("{route:?} {user:?}"), got, ("page", Some(S_MAXAGE.1), None));
        }
        wrong.compare(format!("{route:?}"), list_clients(&origin, "/"), vec!["anna", "guest"]);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_guests_private_does_not_withdraw_a_checked_page() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", |seen| add_headers(serve_next_page(seen), &[EXPIRED]));
        let cdn = Cdn::start(&origin, route, LAST_RESORT).await;
        for client in [&[BROWSER, ANNA][..], &[BROWSER]] {
            assert_eq!(cdn.read("/", client).await, "200 page");
        }
        drop(origin);
        wrong.compare(format!("{route:?}"), &*cdn.read("/", &[BROWSER, BEN]).await, "200 page");
    }
    wrong.assert_none();
}

/// Like Django's `GZipMiddleware`, which pads the file name in the header against BREACH.
fn pad_gzip(text: &str, padding: usize) -> Script {
    let builder = GzBuilder::new().filename("x".repeat(padding));
    let mut encoder = builder.write(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    let headers = [CSS, MAX_AGE, ("content-encoding", "gzip"), ("vary", "Accept-Encoding")];
    add_headers(ok(encoder.finish().unwrap()), &headers)
}

fn decode_gzip(reply: &Reply) -> String {
    let mut text = String::new();
    GzDecoder::new(&reply.body[..]).read_to_string(&mut text).unwrap();
    text
}

#[tokio::test]
async fn gzip_bodies_are_compared_decoded() {
    const GZIP: Header = ("accept-encoding", "gzip");
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let calls = AtomicUsize::new(1);
        origin.script_fn("", move |seen| {
            let text = if seen.path == "/same.css" { "css" } else { name_client(seen) };
            pad_gzip(text, calls.fetch_add(1, Ordering::SeqCst))
        });
        let cdn = Cdn::start(&origin, route, "").await;
        for (path, text, is_shared) in [("/same.css", "css", true), ("/own.css", "ben", false)] {
            cdn.visit(path, &[GZIP, ANNA]).await;
            let reply = cdn.visit(path, &[GZIP, BEN]).await;
            let got = (decode_gzip(&reply), !list_clients(&origin, path).contains(&"ben"));
            wrong.compare(format!("{route:?} {path}"), got, (text.to_owned(), is_shared));
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_check_has_the_clients_address_but_no_unknown_header() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", |seen| match seen.header("x-badge") {
            Some(_) => add_headers(ok("secret"), &[HTML, PUBLIC]),
            None => status(403).body("denied"),
        });
        let cdn = Cdn::start(&origin, route, "").await;
        cdn.visit("/", &[ANNA, ("x-badge", "7"), ("x-forwarded-for", "192.0.2.7")]).await;
        let requests = origin.requests("/");
        let address = requests.get(1).and_then(|check| check.header("x-forwarded-for"));
        let first = address.and_then(|list| list.split(',').next());
        wrong.compare(format!("{route:?}"), first, Some("192.0.2.7"));
        wrong.compare(format!("{route:?}"), &*cdn.read("/", &[]).await, "403 denied");
    }
    wrong.assert_none();
}

#[tokio::test]
async fn vary_cookie_is_not_ignored_for_equal_bodies() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(add_headers(ok("css"), &[CSS, PUBLIC, ("vary", "Cookie")]));
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    for client in [&[ANNA][..], &[], &[BEN], &[ANNA], &[]] {
        cdn.visit("/a.css", client).await;
    }
    assert_eq!(list_clients(&origin, "/a.css"), ["anna", "guest", "ben"]);
}

#[tokio::test]
async fn a_style_sheet_without_a_ttl_is_checked_once_as_a_copy_for_outages() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(add_headers(ok("css"), &[CSS, TAG]));
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    for _ in 0..3 {
        cdn.visit("/a.css", &[ANNA]).await;
    }
    assert_eq!(list_clients(&origin, "/a.css"), ["anna", "guest", "anna", "anna"]);
    drop(origin);
    assert_eq!(cdn.read("/a.css", &[BEN]).await, "200 css");
}
