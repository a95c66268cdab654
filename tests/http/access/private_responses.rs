//! No cache in front of the edge may share a protected page, but edges still cache it.

use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

use crate::access::fixtures::{
    ANNA, NETWORKS, OFFICE, PASSWORDS, SIGNED, function, rule, sign, site, start_shielded,
};

const PUBLIC: &str = "public, max-age=3600, S-Maxage=3600";
const PRIVATE: &str = "private, max-age=3600";

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    let page = ok("page").header("cache-control", PUBLIC).header("etag", "\"1\"");
    origin.script_default(page.header("cdn-cache-control", "max-age=3600"));
    origin
}

#[tokio::test]
async fn a_protected_page_is_private_on_every_path_and_stays_cached() {
    let origin = start_origin().await;
    let auth = format!("forward_auth = {{ url = '{}/auth', timeout = '1m'", origin.url());
    let cookie = format!("pass={}", sign("/staff/pay"));
    let unless = "unless.network = ['10.0.0.0/8']";
    let rows = [
        ("/password", PASSWORDS.to_owned(), ANNA, PRIVATE),
        ("/allow", NETWORKS.to_owned(), OFFICE, PRIVATE),
        ("/staff/pay", SIGNED.to_owned(), ("cookie", cookie.as_str()), PRIVATE),
        ("/sso", format!("{auth} }}"), OFFICE, PRIVATE),
        ("/exempt", format!("{PASSWORDS}\n{unless}"), OFFICE, PRIVATE),
        ("/closed", format!("respond.status = 403\n{unless}"), OFFICE, PRIVATE),
        ("/misses", format!("{auth}, on = 'misses' }}"), OFFICE, PUBLIC),
        ("/deny", "networks.deny = ['192.0.2.0/24']".to_owned(), OFFICE, PUBLIC),
        ("/limited", format!("rate_limits = [{{ rate = '1000/s' }}]\n{unless}"), OFFICE, PUBLIC),
    ];
    let text: String = rows.iter().map(|(path, setting, ..)| rule(path, setting)).collect();
    let [edge, shield] = start_shielded(&origin, &text).await;
    // A miss and a hit, then what needs other headers than the cached ones.
    let requests = [
        ("accept", "*/*", 200),
        ("accept", "*/*", 200),
        ("if-none-match", "\"1\"", 304),
        ("range", "bytes=0-1", 206),
        ("te", "trailers", 200),
    ];
    for (path, _, credential, want) in &rows {
        for node in [&edge, &shield] {
            for client in [Client::http1(node.url()).await, Client::http2(node.url()).await] {
                let mut client = client.unwrap();
                for (name, value, status) in requests {
                    let mut request = get(path);
                    request.headers_mut().insert(name, value.parse().unwrap());
                    request.headers_mut().insert(credential.0, credential.1.parse().unwrap());
                    let reply = client.send(request).await.unwrap();
                    assert_eq!(reply.status, status, "{path}: {reply:?}");
                    let lines: Vec<_> = reply.headers.get_all("cache-control").iter().collect();
                    assert_eq!(lines, [*want], "{path} with {name}");
                    assert!(*want == PUBLIC || reply.header("cdn-cache-control").is_none());
                }
            }
        }
        assert!(edge.get_with(path, &[*credential]).await.is_hit(), "{path}");
        assert_eq!(origin.count(path), 1, "{path}");
    }
}

#[tokio::test]
async fn a_function_passes_a_protected_page_on_as_private() {
    let origin = start_origin().await;
    let (_code, table) = function("return fetch(new URL(url.search.slice(1), url), request);");
    let edge = EdgeProcess::start(&origin, site(&(table + &rule("/staff", NETWORKS)))).await;
    for (path, want) in [("/?/open", PUBLIC), ("/?/staff", PRIVATE), ("/staff?/open", PRIVATE)] {
        let reply = edge.get_with(path, &[OFFICE]).await;
        assert_eq!(reply.header("cache-control"), Some(want), "{path}: {reply:?}");
    }
}
