//! `meridian function test`: runs one request, without a cluster.
//!
//! The function's log and CPU time go to standard error, its response to standard output.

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
    CacheCall, CallOutcome, FetchOptions, FunctionBody, FunctionError, FunctionRequest,
    FunctionResponse, Host, HostFuture, LogLevel,
};
use meridian_edge_function::limits::Limits;
use meridian_edge_function::pool::{FunctionPool, Options};
use meridian_edge_function::stream::BodyStream;
use meridian_report::client::Client;
use meridian_report::url_input;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::function_module::{Module, parse_env};
use meridian_support::output::{print_notice, write_content, write_text};
use meridian_support::runtime::runtime;
use parking_lot::Mutex;

use crate::cli::function::FunctionTestArgs;

/// The base URL if the argument is only a path.
const DEFAULT_BASE_URL: &str = "http://localhost";
/// Max size of a request body, which is buffered here.
const MAX_UPLOAD: usize = 256 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn run_test(args: &FunctionTestArgs) -> Result<(), CommandError> {
    let module = Module::read(&args.file)?;
    let code = module.code(parse_env(&args.env)?);
    let call = build_call(args)?;
    let origin = args.origin.as_deref().map(|url| Client::for_site(url, None)).transpose()?;
    let host = Arc::new(TestHost {
        origin: origin.map(|origin| origin.with_timeout(FETCH_TIMEOUT)),
        bodies: Mutex::default(),
        fetch_origins: args.fetch_origins.clone(),
        client_scheme: if call.url.starts_with("https:") { "https" } else { "http" },
        client_headers: call.headers.clone(),
        cache: Mutex::default(),
    });
    runtime(1)?.block_on(async {
        module.check().await?;
        let functions = FunctionPool::new(Options::new(Limits::default()));
        let CallOutcome { result, cost } =
            functions.call(&code, call, Arc::clone(&host) as _).await;
        print_notice(&format!("{:.2} ms of CPU time", cost.cpu.as_secs_f64() * 1e3));
        let reply = result.map_err(|failure| CommandError::Failed(format_failure(&failure)))?;
        print_reply(reply, &host).await?;
        functions.finish().await;
        Ok(())
    })
}

fn format_failure(failure: &FunctionError) -> String {
    format!("the function returned no response ({}): {failure}", failure.label())
}

/// Builds the request from the arguments.
fn build_call(args: &FunctionTestArgs) -> Result<FunctionRequest, CommandError> {
    let url = url_input::parse_url(&args.url).map_err(CommandError::Usage)?;
    let url = if url.starts_with('/') { format!("{DEFAULT_BASE_URL}{url}") } else { url };
    let parsed: http::Uri =
        url.parse().map_err(|error| CommandError::Usage(format!("{url}: {error}")))?;
    let mut headers = HeaderMap::new();
    let host = parsed.authority().map(|authority| authority.as_str()).unwrap_or_default();
    headers.extend(HeaderValue::from_str(host).map(|host| (HOST, host)));
    for header in &args.headers {
        let (name, value) = parse_header(header).ok_or_else(|| {
            CommandError::Usage(format!("--header {header:?}: must be \"Name: value\""))
        })?;
        headers.append(name, value);
    }
    let default = if args.data.is_some() { "POST" } else { "GET" };
    let method = args.method.as_deref().unwrap_or(default).to_ascii_uppercase();
    let method = Method::from_bytes(method.as_bytes()).map_err(|_invalid| {
        CommandError::Usage(format!("--method {method:?}: is not an HTTP method"))
    })?;
    let body =
        args.data.clone().map_or(FunctionBody::Empty, |data| FunctionBody::Bytes(data.into()));
    let client = Some(Ipv4Addr::LOCALHOST.into());
    let cf = Some(format_request_cf("LOCAL", http::Version::HTTP_11, None, None));
    Ok(FunctionRequest { method, url, headers, body, client, cf, options: FetchOptions::default() })
}

fn parse_header(header: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = header.split_once(':')?;
    Some((name.trim().parse().ok()?, value.trim().as_bytes().try_into().ok()?))
}

/// The function's host environment, which stands in for an edge and its cache.
struct TestHost {
    /// The server that handles the function's `fetch()` calls.
    origin: Option<Client>,
    fetch_origins: Vec<OriginUrl>,
    client_scheme: &'static str,
    /// The headers of the client's request.
    client_headers: HeaderMap,
    cache: Mutex<LocalCache>,
    /// Response bodies, by id.
    bodies: Mutex<BTreeMap<u32, Bytes>>,
}

impl TestHost {
    fn body(&self, id: u32) -> Option<Bytes> {
        self.bodies.lock().get(&id).cloned()
    }

    /// Stores a body, which the function may pass on.
    fn store_body(&self, body: Bytes) -> FunctionBody {
        if body.is_empty() {
            return FunctionBody::Empty;
        }
        let mut bodies = self.bodies.lock();
        let id = u32::try_from(bodies.len()).unwrap_or(u32::MAX);
        bodies.insert(id, body);
        FunctionBody::Handle(id)
    }

    fn stream_body(&self, body: FunctionBody) -> BodyStream {
        match body {
            FunctionBody::Empty => Bytes::new().into(),
            FunctionBody::Bytes(bytes) => bytes.into(),
            FunctionBody::Handle(id) => self.body(id).unwrap_or_default().into(),
            FunctionBody::Stream(stream) => stream,
        }
    }

