//! NTLM and Negotiate authenticate a connection: the login works for its client, and no other client inherits it.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use http::{Method, Request};
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::raw_origin::{RawOrigin, ok_response, send_and_keep_open};

const ANONYMOUS: &str = "anonymous";

/// Answers with the user of the connection, and claims that anyone may cache that. NTLM takes two requests on one
/// connection, Negotiate one.
async fn start_origin() -> RawOrigin {
    let users = Mutex::new(BTreeMap::new());
    RawOrigin::start(move |request| {
        let mut users = users.lock().unwrap();
        let user: &mut Option<String> = users.entry(request.connection).or_default();
        match request.header_values("authorization").first().and_then(|value| value.split_once(' ')) {
            Some(("NTLM", "hello")) => {
                *user = Some(ANONYMOUS.to_owned());
                return send_and_keep_open("HTTP/1.1 401 No\r\nWWW-Authenticate: NTLM challenge\r\nContent-Length: 2\r\n\r\nno");
            }
            Some(("NTLM", _)) if user.is_none() => {
                return send_and_keep_open("HTTP/1.1 401 No\r\nWWW-Authenticate: NTLM\r\nContent-Length: 0\r\n\r\n");
            }
            Some((_, name)) => *user = Some(name.to_owned()),
            None => {}
        }
        let fields = format!("Cache-Control: public, max-age=600\r\nContent-Location: {}\r\n", request.target());
        ok_response(&fields, user.as_deref().unwrap_or(ANONYMOUS))
    })
    .await
}

async fn send(client: &mut Client, method: Method, path: &str, headers: &[(&str, &str)]) -> Reply {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    client.send(request.body(Bytes::new()).unwrap()).await.unwrap()
}

async fn get_as(client: &mut Client, path: &str, credentials: &str) -> Reply {
    send(client, Method::GET, path, &[("authorization", credentials)]).await
}

async fn log_in(url: &str, user: &str) -> Client {
    let mut client = Client::http1(url).await.unwrap();
    assert_eq!(get_as(&mut client, "/login", "NTLM hello").await.status, 401);
    assert_eq!(get_as(&mut client, "/login", &format!("NTLM {user}")).await.text(), user);
    client
}

/// Asserts that new clients get neither a cached private page nor an authenticated connection.
async fn assert_others_are_anonymous(url: &str, round: &str) {
    let new = (0..8).map(|number| format!("/{round}/{number}"));
    for path in ["/login", "/page", "/posted"].map(str::to_owned).into_iter().chain(new) {
        assert_eq!(Client::get(&format!("{url}{path}")).await.text(), ANONYMOUS, "{round}: {path}");
    }
}

async fn assert_logins_stay_with_their_clients(url: &str, round: &str) {
    let mut clients = [(log_in(url, "ann").await, "ann"), (log_in(url, "bob").await, "bob")];
    for step in ["uncached", "cached"] {
        for (client, user) in &mut clients {
            assert_eq!(client.get_path("/page").await.text(), *user, "{round}, {step}");
            assert_eq!(send(client, Method::POST, "/posted", &[]).await.text(), *user);
        }
        assert_others_are_anonymous(url, &format!("{round}-{step}")).await;
    }
}

#[tokio::test]
async fn a_login_stays_with_its_client_connection() {
    let origin = start_origin().await;
    let edge = EdgeProcess::in_front_of(&origin.address(), |_| {}).await;
    assert_logins_stay_with_their_clients(edge.url(), "edge").await;
}

#[tokio::test]
async fn a_login_stays_with_its_client_through_the_front_door_and_a_shield() {
    let origin = start_origin().await;
    let url = format!("http://{}", origin.address());
    let arguments = [&url, "--regions", "fra,iad", "--shield", "iad", "--replicas", "1"];
    let cluster = Cluster::start(&arguments).await;
    let site = cluster.file().site;
    assert_logins_stay_with_their_clients(&cluster.edge("fra").url, "edge").await;
    assert_logins_stay_with_their_clients(&site, "front").await;

    let mut multiplexed = Client::http2(&site).await.unwrap();
    assert_eq!(get_as(&mut multiplexed, "/once", "Negotiate eve").await.text(), "eve");
    assert_eq!(multiplexed.get_path("/once").await.text(), ANONYMOUS);
    assert_others_are_anonymous(&site, "http2").await;
}

