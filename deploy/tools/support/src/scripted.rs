//! A listener for tests that gives scripted answers and records the requests.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The answer to one request.
#[derive(Debug, Clone)]
pub(crate) enum Reaction {
    /// Status, header fields (each with its line end), and body.
    Answer(u16, &'static str, Value),
    /// 200 with any body.
    Content(Vec<u8>),
    /// Closes the connection without an answer.
    Lost,
}

/// 200 with a JSON body.
pub(crate) fn ok(body: Value) -> Reaction {
    Reaction::Content(body.to_string().into_bytes())
}

/// The listener. It stops when it is dropped.
#[derive(Debug)]
pub(crate) struct Scripted {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
    _serving: JoinSet<()>,
}

impl Scripted {
    /// Uses one reaction per request, and repeats the last one.
    pub(crate) async fn start(reactions: impl IntoIterator<Item = Reaction>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, reactions.into_iter().collect(), Arc::clone(&requests)));
        Self { url, requests, _serving: serving }
    }

    /// Its URL.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// All requests so far, with head and body.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

async fn serve(
    listener: TcpListener,
    mut reactions: VecDeque<Reaction>,
    requests: Arc<Mutex<Vec<String>>>,
) {
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        let request = read(&mut stream).await;
        requests.lock().unwrap().push(request);
        let reaction = match reactions.len() {
            1 => reactions.front().unwrap().clone(),
            _ => reactions.pop_front().unwrap(),
        };
        let (status, fields, body) = match reaction {
            Reaction::Answer(status, fields, body) => {
                (status, fields, body.to_string().into_bytes())
            }
            Reaction::Content(body) => (200, "", body),
            Reaction::Lost => continue,
        };
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n", body.len());
        let head = format!("{head}connection: close\r\n{fields}\r\n");
        stream.write_all(&[head.into_bytes(), body].concat()).await.unwrap();
    }
}

/// Reads a request with a `Content-Length`, or without a body.
async fn read(stream: &mut TcpStream) -> String {
    let mut text = String::new();
    loop {
        let mut bytes = [0; 4096];
        let count = stream.read(&mut bytes).await.unwrap();
        text.push_str(str::from_utf8(&bytes[..count]).unwrap());
        if count == 0 {
            return text;
        }
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        if body.len() >= length.map_or(0, |length| length.parse().unwrap()) {
            return text;
        }
    }
}
