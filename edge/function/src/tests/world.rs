//! What functions ask for, in place of an edge.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, StatusCode};

use crate::call::{
    CacheAction, CacheCall, CallOutcome, FunctionBody, FunctionCode, FunctionError,
    FunctionRequest, FunctionResponse, Host, HostFuture, LogLevel,
};
use crate::limits::Limits;
use crate::pool::{FunctionPool, Options};
use crate::stream::BodyStream;
use crate::tests::WORKER;

/// The number of the body of a client.
const OF_CLIENT: u32 = 0;

type Answers = dyn Fn(&FunctionRequest) -> Result<FunctionResponse, String> + Send + Sync;

/// An origin, and what came there.
pub(super) struct World {
    answers: Box<Answers>,
    bodies: Mutex<Vec<Bytes>>,
    asked: Mutex<Vec<FunctionRequest>>,
    lines: Mutex<Vec<String>>,
    /// The bodies in the Cache API, by URL.
    cached: Mutex<HashMap<String, String>>,
}

/// Limits that no busy machine reaches.
pub(super) fn generous() -> Limits {
    let long = Duration::from_secs(20);
    Limits {
        turn: long,
        cpu: long,
        load_cpu: long,
        timeout: 3 * long,
        cpu_share: 1_000.0,
        memory: 32 << 20,
        ..Limits::default()
    }
}

/// Functions whose processes are this program.
pub(super) fn functions(limits: Limits) -> FunctionPool {
    functions_named(limits, "any")
}

/// The same, with one more argument to find them by.
pub(super) fn functions_named(limits: Limits, name: &str) -> FunctionPool {
    let program = std::env::current_exe().unwrap();
    let test = ["--exact", "--nocapture", "tests::function_worker", WORKER, name];
    FunctionPool::new(Options::with_program(limits, program, test))
}

pub(super) fn code(site: &str, source: &str) -> Arc<FunctionCode> {
    let env = [("GREETING", "hello"), ("SECRET", "hunter2")];
    Arc::new(FunctionCode {
        site: site.to_owned(),
        file: format!("{site}.js"),
        hash: aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, source.as_bytes())
            .as_ref()
            .try_into()
            .unwrap(),
        env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec(),
        source: source.into(),
    })
}

/// `GET http://shop.example/a x-a:b`: a request with fields. What follows an empty line is its body.
pub(super) fn request(text: &str) -> FunctionRequest {
    let (head, body) =
        text.split_once("\n\n").map_or((text, None), |(head, body)| (head, Some(body)));
    let mut words = head.split_whitespace();
    let (method, url) = (words.next().unwrap(), words.next().unwrap().to_owned());
    let fields = words.map(|word| word.split_once(':').unwrap());
    let headers =
        fields.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()));
    FunctionRequest {
        method: method.parse().unwrap(),
        url,
        headers: headers.collect(),
        body: body.map_or(FunctionBody::Empty, |body| {
            FunctionBody::Bytes(Bytes::copy_from_slice(body.as_bytes()))
        }),
        client: None,
        cf: Some(r#"{"country":"NL"}"#.to_owned()),
        options: crate::call::FetchOptions::default(),
    }
}

/// `200 x-a:b`: a response with fields. What follows an empty line is its body.
pub(super) fn reply(text: &str) -> FunctionResponse {
    let call = request(&format!("GET {text}"));
    FunctionResponse { status: call.url.parse().unwrap(), headers: call.headers, body: call.body }
}

impl World {
    pub(super) fn new(
        answers: impl Fn(&FunctionRequest) -> Result<FunctionResponse, String> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (bodies, asked, lines) =
            (Mutex::new(vec![Bytes::new()]), Mutex::default(), Mutex::default());
        Arc::new(Self {
            answers: Box::new(answers),
            bodies,
            asked,
            lines,
            cached: Mutex::default(),
        })
    }

    /// With an origin that says what it was asked.
    pub(super) fn echo() -> Arc<Self> {
        Self::new(|call| Ok(reply(&format!("200 x-from:origin\n\n{} {}", call.method, call.url))))
    }