    /// The client for `url`, if `--fetch-origin` names its server.
    fn open_external(&self, url: &http::Uri) -> Result<Option<Client>, String> {
        if let Some(origin) = self.fetch_origins.iter().find(|origin| is_at_origin(url, origin)) {
            let client =
                Client::for_site(origin.as_str(), None).map_err(|error| error_chain(&error))?;
            return Ok(Some(client.with_timeout(FETCH_TIMEOUT)));
        }
        if let Some(host) = url
            .authority()
            .filter(|host| self.client_headers.get(HOST).is_none_or(|own| own != host.as_str()))
        {
            print_warning(&format!(
                "{host} is treated as a site of the CDN: to reach it, use --fetch-origin"
            ));
        }
        Ok(None)
    }

    async fn send_fetch(&self, mut call: FunctionRequest) -> Result<FunctionResponse, String> {
        if call.url.starts_with('/') {
            let host = self.client_headers.get(HOST).and_then(|host| host.to_str().ok());
            call.url = [self.client_scheme, "://", host.unwrap_or_default(), &call.url].concat();
        }
        print_notice(&format!("fetch {} {}", call.method, call.url));
        let url: http::Uri = call.url.parse().map_err(|error| format!("{}: {error}", call.url))?;
        check_options(&call, &print_warning)?;
        let external = self.open_external(&url)?;
        if external.is_some() {
            remove_client_headers(&mut call, &self.client_headers, &print_warning);
        }
        let FunctionRequest { method, mut headers, body, .. } = call;
        let target = url.path_and_query().map_or("/", |target| target.as_str());
        let body = self.stream_body(body).read_all(MAX_UPLOAD).await?;
        let (status, mut response_headers, body) = match external.as_ref().or(self.origin.as_ref())
        {
            None => echo_response(&method, &url, &headers, &body),
            Some(origin) => {
                headers.remove(HOST); // the HTTP client sets the origin's host
                headers.remove(CONTENT_LENGTH);
                origin
                    .exchange(method, target, &headers, body)
                    .await
                    .map_err(|error| error_chain(&error))?
            }
        };
        response_headers.remove(http::header::TRANSFER_ENCODING);
        Ok(FunctionResponse { status, headers: response_headers, body: self.store_body(body) })
    }
}

fn print_warning(text: &str) {
    print_notice(&format!("warn: {text}"));
}

/// A response that echoes the request.
fn echo_response(
    method: &Method,
    url: &http::Uri,
    headers: &HeaderMap,
    body: &Bytes,
) -> (StatusCode, HeaderMap, Bytes) {
    let mut page = format!("{method} {url}\n{}", format_headers(headers));
    if !body.is_empty() {
        page.push_str(&format!("\n{}\n", String::from_utf8_lossy(body)));
    }
    let response_headers = [(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"))];
    (StatusCode::OK, response_headers.into_iter().collect(), page.into())
}

fn format_headers(headers: &HeaderMap) -> String {
    let line = |(name, value): (&HeaderName, &HeaderValue)| {
        format!("{name}: {}\n", String::from_utf8_lossy(value.as_bytes()))
    };
    headers.iter().map(line).collect()
}

/// Prints the response head, then the body line by line as it arrives.
async fn print_reply(reply: FunctionResponse, host: &TestHost) -> Result<(), CommandError> {
    write_text(&format!("{}\n{}", reply.status, format_headers(&reply.headers)))?;
    let mut body = host.stream_body(reply.body);
    let mut pending = if body.remaining() == Some(0) { Vec::new() } else { vec![b'\n'] };
    while let Some(chunk) = body.read_chunk().await.map_err(CommandError::Failed)? {
        let end = chunk.iter().rposition(|byte| *byte == b'\n').map(|at| pending.len() + at + 1);
        pending.extend_from_slice(&chunk);
        if let Some(end) = end {
            write_content(&String::from_utf8_lossy(pending.drain(..end).as_slice()))?;
        }
    }
    if pending.is_empty() { Ok(()) } else { write_content(&String::from_utf8_lossy(&pending)) }
}

impl Host for TestHost {
    fn fetch(&self, call: FunctionRequest) -> HostFuture<'_, Result<FunctionResponse, String>> {
        Box::pin(self.send_fetch(call))
    }

    fn use_cache(
        &self,
        call: CacheCall,
    ) -> HostFuture<'_, Result<Option<FunctionResponse>, String>> {
        let found = self.cache.lock().run(call, &print_warning).map(|reply| match reply.body {
            FunctionBody::Bytes(bytes) => {
                FunctionResponse { body: self.store_body(bytes), ..reply }
            }
            _ => reply,
        });
        Box::pin(async { Ok(found) })
    }

    fn open_body(&self, id: u32) -> Result<BodyStream, String> {
        Ok(self.body(id).ok_or("there is no such body")?.into())
    }

    fn log(&self, level: LogLevel, line: String) {
        match level {
            LogLevel::Info => print_notice(&line),
            LogLevel::Debug | LogLevel::Warn | LogLevel::Error => {
                print_notice(&format!("{}: {line}", level.label()))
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
        build_call(args)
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
