//! What a site decides about clients without code: networks and countries, web pages of other origins, fields that make
//! browsers careful, and error pages.

use http::Method;
use meridian_config::edge::Edge;
use meridian_config::edge::disk::Disk;
use meridian_config::units::ByteSize;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rustix::process::Signal;

use crate::rules::rules;

async fn ask(edge: &EdgeProcess, method: Method, path: &str, fields: &[(&str, &str)]) -> Reply {
    Client::request(method, &format!("{}{path}", edge.url()), fields, "".into()).await
}

/// The requests of tests come through a trusted proxy, which says whose they are.
fn behind_proxy(edge: &mut Edge) {
    edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
}

#[tokio::test]
async fn only_some_networks_and_countries_may_enter() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'staff'\nnetworks = { allow = ['10.0.0.0/8'], deny = ['10.1.0.0/16'] }\n\
                when = { path = ['/staff/*'] }\n\
                [[rule]]\nname = 'menu'\nnetworks = {}\nwhen = { path = ['/staff/menu'] }\n\
                [[rule]]\nname = 'films'\nnetworks = { allow_countries = ['DE', 'AT'] }\n\
                when = { path = ['/films/*'] }\n\
                [[rule]]\nname = 'songs'\nnetworks = { deny_countries = ['FR'] }\n\
                when = { path = ['/songs/*'] }";
    let edge = EdgeProcess::start(&origin, |edge| {
        behind_proxy(edge);
        rules(text)(edge);
        edge.geoip.header = Some("X-Country".to_owned());
    })
    .await;
    let rows = [
        // path, address, country, whether it may enter
        ("/staff/a", "10.2.0.1", None, true),
        ("/staff/a", "10.1.0.1", None, false),
        ("/staff/a", "192.0.2.1", None, false),
        ("/staff/menu", "192.0.2.1", None, true),
        ("/films/a", "192.0.2.1", Some("DE"), true),
        ("/films/a", "192.0.2.1", Some("FR"), false),
        ("/films/a", "192.0.2.1", None, false),
        ("/songs/a", "192.0.2.1", None, true),
        ("/songs/a", "192.0.2.1", Some("fr"), false),
        ("/other", "192.0.2.1", Some("FR"), true),
    ];
    for round in ["fetched", "stored"] {
        for (path, address, country, enters) in rows {
            origin.script(path, ok(path).header("cache-control", "max-age=60"));
            let country = country.map(|code| ("x-country", code));
            let fields = [("x-forwarded-for", address)].into_iter().chain(country);
            let reply = ask(&edge, Method::GET, path, &fields.collect::<Vec<_>>()).await;
            let about = format!("{round}: {path} for {address} in {country:?}: {reply:?}");
            assert_eq!(reply.status, if enters { 200 } else { 403 }, "{about}");
            assert!(enters || reply.problem_code() == "wrong_network", "{about}");
        }
    }
}

#[tokio::test]
async fn the_table_of_countries_is_read_again_when_it_changes() {
    let origin = ScriptedOrigin::start().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("countries.csv");
    std::fs::write(&file, "192.0.2.0/24,FR\n").unwrap();
    let text = "[[rule]]\nname = 'all'\nnetworks = { deny_countries = ['FR'] }";
    let edge = EdgeProcess::start(&origin, |edge| {
        behind_proxy(edge);
        rules(text)(edge);
        edge.geoip.file = Some(file.clone());
    })
    .await;
    origin.script("/", ok("page"));
    let of = async |address: &str| {
        ask(&edge, Method::GET, "/", &[("x-forwarded-for", address)]).await.status.as_u16()
    };
    assert_eq!((of("192.0.2.1").await, of("198.51.100.1").await), (403, 200));
    std::fs::write(&file, "192.0.2.0/24,DE\n198.51.100.0/24,FR\n").unwrap();
    eventually("the edge has the new table", WAIT_TIMEOUT, async || {
        (of("192.0.2.1").await == 200).then_some(())
    })
    .await;
    assert_eq!(of("198.51.100.1").await, 403);
}