    /// Lets a function answer. The body of the request stays here.
    pub(super) async fn call(
        self: &Arc<Self>,
        functions: &FunctionPool,
        code: &Arc<FunctionCode>,
        mut call: FunctionRequest,
    ) -> CallOutcome {
        if let FunctionBody::Bytes(bytes) = &call.body {
            self.bodies.lock().unwrap()[0] = bytes.clone();
            call.body = FunctionBody::Handle(OF_CLIENT);
        }
        functions.call(code, call, Arc::clone(self) as _).await
    }

    /// The same, for functions that answer: status, fields and body.
    pub(super) async fn answer(
        self: &Arc<Self>,
        functions: &FunctionPool,
        code: &Arc<FunctionCode>,
        asked: &str,
    ) -> (StatusCode, HeaderMap, String) {
        let outcome = self.call(functions, code, request(asked)).await;
        let reply = outcome
            .result
            .unwrap_or_else(|failure| panic!("{asked}: {}: {failure}", failure.label()));
        (reply.status, reply.headers, self.text(&buffer_stream(reply.body).await.unwrap()))
    }

    /// A body that this has, or that a function has made.
    pub(super) fn text(&self, body: &FunctionBody) -> String {
        let bytes = match body {
            FunctionBody::Empty => Bytes::new(),
            FunctionBody::Bytes(bytes) => bytes.clone(),
            FunctionBody::Handle(number) => self.bodies.lock().unwrap()[*number as usize].clone(),
            FunctionBody::Stream(_) => "(a stream)".into(),
        };
        String::from_utf8(bytes.to_vec()).unwrap()
    }

    /// The requests that functions have made, as method, URL and body.
    pub(super) fn asked(&self) -> Vec<String> {
        let asked = self.asked.lock().unwrap();
        let shown = |call: &FunctionRequest| {
            format!("{} {} {}", call.method, call.url, self.text(&call.body))
        };
        asked.iter().map(shown).map(|text| text.trim_end().to_owned()).collect()
    }

    /// The value of a field in the last request of a function.
    pub(super) fn sent(&self, name: &str) -> Option<String> {
        let asked = self.asked.lock().unwrap();
        Some(asked.last()?.headers.get(name)?.to_str().unwrap().to_owned())
    }

    pub(super) fn lines(&self) -> Vec<String> {
        self.lines.lock().unwrap().clone()
    }
}

async fn buffer_stream(body: FunctionBody) -> Result<FunctionBody, String> {
    match body {
        FunctionBody::Stream(stream) => stream.read_all(usize::MAX).await.map(FunctionBody::Bytes),
        other => Ok(other),
    }
}

impl Host for World {
    fn fetch(&self, call: FunctionRequest) -> HostFuture<'_, Result<FunctionResponse, String>> {
        Box::pin(async move {
            let call = FunctionRequest { body: buffer_stream(call.body).await?, ..call };
            let answer = (self.answers)(&call);
            self.asked.lock().unwrap().push(call);
            let mut reply = answer?;
            if let FunctionBody::Bytes(bytes) = reply.body {
                let mut bodies = self.bodies.lock().unwrap();
                reply.body = FunctionBody::Handle(bodies.len().try_into().unwrap());
                bodies.push(bytes);
            }
            Ok(reply)
        })
    }

    fn use_cache(
        &self,
        call: CacheCall,
    ) -> HostFuture<'_, Result<Option<FunctionResponse>, String>> {
        let mut cached = self.cached.lock().unwrap();
        let found = match call.action {
            CacheAction::Match => cached.get(&call.url).cloned(),
            CacheAction::Delete => cached.remove(&call.url),
            CacheAction::Put(response) => {
                cached.insert(call.url, self.text(&response.body));
                None
            }
        };
        Box::pin(async move { Ok(found.map(|body| reply(&format!("200 x-from:cache\n\n{body}")))) })
    }

    fn open_body(&self, number: u32) -> Result<BodyStream, String> {
        Ok(self.bodies.lock().unwrap()[number as usize].clone().into())
    }

    fn log(&self, level: LogLevel, line: String) {
        self.lines.lock().unwrap().push(format!("{}: {line}", level.label()));
    }
}

/// What a function that is called once has failed with.
pub(super) async fn failure(limits: Limits, source: &str) -> FunctionError {
    let (world, functions) = (World::echo(), functions(limits));
    let call = FunctionRequest { method: Method::GET, ..request("GET http://shop.example/") };
    let outcome = world.call(&functions, &code("shop", source), call).await;
    outcome.result.map(|reply| world.text(&reply.body)).expect_err(source)
}
