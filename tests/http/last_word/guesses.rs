//! Only assets get a guessed TTL, and only for clients whom the origin would send the same.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};

use super::fixtures::{
    ANNA, BEARER, BEN, CSS, Cdn, EXPIRED, HTML, Header, IMAGE, JSON, MODIFIED, ROUTES, Route, TAG,
    add_headers, is_guest, list_clients, name_client, serve_file,
};
use crate::access::mismatches::Mismatches;

const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const VIDEO: Header = ("content-type", "video/mp4");

#[tokio::test]
async fn pages_and_data_with_only_a_date_are_revalidated_for_each_request() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        for kind in [JSON.1, HTML.1, "application/pdf", "text/plain"] {
            // At the root, a refusal concerns only its own URL.
            let path = format!("/{}", kind.replace('/', "-"));
            let headers = [("content-type", kind), MODIFIED];
            origin.script_fn(&path, move |seen| match seen.header("if-modified-since") {
                Some(_) => status(304),
                None => add_headers(ok("old"), &headers),
            });
            let mut got = vec![cdn.read(&path, &[]).await, cdn.read(&path, &[]).await];
            let requests = origin.requests(&path);
            let dates: Vec<_> =
                requests.iter().map(|seen| seen.header("if-modified-since")).collect();
            wrong.compare(format!("{route:?} {kind}"), dates, vec![None, Some(MODIFIED.1)]);

            origin.script(&path, add_headers(ok("new"), &headers));
            got.push(cdn.read(&path, &[]).await);
            origin.script(&path, status(403).body("revoked"));
            got.push(cdn.read(&path, &[]).await);
            let want = "200 old, 200 old, 200 new, 403 revoked";
            wrong.compare(format!("{route:?} {kind}"), &*got.join(", "), want);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn assets_with_only_a_date_are_hits_for_guests() {
    let origin = ScriptedOrigin::start().await;
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    for kind in [CSS.1, "text/javascript", "font/woff2", IMAGE.1, "audio/mpeg", VIDEO.1] {
        let path = format!("/{kind}");
        origin.script(&path, add_headers(ok("file"), &[("content-type", kind), MODIFIED]));
        cdn.visit(&path, &[]).await;
        assert!(cdn.visit(&path, &[]).await.is_hit(), "{kind}");
    }
}

#[tokio::test]
async fn concurrent_guests_share_a_large_body_each_after_its_own_304() {
    let mut wrong = Mismatches::default();
    let body = Bytes::from(vec![b'x'; 2 << 20]);
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        for (validator, condition) in [(MODIFIED, "if-modified-since"), (TAG, "if-none-match")] {
            let path = format!("/{condition}.zip");
            let gate = Gate::closed();
            let bodies = Arc::new(AtomicUsize::new(0));
            let sent = Arc::clone(&bodies);
            let file = ok(body.clone()).header("content-type", "application/zip").wait_for(&gate);
            origin.script_fn(&path, move |seen| {
                if seen.header("x-visit") == Some("blocked") {
                    return status(403);
                }
                if seen.header(condition) == Some(validator.1) {
                    return add_headers(status(304), &[validator]);
                }
                sent.fetch_add(1, Ordering::SeqCst);
                add_headers(file.clone(), &[validator])
            });
            let guests = ["a", "b", "c", "d", "e", "f"].map(|name| vec![("x-visit", name)]);
            let replies = cdn.send_at_once(&path, &guests, &gate).await;
            let row = format!("{route:?} {}", validator.0);
            let whole = replies.iter().filter(|reply| reply.body == body).count();
            let got = (whole, origin.count(&path), bodies.load(Ordering::SeqCst));
            wrong.compare(format!("{row}: whole replies, requests, bodies"), got, (6, 6, 1));
            let blocked = cdn.visit(&path, &[("x-visit", "blocked")]).await;
            wrong.compare(format!("{row}: a blocked guest"), blocked.status.as_u16(), 403);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn concurrent_guests_get_the_images_that_were_made_for_them() {
    let mut wrong = Mismatches::default();
    let now = SystemTime::now();
    let [date, earlier] = [now, now - Duration::from_secs(9)].map(httpdate::fmt_http_date);
    let rows = [
        ("/now", date.as_str(), ""),
        ("/slowly-made", earlier.as_str(), ""),
        ("/pragma", MODIFIED.1, "no-cache"),
    ];
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        for (path, modified, pragma) in rows {
            let gate = Gate::closed();
            let image = add_headers(status(200), &[IMAGE]).header("date", &date).wait_for(&gate);
            let image = image.header("last-modified", modified).header("pragma", pragma);
            origin.script_fn(path, move |seen| {
                image.clone().body(seen.header("x-visit").unwrap().to_owned())
            });
            let guests = ["a", "b", "c", "d"].map(|name| vec![("x-visit", name)]);
            let replies = cdn.send_at_once(path, &guests, &gate).await;
            let bodies: String = replies.iter().map(|reply| reply.text()).collect();
            wrong.compare(format!("{route:?} {path}"), &*bodies, "abcd");
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_guests_placeholder_answers_no_user() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        for kind in [IMAGE, VIDEO] {
            for login in [ANNA, BEARER] {
                let path = format!("/{}/{}", kind.1, login.0);
                origin.script_fn(&path, move |seen| {
                    serve_file(seen, name_client(seen), &[kind, MODIFIED])
                });
                for _ in 0..2 {
                    let got = [cdn.read(&path, &[]).await, cdn.read(&path, &[login]).await];
                    wrong.compare(
                        format!("{route:?} {path}"),
                        &*got.join(", "),
                        "200 guest, 200 anna",
                    );
                }
            }
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_guessed_image_is_a_hit_for_users_after_one_check() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", |seen| serve_file(seen, "logo", &[IMAGE, MODIFIED]));
        let cdn = Cdn::start(&origin, route, "").await;
        for (path, is_guest_first) in [("/user-first", false), ("/guest-first", true)] {
            if is_guest_first {
                cdn.visit(path, &[]).await;
            }
            for user in [ANNA, BEN, ANNA] {
                assert_eq!(cdn.read(path, &[user]).await, "200 logo");
            }
            let is_hit = cdn.visit(path, &[BEN]).await.is_hit();
            let users: Vec<_> =
                list_clients(&origin, path).into_iter().filter(|name| *name != "guest").collect();
            wrong.compare(format!("{route:?} {path}"), (users, is_hit), (vec!["anna"], true));
            let is_cheap = origin.count(path) <= 2 + usize::from(is_guest_first);
            wrong.compare(format!("{route:?} {path}: at most one check"), is_cheap, true);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_check_proves_nothing_about_the_next_version_of_an_image() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        for (path, renewer, want) in
            [("/by-user", &[ANNA][..], "photo"), ("/by-guest", &[], "blank")]
        {
            origin.script_fn(path, |seen| serve_file(seen, "photo", &[IMAGE, MODIFIED, EXPIRED]));
            cdn.visit(path, &[ANNA]).await;
            origin.script_fn(path, |seen| {
                serve_file(seen, if is_guest(seen) { "blank" } else { "photo" }, &[IMAGE, MODIFIED])
            });
            let got = [cdn.read(path, renewer).await, cdn.read(path, &[ANNA]).await];
            wrong.compare(
                format!("{route:?} {path}"),
                got.join(", "),
                format!("200 {want}, 200 photo"),
            );
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_guessed_asset_has_the_cors_headers_of_its_request() {
    const APP: Option<&str> = Some("https://app.example");
    const BLOG: Option<&str> = Some("https://blog.example");
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        let rows = [
            ("/plain-first", None, [None, APP, None, APP], 2),
            ("/cors-first", None, [APP, None, APP, None], 2),
            ("/echoed", None, [APP, BLOG, APP, BLOG], 2),
            ("/anyone", Some("*"), [None, APP, BLOG, None], 2),
        ];
        for (path, allowed, senders, count) in rows {
            origin.script_fn(path, move |seen| {
                let cors =
                    seen.header("origin").map(|sender| (ALLOW_ORIGIN, allowed.unwrap_or(sender)));
                add_headers(add_headers(ok("image"), &[IMAGE, MODIFIED]), cors.as_slice())
            });
            for sender in senders {
                let reply =
                    cdn.visit(path, sender.map(|sender| ("origin", sender)).as_slice()).await;
                let want = sender.map(|sender| allowed.unwrap_or(sender));
                wrong.compare(
                    format!("{route:?} {path} {sender:?}"),
                    reply.header(ALLOW_ORIGIN),
                    want,
                );
            }
            wrong.compare(format!("{route:?} {path}: requests"), origin.count(path), count);
        }
        let is_hit = cdn.visit("/plain-first", &[("origin", cdn.edge.url())]).await.is_hit();
        wrong.compare(format!("{route:?}: the site's own Origin is a hit"), is_hit, true);
    }
    wrong.assert_none();
}