#[tokio::test]
async fn countries_come_from_a_maxmind_database() {
    // One node, whose right half (128.0.0.0/1) has the only record.
    let database: [&[u8]; 4] = [
        b"\0\0\x01\0\0\x11",
        &[0; 16],
        b"\xe1\x47country\xe1\x48iso_code\x42FR",
        b"\xab\xcd\xefMaxMind.com\xe9\x5bbinary_format_major_version\xa1\x02\
          \x5bbinary_format_minor_version\xa0\x4bbuild_epoch\x01\x02\x01\x4ddatabase_type\x44Test\
          \x4bdescription\xe0\x4aip_version\xa1\x04\x49languages\0\x04\x4anode_count\xc1\x01\
          \x4brecord_size\xa1\x18",
    ];
    let origin = ScriptedOrigin::start().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("countries.mmdb");
    std::fs::write(&file, database.concat()).unwrap();
    let edge = EdgeProcess::start(&origin, |edge| {
        behind_proxy(edge);
        rules("[[rule]]\nname = 'all'\nnetworks.deny_countries = ['FR']")(edge);
        edge.geoip.file = Some(file.clone());
    })
    .await;
    origin.script("/", ok("page"));
    for (address, want) in
        [("192.0.2.1", 403), ("::ffff:192.0.2.1", 403), ("100.64.0.1", 200), ("fd00::1", 200)]
    {
        let reply = ask(&edge, Method::GET, "/", &[("x-forwarded-for", address)]).await;
        assert_eq!(reply.status, want, "{address}");
    }
}

#[tokio::test]
async fn cors_admits_only_allowed_origins() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'api'\nwhen = { path = ['/api/*'] }\n\
                cors = { origins = ['https://app.example'], methods = ['PUT'], headers = ['X-Token'], \
                credentials = true, expose = ['X-Total'] }\n\
                [[rule]]\nname = 'fonts'\ncors = { origins = ['*'] }\nwhen = { path = ['/fonts/*'] }";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    let page = ok("page").header("cache-control", "max-age=60");
    origin.script(
        "/api/a",
        page.clone().header("access-control-allow-origin", "https://old.example"),
    );
    origin.script("/fonts/a", page);
    let allowed = |reply: &Reply| {
        let name = "access-control-allow-origin";
        let all =
            reply.headers.get_all(name).iter().map(|value| value.to_str().unwrap().to_owned());
        all.collect::<Vec<_>>()
    };
    let by_origin = |reply: &Reply| {
        reply
            .headers
            .get_all("vary")
            .iter()
            .any(|value| value.as_bytes().eq_ignore_ascii_case(b"origin"))
    };
    for _ in 0..2 {
        let rows = [
            ("/api/a", Some("https://app.example"), vec!["https://app.example"], true),
            ("/api/a", Some("https://old.example"), vec![], true),
            ("/api/a", None, vec![], true),
            ("/fonts/a", Some("https://any.example"), vec!["*"], false),
            ("/fonts/a", None, vec!["*"], false),
        ];
        for (path, from, want, varies) in rows {
            let fields: Vec<_> = from.map(|from| ("origin", from)).into_iter().collect();
            let reply = ask(&edge, Method::GET, path, &fields).await;
            assert_eq!(allowed(&reply), want, "{path} from {from:?}: {reply:?}");
            assert_eq!((reply.text(), by_origin(&reply)), ("page", varies), "{path} from {from:?}");
        }
    }
    assert_eq!(origin.count("/fonts/a"), 1, "one copy serves all");
    let asked = origin.count("/api/a");

    let preflight = async |from: &str| {
        let fields = [("origin", from), ("access-control-request-method", "PUT")];
        ask(&edge, Method::OPTIONS, "/api/a", &fields).await
    };
    let reply = preflight("https://app.example").await;
    let fields = ["allow-origin", "allow-credentials", "allow-methods", "allow-headers", "max-age"];
    let fields = fields.map(|name| reply.header(&format!("access-control-{name}")).unwrap());
    let want = ["https://app.example", "true", "GET, HEAD, POST, PUT", "X-Token", "3600"];
    assert_eq!((reply.status.as_u16(), fields), (204, want));
    let reply = preflight("https://old.example").await;
    assert_eq!((reply.status.as_u16(), reply.problem_code().as_str()), (403, "wrong_origin"));
    assert_eq!(origin.count("/api/a"), asked, "the edge answers them itself");
}

#[tokio::test]
async fn responses_get_security_headers() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'all'\nsecurity_headers = true\n\
                [[rule]]\nname = 'embed'\nwhen = { path = ['/embed'] }\n\
                security_headers = { X-Frame-Options = '', Permissions-Policy = 'camera=()' }\n\
                [[rule]]\nname = 'raw'\nsecurity_headers = false\nwhen = { path = ['/raw'] }";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    let names =
        ["x-content-type-options", "x-frame-options", "referrer-policy", "permissions-policy"];
    let usual = "strict-origin-when-cross-origin";
    let rows = [
        ("/a", [Some("nosniff"), Some("SAMEORIGIN"), Some(usual), None]),
        ("/own", [Some("nosniff"), Some("DENY"), Some(usual), None]),
        ("/embed", [Some("nosniff"), None, Some(usual), Some("camera=()")]),
        ("/raw", [None; 4]),
    ];
    for (path, want) in rows {
        let page = ok("page").header("cache-control", "max-age=60");
        let own = path == "/own";
        origin.script(path, if own { page.header("x-frame-options", "DENY") } else { page });
        for _ in 0..2 {
            let reply = edge.get(path).await;
            assert_eq!(names.map(|name| reply.header(name)), want, "{path}: {reply:?}");
        }
    }
}

