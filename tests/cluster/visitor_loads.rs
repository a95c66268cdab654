//! The visitors of `meridian load` request what a browser does. `tests/interop/console/loads.mjs`
//! compares the same list with Chromium.

use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;

#[tokio::test]
async fn a_visitor_requests_what_chromium_does() {
    let server = ScriptedOrigin::start().await;
    server.script_default(ok("file"));
    for (path, content_type, body) in [
        ("/", "text/html", include_str!("visitor_loads/page.html")),
        ("/frame.html", "text/html", include_str!("visitor_loads/frame.html")),
        ("/sheet.css", "text/css", include_str!("visitor_loads/sheet.css")),
    ] {
        server.script(path, ok(body).header("content-type", content_type));
    }

    let ended = Process::run(&["load", "--visitors", "1", "--target", &server.url()]).await;

    assert!(ended.status.success(), "{ended:?}");
    let mut requested = Vec::from_iter(server.all_requests().into_iter().map(|seen| seen.path));
    requested.sort();
    assert_eq!(requested, Vec::from_iter(include_str!("visitor_loads/loads.txt").lines()));
}
