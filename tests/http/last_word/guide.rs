//! Checks each cell of the table at the top of the guide to caching against a running edge.

use futures_util::future::join_all;
use meridian_tests::origin::{Script, ScriptedOrigin, ok};
use meridian_tests::wait::timer;

use super::fixtures::{
    ANNA, BEN, BROWSER, CSS, Cdn, EXPIRED, HTML, IMAGE, JSON, MODIFIED, Route, TAG, add_headers,
    list_clients,
};

const GUIDE: &str = include_str!("../../../deploy/manual/guides/caching.md");

/// The response that a cell such as "page with `max-age=600` and `ETag`" describes.
fn build_response(cell: &str, body: &'static str) -> Script {
    let kinds = [("page", HTML), ("style sheet", CSS), ("image", IMAGE), ("JSON", JSON)];
    let (_, kind) = kinds.into_iter().find(|(name, _)| cell.starts_with(name)).unwrap();
    let headers = cell.split('`').skip(1).step_by(2).map(|word| match word {
        "ETag" => TAG,
        "Last-Modified" => MODIFIED,
        "Set-Cookie" => ("set-cookie", "id=1"),
        directive => ("cache-control", directive),
    });
    add_headers(ok(body), &Vec::from_iter(headers.chain([kind])))
}

/// Which clients get the expired copy of `path`.
async fn list_served(cdn: &Cdn, path: &str) -> &'static str {
    let clients = [&[BROWSER][..], &[BROWSER, ANNA]];
    let replies = join_all(clients.map(|client| cdn.edge.get_with(path, client))).await;
    match [replies[0].text() == "old", replies[1].text() == "old"] {
        [true, true] => "all clients",
        [true, false] => "guests",
        [false, true] => "users",
        [false, false] => "no client",
    }
}

async fn observe_row(response: &str) -> [&'static str; 4] {
    let origin = ScriptedOrigin::start().await;
    let slow_call = timer(2_000);
    let cdn = Cdn::start_with(&origin, Route::Direct, "", |edge| {
        edge.origin[0].breaker.slow_call = slow_call;
    })
    .await;
    origin.script("/fresh", build_response(response, "old"));
    for client in [&[BROWSER][..], &[BROWSER], &[BROWSER, ANNA], &[BROWSER, BEN]] {
        cdn.visit("/fresh", client).await;
    }
    let seen = list_clients(&origin, "/fresh");
    let guest = if seen.starts_with(&["guest", "guest"]) { "origin" } else { "hit" };
    let user = match [seen.contains(&"anna"), seen.contains(&"ben")] {
        [false, _] => "hit",
        [true, false] => "hit after a [guest check](#guest-checks)",
        [true, true] => "origin",
    };

    for path in ["/slow", "/dead"] {
        origin.script(path, add_headers(build_response(response, "old"), &[EXPIRED]));
        cdn.visit(path, &[BROWSER]).await;
    }
    origin.script("/slow", build_response(response, "new").with_delay(slow_call.get() * 2));
    let slow = list_served(&cdn, "/slow").await;
    drop(origin);
    [guest, user, slow, list_served(&cdn, "/dead").await]
}

#[tokio::test]
async fn each_cell_of_the_table_is_true() {
    let table = GUIDE.lines().skip_while(|line| !line.starts_with("| The origin sends a guest"));
    let rows: Vec<Vec<_>> = table
        .take_while(|line| line.starts_with('|'))
        .skip(2)
        .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
        .collect();
    assert!(rows.len() >= 10, "{rows:?}");
    let observed = join_all(rows.iter().map(|row| observe_row(row[0]))).await;
    for (row, observed) in rows.iter().zip(observed) {
        assert_eq!(observed, row[1..], "{}", row[0]);
    }
}
