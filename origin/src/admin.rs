//! The admin listener: faults, counts, paths, releases, metrics, health.
//!
//! # Invariants
//! - Changes need a token with the scope `operate`, also on loopback. Publishing needs one with the
//!   scope `publish`.
//! - Requests that a web page may have sent are rejected: see [`meridian_config::loopback`].

use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, SERVER};
use http::{Method, Request, Response, StatusCode};
use meridian_config::loopback::LoopbackGuard;
use meridian_config::origin::Origin;
use meridian_config::shared::Scope;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_control_node::generated_token::name_token_file;
use meridian_control_node::identity::PLAINTEXT_TOKEN_ERROR;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::query::{Plus, parse_params};
use meridian_control_node::reload::{Reloader, build_reload_response};
use meridian_control_node::{metrics_format, upgrade};
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::loopback;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::limits::TimeoutKind;
use meridian_edge_http::server::service::HttpService;
use prometheus_client::encoding::text::encode;
use serde::Serialize;

use crate::body::Body;
use crate::faults::{FaultError, FaultList};
use crate::listing::Pager;
use crate::releases;
use crate::releases::api::Authorized;
use crate::request_body::read_body;
use crate::serve::{OriginState, SERVER_NAME};

/// Every request is compared with every fault.
const MAX_FAULTS: usize = 100;

/// State of the admin listener.
#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) site: Arc<OriginState>,
    /// Applies a changed configuration file.
    pub(crate) reloads: Arc<Reloader<Origin>>,
    pub(crate) guard: LoopbackGuard,
    pub(crate) pager: Pager,
    pub(crate) body_size: ByteSize,
    /// The timeout for receiving a body.
    pub(crate) body_timeout: HumanDuration,
}

/// The service of the admin listener.
#[derive(Debug, Clone)]
pub(crate) struct AdminService(pub(crate) Arc<Admin>);

impl HttpService for AdminService {
    type Body = Body;

    async fn call(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<Body> {
        let identity = &self.0.site.identity;
        let takes_tokens = identity.accepts_tokens(connection.handshake(), connection.client_ip());
        let result = if takes_tokens || !request.headers().contains_key(AUTHORIZATION) {
            self.0.route(request).await
        } else {
            Err(Problem::new(Code::Forbidden, PLAINTEXT_TOKEN_ERROR))
        };
        let mut response = result.unwrap_or_else(|problem| problem.to_response());
        if response.status() == StatusCode::UNAUTHORIZED {
            let settings = self.0.site.settings.get();
            response.headers_mut().extend(name_token_file(settings.tokens.find_generated_file()));
        }
        response.headers_mut().insert(SERVER, SERVER_NAME);
        response
    }

    fn count_accepted(&self) {
        self.0.site.metrics.count_accepted();
    }

    fn count_connections(&self, change: i64) {
        self.0.site.metrics.count_connections(change);
    }

    fn count_timeout(&self, limit: TimeoutKind) {
        self.0.site.metrics.record_timeout(limit);
    }
}

impl Admin {
    async fn route(&self, request: Request<ClientBody>) -> Result<Response<Body>, Problem> {
        let checked = loopback::check_request(&self.guard, &request);
        checked.map_err(|reason| Problem::new(Code::ForeignRequest, reason))?;
        let path = request.uri().path().to_owned();
        let method = request.method().clone();
        match (&*path, &method) {
            ("/healthz", &(Method::GET | Method::HEAD)) => Ok(text_response("ok\n")),
            ("/readyz", &(Method::GET | Method::HEAD)) => self.check_ready().await,
            ("/metrics", &(Method::GET | Method::HEAD)) => self.get_metrics(&request),
            ("/v1/requests", &(Method::GET | Method::HEAD)) => {
                self.get_requests(request.uri().query())
            }
            ("/v1/paths", &(Method::GET | Method::HEAD)) => {
                self.get_paths(request.uri().query()).await
            }
            ("/v1/faults", &(Method::GET | Method::HEAD)) => {
                json_response(&self.site.faults.list())
            }
            // Stored orders stay readable here after a release has replaced the sample site.
            ("/v1/orders", &Method::GET) if let Some(orders) = &self.site.orders => {
                self.authorize(&request)?;
                let (head, body) = request.into_parts();
                Ok(orders.handle(&head, body).await)
            }
            ("/v1/faults", &Method::PUT) => self.put_faults(request).await,
            ("/v1/faults", &Method::DELETE) => self.delete_faults(&request),
            ("/v1/reload", &Method::POST) => {
                let by = self.authorize(&request)?;
                let reloaded = Arc::clone(&self.reloads).reload_async(by).await;
                Ok(build_reload_response::<Bytes>(reloaded).map(Body::from_bytes))
            }
            ("/v1/upgrade", &Method::POST) => {
                let by = self.authorize(&request)?;
                Ok(upgrade::handle_upgrade::<Bytes>(by).await.map(Body::from_bytes))
            }
            ("/v1/reload" | "/v1/upgrade", _) => Err(Problem::not_allowed(&method, "POST")),
            _ if path.starts_with(releases::api::PATH) => self.handle_releases(request).await,
            ("/healthz" | "/readyz" | "/metrics" | "/v1/requests" | "/v1/paths", _) => {
                Err(Problem::not_allowed(&method, "GET, HEAD"))
            }
            ("/v1/faults", _) => Err(Problem::not_allowed(&method, "GET, HEAD, PUT, DELETE")),
            _ => Err(Problem::new(Code::NotFound, format!("no endpoint at {path}"))),
        }
    }

