//! Sends the requests of a test to one edge, and finds out how it has answered.

use bytes::Bytes;
use http::header::COOKIE;
use http::{HeaderMap, HeaderValue, StatusCode, Uri};
use meridian_control_wire::explain::Explanation;
use meridian_control_wire::outage::MARK;
use meridian_edge::EdgeTotals;
use meridian_edge_base::message::header_line::format_headers;
use meridian_report::client::{Client, encode_query};
use meridian_support::error::error_chain;
use meridian_support::test_edge::TestEdge;

use crate::commands::site::test::file::TestRequest;

pub(super) struct EdgeClient<'a> {
    pub(super) listener: Client,
    pub(super) admin: &'a Client,
    /// The scheme and host for requests that give only a path.
    pub(super) base: (&'a str, &'a str),
    pub(super) kind: EdgeKind<'a>,
}

pub(super) enum EdgeKind<'a> {
    /// It has no other clients, so its counters describe a request.
    Private(&'a TestEdge),
    /// Only `Cache-Status` describes a request.
    Live {
        name: &'a str,
        /// The token with which it rehearses an outage.
        rehearsal: Option<String>,
    },
}

/// A response, and how the edge produced it.
pub(super) struct TestResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// The cache outcomes. There may be several, as a function may make several requests.
    pub(super) outcomes: Vec<String>,
    /// The next two are only known for a private edge.
    pub(super) is_from_cache: bool,
    pub(super) origin_requests: u64,
}

impl TestResponse {
    /// The name and the parameters of the last cache in `Cache-Status`.
    pub(super) fn list_cache_status(&self) -> Vec<&str> {
        let line = self.headers.get_all("cache-status").iter().next_back();
        let member = line.and_then(|line| line.to_str().ok()?.rsplit(',').next());
        member.into_iter().flat_map(|member| member.split(';')).map(str::trim).collect()
    }

    fn read_outcomes(&self) -> Vec<String> {
        let parameters = self.list_cache_status();
        let forwarded = parameters.iter().find_map(|it| it.strip_prefix("fwd="));
        let is_stale = parameters.iter().any(|it| *it == "ttl=0" || it.starts_with("ttl=-"));
        let outcome = match forwarded {
            _ if parameters.contains(&"collapsed") => "collapsed",
            Some(reason) => reason,
            None if !parameters.contains(&"hit") => "not in Cache-Status",
            None if is_stale => "hit-stale",
            None => "hit",
        };
        vec![outcome.to_owned()]
    }
}

impl<'a> EdgeClient<'a> {
    pub(super) fn for_private(edge: &'a TestEdge) -> Self {
        let base = (edge.base.0, edge.base.1.as_str());
        Self {
            listener: edge.listener.clone(),
            admin: &edge.admin,
            base,
            kind: EdgeKind::Private(edge),
        }
    }

    /// The scheme, the host and the target of `url`.
    fn complete_url<'u>(&'u self, url: &'u Uri) -> [&'u str; 3] {
        [
            url.scheme_str().unwrap_or(self.base.0),
            url.authority().map_or(self.base.1, |host| host.as_str()),
            url.path_and_query().map_or("/", |target| target.as_str()),
        ]
    }

    pub(super) async fn send(&self, request: &TestRequest) -> Result<TestResponse, String> {
        match &self.kind {
            EdgeKind::Private(edge) => self.send_privately(edge, request).await,
            EdgeKind::Live { name, rehearsal } => {
                self.send_live(name, rehearsal.as_deref(), request).await
            }
        }
    }

    async fn exchange(
        &self,
        request: &TestRequest,
        mut headers: HeaderMap,
    ) -> Result<TestResponse, String> {
        let [_, host, target] = self.complete_url(&request.url);
        let named = headers.remove("host");
        let host = named.as_ref().and_then(|host| host.to_str().ok()).unwrap_or(host);
        let client = self.listener.clone().with_host(host);
        let sent =
            client.exchange(request.method.clone(), target, &headers, request.body.clone().into());
        let (status, headers, body) = sent.await.map_err(|error| error_chain(&error))?;
        Ok(TestResponse {
            status,
            headers,
            body,
            outcomes: Vec::new(),
            is_from_cache: false,
            origin_requests: 0,
        })
    }

    /// Also waits for the background work that the request started.
    async fn send_privately(
        &self,
        edge: &TestEdge,
        request: &TestRequest,
    ) -> Result<TestResponse, String> {
        let mut headers = request.headers.clone();
        if let ["https", ..] = self.complete_url(&request.url) {
            headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
        }
        let before = edge.bench.read_totals();
        let response = self.exchange(request, headers).await?;
        edge.wait_idle().await?;
        let EdgeTotals { mut outcomes, stale_for_errors, origin_requests } =
            edge.bench.read_totals();
        outcomes.retain(|name, count| before.outcomes.get(name) != Some(count));
        let is_hit = ["hit", "hit-stale"].iter().any(|name| outcomes.contains_key(name));
        if outcomes.contains_key("hit-stale") && origin_requests == before.origin_requests {
            outcomes.insert("stale", 1); // the outcome that a real outage would have until the breaker opens
        }
        Ok(TestResponse {
            outcomes: outcomes.into_keys().map(str::to_owned).collect(),
            is_from_cache: is_hit || stale_for_errors > before.stale_for_errors,
            origin_requests: origin_requests.saturating_sub(before.origin_requests),
            ..response
        })
    }

    async fn send_live(
        &self,
        name: &str,
        rehearsal: Option<&str>,
        request: &TestRequest,
    ) -> Result<TestResponse, String> {
        let mut headers = request.headers.clone();
        if let Some(mark) = rehearsal {
            let cookie = HeaderValue::try_from(format!("{MARK}={mark}"));
            headers
                .append(COOKIE, cookie.map_err(|_invalid| "the edge sent an invalid rehearsal")?);
        }
        let response = self.exchange(request, headers).await?;
        // Edges that share an address have only one HTTPS port.
        let sender = response.list_cache_status().first().map(|sender| sender.trim_matches('"'));
        if let Some(other) = sender.filter(|sender| self.listener.is_https() && *sender != name) {
            return Err(format!(
                "{other} has answered at the HTTPS address of {name}: use http://"
            ));
        }
        Ok(TestResponse { outcomes: response.read_outcomes(), ..response })
    }

    pub(super) async fn explain(&self, request: &TestRequest) -> Result<Explanation, String> {
        let [scheme, host, target] = self.complete_url(&request.url);
        let mut query =
            format!("/v1/explain?url={}", encode_query(&format!("{scheme}://{host}{target}")));
        for line in format_headers(&request.headers) {
            query.extend(["&header=", &encode_query(&line)]);
        }
        // Discard the error: its URL contains the headers, which may be secrets.
        self.admin
            .get(&query)
            .await
            .map_err(|_error| "the edge cannot explain this request".to_owned())
    }
}
