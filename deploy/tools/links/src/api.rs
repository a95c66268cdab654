//! The HTTP API of the links: `GET /v1/links`, `POST /v1/links`, `GET /v1/cuts`, `GET /healthz`.
//!
//! # Invariants
//! - Changes need a token with the scope `operate`; reading needs none, because the listener is on
//!   loopback.
//! - Requests that a web page may have sent are rejected: see [`meridian_config::loopback`].
//! - Connections, header and body sizes, and times are limited.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use meridian_config::loopback::LoopbackGuard;
use meridian_config::shared::Scope;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::response::{ApiResponse, json, text};
use meridian_control_node::sys::TcpListener;
use meridian_control_node::tokens::Tokens;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::loopback;
use meridian_edge_http::server::api::{ApiHandler, serve_api};
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_http::server::service_listener::ListenerConfig;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::change::LinkChange;
use crate::table::LinkTable;

/// Enough for people, scripts and a dashboard.
const MAX_CONNECTIONS: usize = 64;

/// The timeout for the request headers, and for the body.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A change request is a short JSON object.
const MAX_BODY_SIZE: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) table: Arc<LinkTable>,
    pub(crate) tokens: Tokens,
    pub(crate) guard: LoopbackGuard,
}

/// Serves the API on `listener` until the future is dropped.
pub(crate) async fn serve(api: Arc<Api>, listener: TcpListener) {
    let limits = Limits { idle_timeout: TIMEOUT, ..Limits::default() };
    let config = ListenerConfig { connections: MAX_CONNECTIONS, tls: None, limits };
    serve_api(listener, config, api, CancellationToken::new()).await;
}

impl ApiHandler for Api {
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        _connection: Arc<Connection>,
    ) -> BoxFuture<'_, ApiResponse> {
        Box::pin(async move {
            self.route(request).await.unwrap_or_else(|problem| problem.to_response())
        })
    }
}

impl Api {
    async fn route(&self, request: Request<ClientBody>) -> Result<ApiResponse, Problem> {
        let checked = loopback::check_request(&self.guard, &request);
        checked.map_err(|reason| Problem::new(Code::ForeignRequest, reason))?;
        let path = request.uri().path().to_owned();
        let method = request.method().clone();
        match (&*path, &method) {
            ("/healthz", &(Method::GET | Method::HEAD)) => Ok(text(StatusCode::OK, "ok\n")),
            ("/v1/links", &(Method::GET | Method::HEAD)) => {
                Ok(json(StatusCode::OK, &self.table.view()))
            }
            ("/v1/cuts", &(Method::GET | Method::HEAD)) => {
                Ok(json(StatusCode::OK, &self.table.view().cuts()))
            }
            ("/v1/links", &Method::POST) => self.change_links(request).await,
            ("/healthz" | "/v1/cuts", _) => Err(Problem::not_allowed(&method, "GET, HEAD")),
            ("/v1/links", _) => Err(Problem::not_allowed(&method, "GET, HEAD, POST")),
            _ => Err(Problem::new(Code::NotFound, format!("no endpoint at {path}"))),
        }
    }

    async fn change_links(&self, request: Request<ClientBody>) -> Result<ApiResponse, Problem> {
        self.tokens.authorize(request.headers(), Scope::Operate)?;
        let body = read_body(request).await?;
        let change: LinkChange = serde_json::from_slice(&body)
            .map_err(|error| Problem::new(Code::BadRequest, format!("invalid request: {error}")))?;
        Ok(json(StatusCode::OK, &self.table.apply(&change).await?))
    }
}

async fn read_body(request: Request<ClientBody>) -> Result<Bytes, Problem> {
    let body = Limited::new(request.into_body(), MAX_BODY_SIZE);
    match timeout(TIMEOUT, body.collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let detail = format!("the request is larger than {MAX_BODY_SIZE} bytes");
            Err(Problem::new(Code::TooLarge, detail))
        }
        Ok(Err(error)) => {
            Err(Problem::new(Code::BadRequest, format!("the request cannot be read: {error}")))
        }
        Err(_elapsed) => {
            let detail = format!("the request did not arrive within {TIMEOUT:?}");
            Err(Problem::new(Code::RequestTimeout, detail))
        }
    }
}
