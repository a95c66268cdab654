//! Sends the requests of one site. Its clients share connections, as they do behind a proxy.

use std::collections::HashMap;
use std::io::Read;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use meridian_tests::client::Client;
use meridian_tests::raw_client::{RawClient, RawEvent};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::access::compression_dictionaries::{decode_delta, name_dictionary};
use crate::privacy::request::Request;
use crate::privacy::response::Response;

/// After this time a request has no response. It is below the limit at which [`RawClient`] panics.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Idle connections.
#[derive(Default)]
pub(super) struct Connections {
    http1: Mutex<HashMap<SocketAddr, Vec<RawClient>>>,
    http2: Mutex<HashMap<(SocketAddr, String), Client>>,
    /// The last one. All clients know it, even if it was private.
    dictionary: Mutex<Option<Dictionary>>,
}

#[derive(Clone)]
struct Dictionary {
    id: String,
    body: String,
}

struct Message {
    status: u16,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

impl Connections {
    pub(super) async fn send(&self, address: SocketAddr, request: &Request) -> Response {
        let (mut request, dictionary) = (request.clone(), self.dictionary.lock().unwrap().clone());
        if let Some(Dictionary { id, body }) = &dictionary {
            let codings = request.headers.get("accept-encoding").map_or("dcz", |_| "gzip, dcz");
            request.headers.set("accept-encoding", Some(codings));
            for (name, value) in name_dictionary(id, body.as_bytes()) {
                request.headers.set(name, Some(&value));
            }
        }
        let message = match request.http2 {
            true => timeout(TIMEOUT, self.send_http2(address, &request)).await,
            false => timeout(TIMEOUT, self.send_http1(address, &request)).await,
        };
        let Ok(Some(message)) = message else { return Response::default() };
        self.decode_response(&message, dictionary.as_ref())
    }

    async fn send_http1(&self, address: SocketAddr, request: &Request) -> Option<Message> {
        let idle = self.http1.lock().unwrap().entry(address).or_default().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => RawClient::connect(&format!("http://{address}")).await,
        };
        connection.send(request.to_http1().as_bytes()).await;
        let RawEvent::Response(answer) = connection.next_event_for(request.method).await else {
            return None;
        };
        let headers = answer.head.lines().filter_map(|line| line.split_once(':'));
        let headers: Vec<_> = headers
            .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
            .collect();
        if !headers.iter().any(|(name, value)| name == "connection" && value == "close") {
            self.http1.lock().unwrap().entry(address).or_default().push(connection);
        }
        Some(Message { status: answer.status, headers, body: answer.body })
    }

    async fn send_http2(&self, address: SocketAddr, request: &Request) -> Option<Message> {
        let key = (address, request.host.clone());
        let idle = self.http2.lock().unwrap().remove(&key);
        let mut client = match idle {
            Some(client) => client,
            None => {
                let stream = TcpStream::connect(address).await.ok()?;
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
        self.http2.lock().unwrap().insert(key, client);
        let headers = reply.headers.iter();
        let headers =
            headers.map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()));
        let (status, body) = (reply.status.as_u16(), reply.body.to_vec());
        Some(Message { status, headers: headers.collect(), body })
    }

    fn decode_response(&self, message: &Message, dictionary: Option<&Dictionary>) -> Response {
        let mut response = Response { status: message.status, ..Response::default() };
        message.headers.iter().for_each(|(name, value)| response.read_header(name, value));
        response.is_compressed &= !message.body.is_empty();
        let mut body = String::new();
        if response.is_compressed && response.delta_status == "hit" {
            body = decode_delta(&message.body, dictionary.unwrap().body.as_bytes());
        } else if response.is_compressed && message.status != 206 {
            GzDecoder::new(&message.body[..]).read_to_string(&mut body).unwrap();
        } else {
            body += &String::from_utf8_lossy(&message.body);
        }
        response.read_body(&body);
        let offer = message.headers.iter().find(|header| header.0 == "use-as-dictionary");
        // Hashing a large one for each request would take most of a run's time.
        if let Some(id) = offer.and_then(|header| header.1.rsplit('"').nth(1))
            && message.status == 200
            && response.delta_status != "pending"
            && response.body_marks.len() == 1
        {
            *self.dictionary.lock().unwrap() = Some(Dictionary { id: id.to_owned(), body });
        }
        response
    }
}
