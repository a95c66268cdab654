//! Plays the scripts of many cases against one deployment. Each case sends one request at a time.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::Read;
use std::net::SocketAddr;

use bytes::Bytes;
use flate2::read::GzDecoder;
use futures_util::{StreamExt, stream};
use meridian_tests::client::{Client, ClientError, Reply};
use serde_json::json;
use tokio::net::TcpSocket;

use crate::differential::allowed::{normalize_request, normalize_response};
use crate::differential::case::Case;
use crate::differential::message::{Exchange, Message};
use crate::differential::nodes::{CLIENT_ADDRESS, Nodes, PROXY_ADDRESS};
use crate::differential::origin::CLIENT_MARK;
use crate::differential::script::{LAST_ETAG, ROUNDS, Round, Step};
use crate::differential::site::Site;
use crate::differential::topology::Topology;

const CONCURRENT_CASES: usize = 8;

/// The exchanges of each case by its number, in the order of its steps.
pub(super) type Transcripts = HashMap<usize, Vec<Exchange>>;

struct Player<'n> {
    nodes: &'n Nodes,
    idle: RefCell<HashMap<Route, Vec<Client>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Route {
    from: [u8; 4],
    to: SocketAddr,
}

pub(super) async fn play_cases(topology: Topology, cases: &[Case], last: Round) -> Transcripts {
    let mut transcripts = Transcripts::new();
    if cases.is_empty() {
        return transcripts;
    }
    // Without a default site, the purge of a host that its site lacks for a round would be refused.
    let has_default = cases.iter().any(|case| case.uses("/default"));
    let spare = (!has_default).then(|| Site::new(usize::MAX, true));
    let list_sites =
        |round| cases.iter().map(|case| case.select_site(round)).chain(&spare).cloned().collect();
    let mut nodes = Nodes::start(topology, list_sites(Round::Cold)).await;
    for round in ROUNDS.into_iter().filter(|round| *round <= last) {
        for (is_soft, except_immutable) in
            [(false, false), (true, false), (false, true), (true, true)]
        {
            let purges = cases.iter().flat_map(|case| &case.script.purges);
            let due = purges.filter(|purge| {
                purge.round == round
                    && purge.is_soft == is_soft
                    && purge.except_immutable == except_immutable
            });
            let selectors: Vec<_> = due.map(|purge| &purge.selector).collect();
            if !selectors.is_empty() {
                let order = json!({ "selectors": selectors, "soft": is_soft, "except_immutable": except_immutable });
                nodes.purge(&order).await;
            }
        }
        nodes.update_sites(list_sites(round)).await;
        if round == Round::Restarted && topology.has_disks {
            nodes.restart().await;
        }
        let player = Player { nodes: &nodes, idle: RefCell::default() };
        let plays = stream::iter(cases).map(|case| player.play_round(case, round));
        let played: Vec<_> = plays.buffered(CONCURRENT_CASES).collect().await;
        for (case, exchanges) in cases.iter().zip(played) {
            transcripts.entry(case.number).or_default().extend(exchanges);
        }
    }
    nodes.check_running();
    transcripts
}

impl Player<'_> {
    async fn play_round(&self, case: &Case, round: Round) -> Vec<Exchange> {
        let mut exchanges = Vec::new();
        for step in case.script.steps.iter().filter(|step| step.round == round) {
            exchanges.push(self.play_step(case, step).await);
        }
        exchanges
    }

    async fn play_step(&self, case: &Case, step: &Step) -> Exchange {
        let Step { request, .. } = step;
        let etag = self.nodes.origins.set_state(&case.script.page, step.state);
        let mut head = http::Request::builder().method(request.method).uri(&request.target);
        head = head.header("host", case.select_site(step.round).select_host(&request.host));
        head = head.header(CLIENT_MARK, "1");
        for (name, value) in &request.headers {
            head = head.header(*name, if value == LAST_ETAG { &etag } else { value });
        }
        let body = if matches!(request.method, "POST" | "PUT") { "form" } else { "" };
        let route = Route {
            from: if request.is_from_proxy { PROXY_ADDRESS } else { CLIENT_ADDRESS },
            to: self.nodes.select_entrance(step.entrance),
        };
        let mut response = match self.send(route, head.body(body.into()).unwrap()).await {
            Ok(reply) => read_response(&reply),
            Err(_) => Message([("status".to_owned(), "cut off".to_owned())].into()),
        };
        if case.script.page.serves_guests {
            self.nodes.wait_for_fetches().await;
        }
        let cache_status = response.header("cache-status").to_owned();
        normalize_response(&mut response);
        let mut origin_requests = self.nodes.origins.take_requests(&case.script.page);
        origin_requests.iter_mut().for_each(normalize_request);
        Exchange { response, cache_status, origin_requests }
    }

    async fn send(
        &self,
        route: Route,
        request: http::Request<Bytes>,
    ) -> Result<Reply, ClientError> {
        let idle = self.idle.borrow_mut().entry(route).or_default().pop();
        let mut client = match idle {
            Some(client) => client,
            None => connect(route).await,
        };
        // A node may close the connection if it has not read the body.
        let has_body = !request.body().is_empty();
        let reply = client.send(request).await?;
        if !has_body && reply.header("connection") != Some("close") {
            self.idle.borrow_mut().entry(route).or_default().push(client);
        }
        Ok(reply)
    }
}

async fn connect(route: Route) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((route.from, 0).into()).unwrap();
    let stream = socket.connect(route.to).await.unwrap();
    stream.set_nodelay(true).unwrap();
    Client::http1_over("http", &route.to.to_string(), stream).await.unwrap()
}

fn read_response(reply: &Reply) -> Message {
    let mut response = Message::from_headers(&reply.headers);
    response.add("status", reply.status.as_str());
    let mut body = String::new();
    if reply.header("content-encoding") == Some("gzip") && !reply.body.is_empty() {
        GzDecoder::new(&reply.body[..]).read_to_string(&mut body).unwrap();
    } else {
        body += &String::from_utf8_lossy(&reply.body);
    }
    response.add_body(&body);
    response
}
