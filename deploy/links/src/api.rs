//! The HTTP API of the links: `GET /v1/links`, `POST /v1/links`, `GET /v1/cuts`, `GET /healthz`.
//!
//! # Invariants
//! - Changes need a token with the scope `operate`; reading needs none, because the listener is on
//!   loopback.
//! - Requests that a web page may have sent are refused: see [`meridian_config::loopback`].
//! - Connections, heads, bodies and times are limited.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use meridian_config::loopback::LoopbackGuard;
use meridian_config::shared::Scope;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::listener::api::{ApiHandler, serve_api};
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::listener::limits::Limits;
use meridian_control_node::loopback;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::response::{ApiResponse, json, text};
use meridian_control_node::sys::TcpListener;
use meridian_control_node::tokens::Tokens;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::order::LinkChange;
use crate::table::Table;

/// Limit of connections, enough for people, scripts and a dashboard.
const MAX_CONNECTIONS: usize = 64;

/// Time limit for a head, and for a body.
const PATIENCE: Duration = Duration::from_secs(10);

/// An order is a short JSON object.
const LARGEST_BODY: usize = 16 << 10;

/// Size limit of a request's head.
const LARGEST_HEAD: usize = 64 << 10;

/// Header fields of a request; browsers send about 20.
const HEAD_FIELDS: usize = 100;

/// Streams of one HTTP/2 connection; RFC 9113 §6.5.2 advises no less than 100.
const STREAMS: u32 = 100;

/// State of the API.
#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) table: Arc<Table>,
    pub(crate) tokens: Tokens,
    pub(crate) guard: LoopbackGuard,
}

/// Serves `listener` until it is dropped.
pub(crate) async fn serve(api: Arc<Api>, listener: TcpListener) {
    let limits = Limits {
        connections: MAX_CONNECTIONS,
        head_size: LARGEST_HEAD,
        max_headers: HEAD_FIELDS,
        streams: STREAMS,
        head_timeout: PATIENCE,
        idle_timeout: PATIENCE,
        send_timeout: PATIENCE,
        lame_duck: Duration::ZERO,
        drain_timeout: Duration::ZERO,
        tls: None,
    };
    serve_api(listener, limits, api, CancellationToken::new()).await;
}

impl ApiHandler for Api {
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        _connection: Arc<Connection>,
    ) -> BoxFuture<'_, ApiResponse> {
        Box::pin(
            async move { self.answer(request).await.unwrap_or_else(|problem| problem.to_response()) },
        )
    }
}

impl Api {
    async fn answer(&self, request: Request<ClientBody>) -> Result<ApiResponse, Problem> {
        let checked = loopback::check_request(&self.guard, &request);
        checked.map_err(|why| Problem::new(Code::ForeignRequest, why))?;
        let (path, method) = (request.uri().path().to_owned(), request.method().clone());
        match (&*path, &method) {
            ("/healthz", &(Method::GET | Method::HEAD)) => Ok(text(StatusCode::OK, "ok\n")),
            ("/v1/links", &(Method::GET | Method::HEAD)) => {
                Ok(json(StatusCode::OK, &self.table.view()))
            }
            ("/v1/cuts", &(Method::GET | Method::HEAD)) => {
                Ok(json(StatusCode::OK, &self.table.view().cuts()))
            }
            ("/v1/links", &Method::POST) => self.change(request).await,
            ("/healthz" | "/v1/cuts", _) => Err(Problem::not_allowed(&method, "GET, HEAD")),
            ("/v1/links", _) => Err(Problem::not_allowed(&method, "GET, HEAD, POST")),
            _ => Err(Problem::new(Code::NotFound, format!("no endpoint at {path}"))),
        }
    }

    async fn change(&self, request: Request<ClientBody>) -> Result<ApiResponse, Problem> {
        self.tokens.authorize(request.headers(), Scope::Operate)?;
        let body = read(request).await?;
        let order: LinkChange = serde_json::from_slice(&body)
            .map_err(|error| Problem::new(Code::BadRequest, format!("invalid request: {error}")))?;
        Ok(json(StatusCode::OK, &self.table.apply(&order).await?))
    }
}

async fn read(request: Request<ClientBody>) -> Result<Bytes, Problem> {
    let body = Limited::new(request.into_body(), LARGEST_BODY);
    match timeout(PATIENCE, body.collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let detail = format!("the request is larger than {LARGEST_BODY} bytes");
            Err(Problem::new(Code::TooLarge, detail))
        }
        Ok(Err(error)) => {
            Err(Problem::new(Code::BadRequest, format!("the request cannot be read: {error}")))
        }
        Err(_elapsed) => {
            let detail = format!("the request did not arrive within {PATIENCE:?}");
            Err(Problem::new(Code::RequestTimeout, detail))
        }
    }
}