    async fn check_ready(&self) -> Result<Response<Body>, Problem> {
        if self.site.stop.is_cancelled() {
            return Err(Problem::new(Code::NotReady, "the origin is stopping"));
        }
        match self.site.settings.get().content.readiness_error().await {
            None => Ok(text_response("ready\n")),
            Some(detail) => Err(Problem::new(Code::NotReady, detail)),
        }
    }

    fn get_metrics(&self, request: &Request<ClientBody>) -> Result<Response<Body>, Problem> {
        let mut text = String::new();
        encode(&mut text, self.site.metrics.registry()).map_err(|error| {
            tracing::error!(%error, "could not write metrics");
            Problem::new(Code::Internal, "could not write metrics")
        })?;
        let (content_type, text) = metrics_format::negotiate_format(request.headers(), text);
        Ok(build_response(content_type, text))
    }

    fn get_requests(&self, query: Option<&str>) -> Result<Response<Body>, Problem> {
        let path = parse_path_param(query.unwrap_or_default(), "path")?;
        let report = self.site.counts.report(path.as_deref()).map_err(|error| {
            let limit = error.limit;
            let detail =
                format!("this path is not counted: the limit of {limit} paths was reached");
            Problem::new(Code::NotFound, detail)
        })?;
        json_response(&report)
    }

    async fn get_paths(&self, query: Option<&str>) -> Result<Response<Body>, Problem> {
        let after = parse_path_param(query.unwrap_or_default(), "after")?;
        if let Some(page) = after.as_deref().and_then(|after| self.pager.continue_batch(after)) {
            return json_response(&page);
        }
        let published = self.site.releases.as_ref();
        let batch = match published.and_then(|releases| releases.list(after.as_deref())) {
            Some(batch) => batch,
            None => self.site.settings.get().content.list(after).await?,
        };
        json_response(&self.pager.start_batch(batch))
    }

    async fn handle_releases(
        &self,
        request: Request<ClientBody>,
    ) -> Result<Response<Body>, Problem> {
        let releases = self.site.releases.as_ref().ok_or_else(|| {
            let detail = "nothing can be published here: releases.folder is not set";
            Problem::new(Code::NotOffered, detail)
        })?;
        if [Method::GET, Method::HEAD].contains(request.method()) {
            let path = request.uri().path().strip_prefix(releases::api::PATH).unwrap_or_default();
            return match path.strip_prefix('/') {
                None => json_response(&releases.status()),
                Some(release) => json_response(&releases.manifest(release).await?),
            };
        }
        let settings = self.site.settings.get();
        let by = settings.tokens.authorize(request.headers(), Scope::Publish)?;
        let auth = Authorized { by, body_timeout: self.body_timeout };
        json_response(&releases.handle_change(request, auth).await?)
    }

