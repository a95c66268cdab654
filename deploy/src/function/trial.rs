//! `meridian function test`: one request, without a cluster.
//!
//! What the function logs and costs goes to standard error, its answer to standard output.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use meridian_config::origin_url::OriginUrl;
use meridian_edge::standalone::{
    LocalCache, check_options, format_request_cf, is_at_origin, remove_client_headers,
};
use meridian_edge_function::call::{
    CacheCall, FunctionRequest, FunctionBody, FunctionError, FetchOptions, Host, HostFuture, LogLevel, CallOutcome, FunctionResponse,
};
use meridian_edge_function::limits::Limits;
use meridian_edge_function::pool::{FunctionPool, Options};
use meridian_edge_function::stream::BodyStream;
use parking_lot::Mutex;

use crate::cli::function::FunctionTestArgs;
use crate::client::Client;
use crate::error::{CommandError, chain};
use crate::function::module::{Module, values};
use crate::output::{notice, write_text};
use crate::run::runtime;
use crate::typed;

/// The host of a request that names none.
const HERE: &str = "http://localhost";
/// A request body is sent in one piece here.
const MAX_UPLOAD: usize = 256 << 20;
/// Time limit for a web server.
const ASK: Duration = Duration::from_secs(30);

pub(super) fn trial(args: &FunctionTestArgs) -> Result<(), CommandError> {
    let module = Module::read(&args.file)?;
    let code = module.code(values(&args.env)?);
    let call = call(args)?;
    let origin = args.origin.as_deref().map(|url| Client::of_site(url, None)).transpose()?;
    let around = Arc::new(Around {
        origin: origin.map(|origin| origin.within(ASK)),
        bodies: Mutex::default(),
        fetch_origins: args.fetch_origins.clone(),
        client: call.headers.clone(),
        cache: Mutex::default(),
    });
    runtime(1)?.block_on(async {
        module.check().await?;
        let functions = FunctionPool::new(Options::new(Limits::default()));
        let CallOutcome { result, cost } = functions.call(&code, call, Arc::clone(&around) as _).await;
        notice(&format!("{:.2} ms of CPU time", cost.cpu.as_secs_f64() * 1e3));
        let reply = result.map_err(|failure| CommandError::Failed(failed(&failure)))?;
        print_reply(reply, &around).await?;
        functions.finish().await;
        Ok(())
    })
}

fn failed(failure: &FunctionError) -> String {
    format!("the function returned no response ({}): {failure}", failure.label())
}

/// The request that the arguments mean.
fn call(args: &FunctionTestArgs) -> Result<FunctionRequest, CommandError> {
    let url = typed::url(&args.url).map_err(CommandError::Usage)?;
    let url = if url.starts_with('/') { format!("{HERE}{url}") } else { url };
    let parsed: http::Uri =
        url.parse().map_err(|error| CommandError::Usage(format!("{url}: {error}")))?;
    let mut headers = HeaderMap::new();
    let host = parsed.authority().map(|authority| authority.as_str()).unwrap_or_default();
    headers.extend(HeaderValue::from_str(host).map(|host| (HOST, host)));
    for field in &args.headers {
        let (name, value) = parsed_field(field).ok_or_else(|| {
            CommandError::Usage(format!("--header {field:?}: must be \"Name: value\""))
        })?;
        headers.append(name, value);
    }
    let default = if args.data.is_some() { "POST" } else { "GET" };
    let method = args.method.as_deref().unwrap_or(default).to_ascii_uppercase();
    let method = Method::from_bytes(method.as_bytes()).map_err(|_invalid| {
        CommandError::Usage(format!("--method {method:?}: is not an HTTP method"))
    })?;
    let body = args.data.clone().map_or(FunctionBody::Empty, |data| FunctionBody::Bytes(data.into()));
    let client = Some(Ipv4Addr::LOCALHOST.into());
    let cf = Some(format_request_cf("LOCAL", http::Version::HTTP_11, None, None));
    Ok(FunctionRequest { method, url, headers, body, client, cf, options: FetchOptions::default() })
}