#[tokio::test]
async fn a_connection_that_may_carry_several_clients_gets_no_login() {
    let origin = start_origin().await;
    let direct = EdgeProcess::in_front_of(&origin.address(), |_| {}).await;
    let proxied = EdgeProcess::in_front_of(&origin.address(), |edge| {
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
    })
    .await;
    let rule = toml::from_str("name = 'hide'\nrequest_remove = ['Via', 'Forwarded']").unwrap();
    let hiding =
        EdgeProcess::in_front_of(&origin.address(), |edge| edge.site[0].rule.push(rule)).await;
    let rows = [
        (Client::http2(direct.url()).await, ("accept", "*/*")),
        (Client::http1(direct.url()).await, ("via", "1.1 proxy")),
        (Client::http1(hiding.url()).await, ("via", "1.1 proxy")),
        (Client::http1(hiding.url()).await, ("forwarded", "for=192.0.2.7")),
        (Client::http1(direct.url()).await, ("x-forwarded-for", "192.0.2.7")),
        (Client::http1(proxied.url()).await, ("meridian-dedicated", "yes")),
    ];
    for (number, (client, header)) in rows.into_iter().enumerate() {
        let (mut client, path) = (client.unwrap(), format!("/{number}"));
        let headers = [header, ("authorization", "Negotiate ann")];
        assert_eq!(send(&mut client, Method::GET, &path, &headers).await.text(), "ann");
        assert_eq!(client.get_path(&path).await.text(), ANONYMOUS, "{header:?}");
    }
}

#[tokio::test]
async fn a_client_does_not_inherit_the_login_of_a_rule_or_a_function() {
    let (origin, folder) = (start_origin().await, tempfile::tempdir().unwrap());
    let code = folder.path().join("login.js");
    let script = "export default { fetch: (request) => \
                  fetch(request.url, { headers: { authorization: 'Negotiate function' } }) }";
    std::fs::write(&code, script).unwrap();
    let edge = EdgeProcess::in_front_of(&origin.address(), |edge| {
        let rule = "name = 'service'\nwhen.path = ['/rule']\nrequest_set = ['Authorization: Negotiate rule']";
        edge.site[0].rule.push(toml::from_str(rule).unwrap());
        let function = format!("file = {code:?}\nwhen.path = ['/function']");
        edge.site[0].function = Some(toml::from_str(&function).unwrap());
    })
    .await;
    let mut client = log_in(edge.url(), "ann").await;
    for user in ["rule", "function"] {
        assert_eq!(client.get_path(&format!("/{user}")).await.text(), user);
        assert_eq!(client.get_path("/page").await.text(), "ann", "after the {user}");
        assert_others_are_anonymous(edge.url(), &format!("after-{user}")).await;
    }
}

#[tokio::test]
async fn a_login_outlasts_a_crowd_of_newer_connections() {
    let origin = start_origin().await;
    let edge = EdgeProcess::in_front_of(&origin.address(), |_| {}).await;
    let mut client = log_in(edge.url(), "ann").await;
    // After 128 newer connections, an idle one would lose its task and its state.
    let mut crowd = Vec::new();
    for _ in 0..140 {
        let mut other = Client::http1(edge.url()).await.unwrap();
        assert_eq!(other.get_path("/page").await.text(), ANONYMOUS);
        crowd.push(other);
    }
    assert_eq!(client.get_path("/page").await.text(), "ann");
}

#[tokio::test]
async fn the_oldest_pinned_connection_makes_room() {
    let origin = start_origin().await;
    let edge = EdgeProcess::in_front_of(&origin.address(), |edge| {
        edge.origin[0].max_requests = Some(4.try_into().unwrap());
    })
    .await;
    let mut clients = Vec::new();
    for user in ["a", "b", "c", "d", "e"] {
        clients.push(log_in(edge.url(), user).await);
    }
    let mut users = Vec::new();
    for client in &mut clients {
        users.push(client.get_path("/page").await.text().to_owned());
    }
    assert_eq!(users, [ANONYMOUS, "b", "c", "d", "e"]);
}
