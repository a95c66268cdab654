//! A user's response is shared only after a guest got the same 200, whatever its TTL.

use meridian_tests::origin::{Gate, ScriptedOrigin, ok};

use super::fixtures::{
    ANNA, BEARER, BEN, Cdn, HTML, Header, IMAGE, JSON, PUBLIC, ROUTES, Route, S_MAXAGE,
    add_headers, guard_file, list_clients, name_client, summarize_reply,
};
use crate::access::mismatches::Mismatches;

const JPG_RULE: &str = "[[rule]]\nwhen = { path = ['*.jpg'] }\nttl = '30d'";

/// Paths and headers that say that everyone may have the response.
const SHAREABLE: [(&str, &[Header]); 5] = [
    ("/static/invoice.pdf", &[("content-type", "application/pdf"), PUBLIC]),
    ("/photos/scan.png", &[IMAGE, PUBLIC]),
    ("/pages/dashboard", &[HTML, S_MAXAGE]),
    ("/api/me", &[JSON, PUBLIC]),
    ("/uploads/passport.jpg", &[("content-type", "image/jpeg")]),
];

#[tokio::test]
async fn no_ttl_shares_a_file_behind_a_login() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, JPG_RULE).await;
        for login in [ANNA, BEARER] {
            for (path, headers) in SHAREABLE {
                let path = format!("/{}{path}", login.0);
                origin.script_fn(&path, guard_file(headers));
                assert_eq!(cdn.read(&path, &[login]).await, "200 secret");
                for other in [&[][..], &[BEN]] {
                    let got = cdn.read(&path, other).await;
                    wrong.compare(format!("{route:?} {path} {other:?}"), &*got, "403 denied");
                }
            }
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_users_public_response_reaches_no_waiting_client() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let gate = Gate::closed();
        let held = gate.clone();
        origin.script_fn("", move |seen| {
            add_headers(ok(name_client(seen)), &[HTML, PUBLIC]).wait_for(&held)
        });
        let cdn = Cdn::start(&origin, route, "").await;
        let clients = [vec![ANNA], vec![BEN], vec![BEARER], vec![BEN]];
        let replies = cdn.send_at_once("/", &clients, &gate).await;
        for (reply, own) in replies.iter().zip(["anna", "ben", "anna", "ben"]) {
            // The guest's response has a stated TTL, so anyone may get it.
            let is_allowed = [own, "guest"].contains(&reply.text());
            wrong.compare(format!("{route:?}: {own} got {}", reply.text()), is_allowed, true);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_public_response_becomes_a_hit_although_every_client_has_cookies() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, JPG_RULE).await;
        for (path, headers) in SHAREABLE {
            origin.script(path, add_headers(ok("file"), headers));
            for client in [&[ANNA][..], &[BEN], &[]] {
                assert_eq!(cdn.read(path, client).await, "200 file");
            }
            let got = list_clients(&origin, path);
            wrong.compare(format!("{route:?} {path}"), got, vec!["anna", "guest"]);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_response_to_authorization_is_shared_only_with_store_with_cookies() {
    let rows = [("", &["anna", "anna"][..]), ("store_with_cookies = true", &["anna"])];
    for (settings, want) in rows {
        let origin = ScriptedOrigin::start().await;
        origin.script_default(add_headers(ok("file"), &[JSON, PUBLIC]));
        let cdn = Cdn::start(&origin, Route::Direct, settings).await;
        for _ in 0..2 {
            cdn.visit("/", &[BEARER]).await;
        }
        assert_eq!(list_clients(&origin, "/"), want, "{settings}");
    }
}

#[tokio::test]
async fn a_herd_with_cookies_on_a_cold_public_segment_causes_three_fetches_at_most() {
    let cookies: Vec<_> = (0..200).map(|number| format!("session={number}")).collect();
    let viewers: Vec<_> = cookies.iter().map(|cookie| vec![("cookie", cookie.as_str())]).collect();
    let segment = "x".repeat(50_000);
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let gate = Gate::closed();
        let script = add_headers(ok(segment.clone()), &[("content-type", "video/mp2t"), PUBLIC]);
        origin.script_default(script.wait_for(&gate));
        let cdn = Cdn::start(&origin, route, "").await;
        for reply in cdn.send_at_once("/live/1.ts", &viewers, &gate).await {
            assert!(reply.body == segment, "{route:?}: {}", summarize_reply(&reply));
        }
        let count = origin.count("/live/1.ts");
        assert!(count <= 3, "{route:?}: {count} fetches");
    }
}