const PAGES: &str = "[[rule]]\nname = 'all'\nerror_pages = { 404 = '/404.html', 5xx = '/sorry.html' }\n\
                     [[rule]]\nname = 'api'\nerror_pages = {}\nwhen = { path = ['/api/*'] }\n\
                     [[rule]]\nname = 'staff'\nnetworks = { allow = ['192.0.2.1'] }\n\
                     error_pages = { 403 = '/404.html' }\nwhen = { path = ['/staff'] }";

fn offer_pages(origin: &ScriptedOrigin) {
    for path in ["/404.html", "/sorry.html"] {
        let page =
            ok(path).header("content-type", "text/html").header("cache-control", "max-age=1");
        origin.script(path, page.header("etag", "\"page\""));
    }
}

/// An edge that has the error pages of its site.
async fn with_pages(origin: &ScriptedOrigin) -> EdgeProcess {
    offer_pages(origin);
    let edge = EdgeProcess::start(origin, rules(PAGES)).await;
    eventually("the edge has the pages", WAIT_TIMEOUT, async || {
        for path in ["/404.html", "/sorry.html"] {
            let explained = format!("{}/v1/explain?url={path}", edge.admin());
            let stored =
                Client::get(&explained).await.json().get("stored")?.as_array().map(Vec::len);
            stored.filter(|variants| *variants > 0)?;
        }
        Some(())
    })
    .await;
    edge
}

#[tokio::test]
async fn sites_have_their_own_error_pages() {
    let origin = ScriptedOrigin::start().await;
    let edge = with_pages(&origin).await;
    origin
        .script("/gone", status(404).body("gone").header("x-own", "1").header("etag", "\"gone\""));
    origin.script("/broken", status(500).body("a trace"));
    origin.script("/api/a", status(500).body("a trace"));
    origin.script("/teapot", status(418).body("short and stout"));
    let rows = [
        ("/gone", 404, "/404.html"),
        ("/broken", 500, "/sorry.html"),
        ("/api/a", 500, "a trace"),
        ("/staff", 403, "/404.html"), // by the edge itself
        ("/teapot", 418, "short and stout"),
    ];
    for (path, code, body) in rows {
        for _ in 0..2 {
            let reply = edge.get(path).await;
            assert_eq!((reply.status.as_u16(), reply.text()), (code, body), "{path}: {reply:?}");
            let length = reply.header("content-length").map(|length| length.parse().unwrap());
            assert_eq!(length, Some(body.len()), "{path}");
            let is_page = body.ends_with(".html");
            assert_eq!(reply.header("content-type") == Some("text/html"), is_page, "{path}");
        }
    }
    let gone = edge.get("/gone").await;
    assert_eq!((gone.header("x-own"), gone.header("etag")), (Some("1"), None));
    let head = ask(&edge, Method::HEAD, "/broken", &[]).await;
    assert_eq!((head.status.as_u16(), head.text()), (500, ""));
    assert_eq!(head.header("content-length"), Some("11"));
}

#[tokio::test]
async fn error_pages_are_there_while_the_origin_is_down() {
    let origin = ScriptedOrigin::start().await;
    let edge = with_pages(&origin).await;
    drop(origin);
    let reply = edge.get("/a").await;
    assert!(reply.status.is_server_error(), "{reply:?}");
    assert_eq!(reply.text(), "/sorry.html", "{reply:?}");
    assert!(reply.header("proxy-status").is_some(), "the cause stays visible: {reply:?}");
}

#[tokio::test]
async fn error_pages_are_there_after_a_restart_while_the_origin_is_down() {
    let origin = ScriptedOrigin::start().await;
    offer_pages(&origin);
    let mut edge = EdgeProcess::start(&origin, |edge| {
        rules(PAGES)(edge);
        let disk = Disk::new("disk".into());
        edge.disk = Some(Disk { capacity: ByteSize::gib(1), keep_free: ByteSize::mib(1), ..disk });
    })
    .await;
    eventually("the disk has the pages", WAIT_TIMEOUT, async || {
        (edge.metric("edge_disk_urls").await >= 2.0).then_some(())
    })
    .await;
    drop(origin);
    for signal in [Signal::KILL, Signal::TERM] {
        edge.restart(signal).await;
        // Sooner than the edge asks for its pages again.
        eventually("the edge knows its disk again", WAIT_TIMEOUT, async || {
            let reply = edge.get("/a").await;
            assert!(reply.status.is_server_error(), "{reply:?}");
            (reply.text() == "/sorry.html").then_some(())
        })
        .await;
    }
}