fn parsed_field(field: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = field.split_once(':')?;
    Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
}

/// What is around the function: an edge has its cache there.
struct Around {
    /// What answers its requests.
    origin: Option<Client>,
    fetch_origins: Vec<OriginUrl>,
    /// The headers of the request.
    client: HeaderMap,
    cache: Mutex<LocalCache>,
    /// Bodies of responses, by number.
    bodies: Mutex<BTreeMap<u32, Bytes>>,
}

impl Around {
    fn body(&self, number: u32) -> Option<Bytes> {
        self.bodies.lock().get(&number).cloned()
    }

    /// Keeps a body, which the function may pass on.
    fn keep(&self, body: Bytes) -> FunctionBody {
        if body.is_empty() {
            return FunctionBody::Empty;
        }
        let mut bodies = self.bodies.lock();
        let number = u32::try_from(bodies.len()).unwrap_or(u32::MAX);
        bodies.insert(number, body);
        FunctionBody::Handle(number)
    }

    fn open(&self, body: FunctionBody) -> BodyStream {
        match body {
            FunctionBody::Empty => Bytes::new().into(),
            FunctionBody::Bytes(bytes) => bytes.into(),
            FunctionBody::Handle(number) => self.body(number).unwrap_or_default().into(),
            FunctionBody::Stream(stream) => stream,
        }
    }

    /// The client for `url`, if `--fetch-origin` names its server.
    fn open_external(&self, url: &http::Uri) -> Result<Option<Client>, String> {
        if let Some(origin) = self.fetch_origins.iter().find(|origin| is_at_origin(url, origin)) {
            let client = Client::of_site(origin.as_str(), None).map_err(|error| chain(&error))?;
            return Ok(Some(client.within(ASK)));
        }
        if let Some(host) = url
            .authority()
            .filter(|host| self.client.get(HOST).is_none_or(|own| own != host.as_str()))
        {
            print_warning(&format!(
                "{host} is treated as a site of the CDN: to reach it, use --fetch-origin"
            ));
        }
        Ok(None)
    }

    async fn fetched(&self, mut call: FunctionRequest) -> Result<FunctionResponse, String> {
        notice(&format!("fetch {} {}", call.method, call.url));
        let url: http::Uri = call.url.parse().map_err(|error| format!("{}: {error}", call.url))?;
        check_options(&call, &print_warning)?;
        let external = self.open_external(&url)?;
        if external.is_some() {
            remove_client_headers(&mut call, &self.client, &print_warning);
        }
        let FunctionRequest { method, mut headers, body, .. } = call;
        let target = url.path_and_query().map_or("/", |target| target.as_str());
        let body = self.open(body).read_all(MAX_UPLOAD).await?;
        let (status, mut fields, body) = match external.as_ref().or(self.origin.as_ref()) {
            None => shown(&method, &url, &headers, &body),
            Some(origin) => {
                headers.remove(HOST); // the client names the web server
                headers.remove(CONTENT_LENGTH);
                origin
                    .exchange(method, target, &headers, body)
                    .await
                    .map_err(|error| chain(&error))?
            }
        };
        fields.remove(http::header::TRANSFER_ENCODING);
        Ok(FunctionResponse { status, headers: fields, body: self.keep(body) })
    }
}

fn print_warning(text: &str) {
    notice(&format!("warn: {text}"));
}