    async fn put_faults(&self, request: Request<ClientBody>) -> Result<Response<Body>, Problem> {
        let by = self.authorize(&request)?;
        let body =
            read_body(request.into_body(), "limits.body_size", self.body_size, self.body_timeout)
                .await?;
        let list = FaultList::parse(&body, MAX_FAULTS).map_err(|error| {
            let code = match error {
                FaultError::Malformed { .. } => Code::BadRequest,
                FaultError::TooMany { .. } => Code::TooLarge,
            };
            Problem::new(code, error.to_string())
        })?;
        self.site.faults.replace(&list);
        tracing::info!(by, faults = list.faults.len(), "faults set");
        json_response(&list)
    }

    fn delete_faults(&self, request: &Request<ClientBody>) -> Result<Response<Body>, Problem> {
        let by = self.authorize(request)?;
        self.site.faults.replace(&FaultList::default());
        tracing::info!(by, "faults removed");
        json_response(&FaultList::default())
    }

    /// Authorizes a change and returns the name of its token.
    fn authorize(&self, request: &Request<ClientBody>) -> Result<String, Problem> {
        let settings = self.site.settings.get();
        Ok(settings.tokens.authorize(request.headers(), Scope::Operate)?.to_owned())
    }
}

/// The decoded path in the query parameter `name`, which must be the only one.
fn parse_path_param(query: &str, name: &str) -> Result<Option<String>, Problem> {
    let mut path = None;
    for param in parse_params(query) {
        let bad =
            |rule: String| Err(Problem::new(Code::BadRequest, format!("{:?}: {rule}", param.raw)));
        if param.name != name || param.value.is_none() {
            return bad(format!("only {name}=PATH is allowed here"));
        }
        let Ok(decoded) = param.decode_value(Plus::Literal) else {
            return bad(format!("{name} must be UTF-8"));
        };
        if !decoded.starts_with('/') {
            return bad(format!("{name} must start with '/'"));
        }
        if path.replace(decoded).is_some() {
            return bad(format!("{name} must appear only once; write '&' in it as %26"));
        }
    }
    Ok(path)
}

fn text_response(text: &'static str) -> Response<Body> {
    build_response("text/plain; charset=utf-8", text)
}

fn json_response(value: &impl Serialize) -> Result<Response<Body>, Problem> {
    let text = serde_json::to_vec(value).map_err(|error| {
        tracing::error!(%error, "could not serialise a response as JSON");
        Problem::new(Code::Internal, "the response could not be written")
    })?;
    Ok(build_response("application/json", text))
}

fn build_response(content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from_bytes(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::parse_path_param;

    #[test]
    fn the_query_names_one_path_or_none() {
        let rows = [
            ("", Ok(None)),
            ("path=/a", Ok(Some("/a"))),
            ("path=%2Fa%3Fq%3D1%26r%3D2", Ok(Some("/a?q=1&r=2"))),
            ("path=/a?q=1", Ok(Some("/a?q=1"))),
            ("path=a", Err("\"path=a\": path must start with '/'")),
            ("path=/a&q=1", Err("\"q=1\": only path=PATH is allowed here")),
            (
                "path=/a&path=/b",
                Err("\"path=/b\": path must appear only once; write '&' in it as %26"),
            ),
            ("path=/%ff", Err("\"path=/%ff\": path must be UTF-8")),
        ];
        for (query, want) in rows {
            let got = parse_path_param(query, "path").map_err(|problem| problem.detail);
            assert_eq!(got.as_ref().map(Option::as_deref).map_err(|e| &**e), want, "{query}");
        }
    }
}
