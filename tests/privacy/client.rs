//! Sends the requests of one site. Its clients share connections, as they do behind a proxy.

use std::collections::HashMap;
use std::io::Read;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use meridian_tests::client::Client;
use meridian_tests::raw_client::{Next, RawClient};
use meridian_tests::wait::pause;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::access::deltas::{decode_delta, name_dictionary};
use crate::privacy::nodes::Addresses;
use crate::privacy::request::{Case, Request, Response};

/// After this time a request has no response. It is below the limit at which [`RawClient`] panics.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A page that is replaced at each request never gets its delta.
const MAX_DELTA_POLLS: usize = 10;

/// Idle connections.
pub(super) struct Connections {
    addresses: Addresses,
    http1: HashMap<SocketAddr, Vec<RawClient>>,
    http2: HashMap<(SocketAddr, String), Client>,
    /// Id and body of the last dictionary. All clients know it, even if it was private.
    dictionary: Option<(String, String)>,
}

impl Connections {
    pub(super) fn new(addresses: Addresses) -> Self {
        Self { addresses, http1: HashMap::new(), http2: HashMap::new(), dictionary: None }
    }

    /// The responses, in the order of the case's requests.
    pub(super) async fn run_case(&mut self, case: &Case, reverse: bool) -> Vec<Response> {
        let mut requests: Vec<&Request> = case.requests.iter().collect();
        if reverse {
            requests.reverse();
        }
        let (mut responses, mut pending) = (Vec::new(), Vec::new());
        for request in requests {
            if case.is_concurrent {
                pending.push((request, self.send_http1(request).await));
            } else {
                responses.push(self.exchange_with_dictionary(request.clone()).await);
            }
        }
        for (request, connection) in pending {
            responses.push(self.receive_http1(request, connection).await);
        }
        if reverse {
            responses.reverse();
        }
        responses
    }

    async fn exchange_with_dictionary(&mut self, mut request: Request) -> Response {
        if let Some((id, body)) = &self.dictionary {
            let codings = request.headers.get("accept-encoding").map_or("dcz", |_| "gzip, dcz");
            request.headers.set("accept-encoding", Some(codings));
            for (name, value) in name_dictionary(id, body.as_bytes()) {
                request.headers.set(name, Some(&value));
            }
        }
        let mut response = Response::default();
        for _ in 0..MAX_DELTA_POLLS {
            response = if request.http2 {
                self.exchange_http2(&request).await.unwrap_or_default()
            } else {
                let connection = self.send_http1(&request).await;
                self.receive_http1(&request, connection).await
            };
            if response.delta_status != "pending" {
                break;
            }
            pause(Duration::from_millis(10)).await;
        }
        if let (Some(id), 200, "GET") = (&response.dictionary_id, response.status, request.method) {
            self.dictionary = Some((id.clone(), response.body.clone()));
        }
        response
    }

    fn address(&self, request: &Request) -> SocketAddr {
        if request.at_shield { self.addresses.shield } else { self.addresses.edge }
    }

    async fn send_http1(&mut self, request: &Request) -> RawClient {
        let address = self.address(request);
        let mut connection = match self.http1.entry(address).or_default().pop() {
            Some(connection) => connection,
            None => RawClient::connect(&format!("http://{address}")).await,
        };
        connection.send(request.to_http1().as_bytes()).await;
        connection
    }

    async fn receive_http1(&mut self, request: &Request, mut connection: RawClient) -> Response {
        let Ok(Next::Answer(answer)) = timeout(TIMEOUT, connection.next_to(request.method)).await
        else {
            return Response::default();
        };
        if answer.value("connection") != Some("close") {
            self.http1.entry(self.address(request)).or_default().push(connection);
        }
        let headers = answer.head.lines().filter_map(|line| line.split_once(':'));
        decode_response(request, answer.status, headers, &answer.body, self.dictionary.as_ref())
    }

    async fn exchange_http2(&mut self, request: &Request) -> Option<Response> {
        let key = (self.address(request), request.host.clone());
        let mut client = match self.http2.remove(&key) {
            Some(client) => client,
            None => {
                let stream = TcpStream::connect(key.0).await.ok()?;
                stream.set_nodelay(true).ok()?;
                Client::http2_over("http", &request.host, stream).await.ok()?
            }
        };
        let target = format!("{}{}", request.signed_prefix, request.target);
        let mut builder = http::Request::builder().method(request.method).uri(target);
        for (name, value) in &request.headers.0 {
            // Browsers send each cookie in a header of its own.
            for part in value.split("; ") {
                builder = builder.header(name, part);
            }
        }
        let reply = client.send(builder.body(Bytes::new()).unwrap()).await.ok()?;
        self.http2.insert(key, client);
        let headers =
            reply.headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
        Some(decode_response(
            request,
            reply.status.as_u16(),
            headers,
            &reply.body,
            self.dictionary.as_ref(),
        ))
    }
}

fn decode_response<'a>(
    request: &Request,
    status: u16,
    headers: impl Iterator<Item = (&'a str, &'a str)>,
    body: &[u8],
    dictionary: Option<&(String, String)>,
) -> Response {
    let mut response = Response { status, ..Response::default() };
    for (name, value) in headers {
        match name.to_ascii_lowercase().as_str() {
            "cache-status" => response.cache_status += value,
            "content-encoding" => response.is_compressed = !body.is_empty(),
            "x-echo" if request.method == "HEAD" => response.body += value,
            "delta-status" => response.delta_status += value.trim(),
            "use-as-dictionary" => {
                response.dictionary_id = value.rsplit('"').nth(1).map(str::to_owned)
            }
            "x-client" => response.client = Some(value.trim().to_owned()),
            "x-function" => response.function = Some(value.trim().to_owned()),
            _ => {}
        }
    }
    if response.is_compressed && response.delta_status == "hit" {
        response.body = decode_delta(body, dictionary.unwrap().1.as_bytes());
    } else if response.is_compressed {
        GzDecoder::new(body).read_to_string(&mut response.body).unwrap();
    } else {
        response.body += &String::from_utf8_lossy(body);
    }
    response
}
