//! `image_types`: browsers share the variants of an image.

use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin};

use crate::access::fixtures::{cacheable, get, rule, site, start_shielded};

const TYPES: &str = "image_types = ['image/avif', 'image/webp']";
const BOTH: &str = "image/avif,image/webp,*/*;q=0.8";
const AVIF: &str = "image/avif,*/*;q=0.8";
const WEBP: &str = "image/webp,*/*;q=0.8";
const NEITHER: &str = "*/*";
const CHROME: &str = "image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8";

/// The lines of a client's `Accept`, and what the origin gets.
const CLIENTS: [(&[&str], &str); 16] = [
    (&[CHROME], BOTH),
    // Firefox, from new to old
    (&["image/avif,image/webp,image/png,image/svg+xml,image/*;q=0.8,*/*;q=0.5"], BOTH),
    (&["image/avif,image/webp,*/*"], BOTH),
    (&["image/webp,*/*"], WEBP),
    // Safari, likewise
    (
        &["image/webp,image/avif,image/jxl,image/heic,image/heic-sequence,video/*;q=0.8,\
           image/png,image/svg+xml,image/*;q=0.8,*/*;q=0.5"],
        BOTH,
    ),
    (&["image/webp,image/png,image/svg+xml,image/*;q=0.8,video/*;q=0.8,*/*;q=0.5"], WEBP),
    (&["image/png,image/svg+xml,image/*;q=0.8,video/*;q=0.8,*/*;q=0.5"], NEITHER),
    // Other clients
    (&["*/*"], NEITHER),
    (&[], NEITHER),
    (&["image/avif;q=0,image/webp"], WEBP),
    (&["IMAGE/AVIF ; Q=0.001, image/webp; q=0.000, image/*"], AVIF),
    (&["image/webp", "image/avif"], BOTH),
    (&["image/webp", "image/webp;q=0"], NEITHER),
    (&["image/webp;q=high"], NEITHER),
    (&["image/avif-sequence,image/webp2"], NEITHER),
    (&["text/html;note=\"a,image/webp,b\""], NEITHER),
];

/// Answers with the `Accept` that it gets.
async fn start_resizer() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    for path in ["/img/a", "/img/raw", "/img/fixed", "/page"] {
        origin.script_fn(path, |seen: &ReceivedRequest| {
            cacheable(seen.header("accept").unwrap_or("none")).header("vary", "Accept")
        });
    }
    origin
}

#[tokio::test]
async fn all_clients_share_four_variants_at_an_edge_and_its_shield() {
    let origin = start_resizer().await;
    let [edge, shield] = start_shielded(&origin, &rule("/img/*", TYPES)).await;
    let mut cached = Vec::new();
    for (lines, want) in CLIENTS {
        let headers: Vec<_> = lines.iter().map(|line| ("accept", *line)).collect();
        let reply = get(&edge, "/img/a", &headers).await;
        assert_eq!((reply.text(), reply.header("vary")), (want, Some("Accept")), "{lines:?}");
        let at_edge = reply.headers.get_all("cache-status").iter().next_back().unwrap();
        assert_eq!(
            at_edge.to_str().unwrap().contains("; hit"),
            cached.contains(&want),
            "{reply:?}"
        );
        cached.push(want);
        assert_eq!(get(&shield, "/img/a", &headers).await.text(), want, "{lines:?}");
        get(&edge, "/page", &headers).await;
    }
    assert_eq!((origin.count("/img/a"), origin.count("/page")), (4, CLIENTS.len()));
}

#[tokio::test]
async fn other_rules_and_signed_requests_take_precedence() {
    let origin = start_resizer().await;
    let text = rule("/img/fixed", "request_set = ['Accept: image/png']")
        + &rule("/img/*", TYPES)
        + &rule("/img/raw", "image_types = []");
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    assert_eq!(get(&edge, "/img/raw", &[("accept", CHROME)]).await.text(), CHROME);
    assert_eq!(get(&edge, "/img/fixed", &[("accept", CHROME)]).await.text(), "image/png");
    let signed = [("accept", CHROME), ("signature-input", "a=(\"accept\")")];
    assert_eq!(get(&edge, "/img/a", &signed).await.text(), CHROME);
}

#[tokio::test]
async fn explain_selects_the_variant_that_a_client_would_get() {
    let origin = start_resizer().await;
    let edge = EdgeProcess::start(&origin, site(&rule("/img/*", TYPES))).await;
    get(&edge, "/img/a", &[("accept", CHROME)]).await;
    for (accept, is_hit) in [("image/webp,image/avif", true), ("image/webp", false)] {
        let url = format!("{}/v1/explain?url=/img/a&header=Accept:{accept}", edge.admin());
        let reply = Client::get(&url).await;
        assert_eq!(reply.json()["next"]["decision"] == "hit", is_hit, "{reply:?}");
        assert!(reply.text().contains("image_types [image/avif, image/webp]"), "{reply:?}");
    }
}
