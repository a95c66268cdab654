//! The guest check is the only request that the edge invents, so it must be rare.

use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::fixtures::{
    ANNA, BEN, CSS, Cdn, EXPIRED, HTML, Header, IMAGE, MAX_AGE, MODIFIED, PUBLIC, ROUTES, Route,
    TAG, add_headers, guard_file, is_guest, list_clients, name_client, name_folder, serve_file,
};
use crate::access::mismatches::Mismatches;

fn count_checks(origin: &ScriptedOrigin) -> usize {
    origin.all_requests().iter().filter(|seen| is_guest(seen)).count()
}

/// Whether one user's request for a new public file spares the origin the next user's.
async fn becomes_hit(origin: &ScriptedOrigin, cdn: &Cdn, path: &str, kind: Header) -> bool {
    origin.script(path, add_headers(ok("file"), &[kind, MAX_AGE]));
    cdn.visit(path, &[ANNA]).await;
    cdn.visit(path, &[BEN]).await;
    list_clients(origin, path) == ["anna", "guest"]
}

/// These are fresh when they arrive, and expire two seconds later.
#[tokio::test]
async fn an_expiry_costs_one_request() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        let rows = [
            ("/stated.css", [CSS, MAX_AGE, ("age", "3598")]),
            ("/guessed.css", [CSS, MODIFIED, ("age", "118")]),
            ("/stated.png", [IMAGE, MAX_AGE, ("age", "3598")]),
        ];
        for (path, headers) in rows {
            origin.script_fn(path, move |seen| serve_file(seen, "file", &headers));
            cdn.visit(path, &[ANNA]).await;
        }
        for (path, _) in rows {
            eventually("the file has expired", WAIT_TIMEOUT, async || {
                assert_eq!(cdn.read(path, &[BEN]).await, "200 file");
                (origin.count(path) > 2).then_some(())
            })
            .await;
            let want = vec!["anna", "guest", "guest"];
            wrong.compare(format!("{route:?} {path}"), list_clients(&origin, path), want);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_checked_version_is_revalidated_only_as_a_guest() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        let rows = [
            ("/stated.css", [CSS, MAX_AGE, EXPIRED]),
            ("/guessed.css", [CSS, MODIFIED, EXPIRED]),
            ("/stated.png", [IMAGE, MAX_AGE, EXPIRED]),
            ("/public", [HTML, PUBLIC, EXPIRED]),
        ];
        for (path, headers) in rows {
            origin.script_fn(path, move |seen| serve_file(seen, "file", &headers));
            for user in [ANNA, BEN, ANNA, BEN] {
                assert_eq!(cdn.read(path, &[user]).await, "200 file");
            }
            let want = vec!["anna", "guest", "guest", "guest", "guest"];
            wrong.compare(format!("{route:?} {path}"), list_clients(&origin, path), want);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn an_expired_page_with_a_plain_max_age_costs_only_the_users_request() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| serve_file(seen, "page", &[HTML, MAX_AGE, EXPIRED]));
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    for client in [&[][..], &[ANNA], &[BEN]] {
        assert_eq!(cdn.read("/", client).await, "200 page");
    }
    assert_eq!(list_clients(&origin, "/"), ["guest", "anna", "ben"]);
}

#[tokio::test]
async fn the_users_request_follows_a_refused_revalidation() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", |seen| serve_file(seen, "file", &[IMAGE, MAX_AGE, EXPIRED]));
        let cdn = Cdn::start(&origin, route, "").await;
        cdn.visit("/a.png", &[ANNA]).await;
        origin.script_fn("", guard_file(&[IMAGE, MAX_AGE]));
        wrong.compare(format!("{route:?}"), &*cdn.read("/a.png", &[ANNA]).await, "200 secret");
        let want = vec!["anna", "guest", "guest", "anna"];
        // The refusal withdraws the copy, which causes a recheck.
        let mut requests = origin.requests("/a.png");
        requests.retain(|seen| seen.header("user-agent") != Some("meridian-recheck"));
        wrong.compare(format!("{route:?}"), requests.iter().map(name_client).collect(), want);
        wrong.compare(format!("{route:?}"), &*cdn.read("/a.png", &[BEN]).await, "403 denied");
    }
    wrong.assert_none();
}

/// In maintenance mode, only guests get the 503.
#[tokio::test]
async fn the_users_request_follows_a_guests_503() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_default(add_headers(ok("old"), &[CSS, MAX_AGE, EXPIRED]));
        let cdn = Cdn::start(&origin, route, "").await;
        cdn.visit("/a.css", &[]).await;
        origin.script_fn("", |seen| if is_guest(seen) { status(503) } else { ok("new") });
        wrong.compare(format!("{route:?}"), &*cdn.read("/a.css", &[ANNA]).await, "200 new");
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_pixel_without_a_ttl_is_counted_once() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let rows: [&[Header]; 2] = [&[IMAGE], &[IMAGE, TAG]];
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        for (row, headers) in rows.into_iter().enumerate() {
            origin.script_default(add_headers(ok("pixel"), headers));
            let before = origin.all_requests().len();
            for view in 0..20 {
                cdn.visit(&format!("/pixel?row={row}&view={view}"), &[ANNA]).await;
            }
            wrong.compare(
                format!("{route:?} {headers:?}"),
                origin.all_requests().len() - before,
                20,
            );
        }
    }
    wrong.assert_none();
}

/// Adminer counts each refused request as a failed login, and locks the address out after thirty.
#[tokio::test]
async fn three_refusals_end_the_checks_in_a_folder() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", guard_file(&[("content-type", "text/javascript")]));
        let cdn = Cdn::start(&origin, route, "default_ttl = '5m'").await;
        for number in 0..35 {
            let path = format!("/adminer.php?script=db&db={number}");
            assert_eq!(cdn.read(&path, &[ANNA]).await, "200 secret");
        }
        wrong.compare(format!("{route:?}"), count_checks(&origin), 3);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn private_images_leave_the_public_ones_of_another_folder_cached() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", guard_file(&[IMAGE, MODIFIED]));
        let cdn = Cdn::start(&origin, route, "").await;
        for number in 0..60 {
            cdn.visit(&format!("/attachments/{number}/scan.png"), &[ANNA]).await;
        }
        wrong.compare(format!("{route:?}: checks"), count_checks(&origin), 3);
        for (path, kind) in [("/logos/a.png", IMAGE), ("/attachments/1/a.css", CSS)] {
            let is_hit = becomes_hit(&origin, &cdn, path, kind).await;
            wrong.compare(format!("{route:?} {path}"), is_hit, true);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_sites_refusals_are_bounded_apart_from_its_style_sheets() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", guard_file(&[IMAGE, MODIFIED]));
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    assert!(becomes_hit(&origin, &cdn, "/logos/early.png", IMAGE).await);
    for number in 0..60 {
        cdn.visit(&format!("/{}/scan.png", name_folder(number)), &[ANNA]).await;
    }
    assert_eq!(count_checks(&origin) - 1, 32);
    assert!(becomes_hit(&origin, &cdn, "/styles/late.css", CSS).await);
    assert!(becomes_hit(&origin, &cdn, "/logos/late.png", IMAGE).await, "its folder had a success");
}