/// A page that shows a request.
fn shown(
    method: &Method,
    url: &http::Uri,
    headers: &HeaderMap,
    body: &Bytes,
) -> (StatusCode, HeaderMap, Bytes) {
    let mut page = format!("{method} {url}\n{}", lines(headers));
    if !body.is_empty() {
        page.push_str(&format!("\n{}\n", String::from_utf8_lossy(body)));
    }
    let fields = [(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"))];
    (StatusCode::OK, fields.into_iter().collect(), page.into())
}

fn lines(headers: &HeaderMap) -> String {
    let line = |(name, value): (&HeaderName, &HeaderValue)| {
        format!("{name}: {}\n", String::from_utf8_lossy(value.as_bytes()))
    };
    headers.iter().map(line).collect()
}

/// Prints the response as HTTP/1.1 writes it, and its body line by line as it arrives.
async fn print_reply(reply: FunctionResponse, around: &Around) -> Result<(), CommandError> {
    write_text(&format!("{}\n{}", reply.status, lines(&reply.headers)))?;
    let mut body = around.open(reply.body);
    let mut pending = if body.remaining() == Some(0) { Vec::new() } else { vec![b'\n'] };
    while let Some(chunk) = body.read_chunk().await.map_err(CommandError::Failed)? {
        let end = chunk.iter().rposition(|byte| *byte == b'\n').map(|at| pending.len() + at + 1);
        pending.extend_from_slice(&chunk);
        if let Some(end) = end {
            write_text(&String::from_utf8_lossy(pending.drain(..end).as_slice()))?;
        }
    }
    if pending.is_empty() { Ok(()) } else { write_text(&String::from_utf8_lossy(&pending)) }
}

impl Host for Around {
    fn fetch(&self, call: FunctionRequest) -> HostFuture<'_, Result<FunctionResponse, String>> {
        Box::pin(self.fetched(call))
    }

    fn use_cache(&self, call: CacheCall) -> HostFuture<'_, Result<Option<FunctionResponse>, String>> {
        let found = self.cache.lock().run(call, &print_warning).map(|reply| match reply.body {
            FunctionBody::Bytes(bytes) => FunctionResponse { body: self.keep(bytes), ..reply },
            _ => reply,
        });
        Box::pin(async { Ok(found) })
    }

    fn open_body(&self, number: u32) -> Result<BodyStream, String> {
        Ok(self.body(number).ok_or("there is no such body")?.into())
    }

    fn log(&self, level: LogLevel, line: String) {
        match level {
            LogLevel::Info => notice(&line),
            LogLevel::Debug | LogLevel::Warn | LogLevel::Error => {
                notice(&format!("{}: {line}", level.label()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::function::FunctionCommand;
    use crate::cli::{Cli, Command};

    fn called(words: &[&str]) -> Result<FunctionRequest, CommandError> {
        let words = ["meridian", "function", "test", "a.js"].iter().chain(words);
        let Command::Function(args) = Cli::try_parse_from(words).unwrap().command else { panic!() };
        let FunctionCommand::Test(args) = &args.command else { panic!() };
        call(args)
    }

    #[test]
    fn a_request_is_what_was_typed() {
        let seen = |words: &[&str]| {
            let call = called(words).unwrap();
            (call.method.to_string(), call.url, call.headers["host"].to_str().unwrap().to_owned())
        };
        let want = |method: &str, url: &str, host: &str| {
            (method.to_owned(), url.to_owned(), host.to_owned())
        };
        assert_eq!(seen(&[]), want("GET", "http://localhost/", "localhost"));
        assert_eq!(seen(&["a.html?b"]), want("GET", "http://localhost/a.html?b", "localhost"));
        assert_eq!(seen(&["shop.example/a"]), want("GET", "http://shop.example/a", "shop.example"));
        assert_eq!(seen(&["/", "--data", "x"]).0, "POST");
        assert_eq!(seen(&["/", "-X", "put", "--data", "x"]).0, "PUT");
        assert_eq!(
            called(&["/", "-H", "a:b", "-H", "A: c"]).unwrap().headers.get_all("a").iter().count(),
            2
        );
        assert!(called(&["/", "-H", "a"]).is_err() && called(&["/", "-X", "a b"]).is_err());
    }
}
