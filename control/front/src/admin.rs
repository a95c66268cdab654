//! The admin listener of a front door: `/metrics`, `/healthz`, `/readyz`, `/v1/status`, `POST /v1/reload` and `/v1/upgrade`.
//!
//! `/readyz?edges=N` also requires that at least N edges are healthy.

use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{Method, Request, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::identity::IN_CLEAR_TEXT;
use meridian_control_node::listener::api::ApiHandler;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::reload::{self, ReloadError};
use meridian_control_node::response::{Answer, json, text, without_body};
use meridian_control_node::{sys, upgrade};
use meridian_control_wire::problem::ErrorCode;

use crate::door::Door;
use crate::problems::build_status;
use crate::refusal::Refusal;
use crate::site::Site;

/// Answers the admin listener.
#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) door: Arc<Door>,
    pub(crate) proxy: Option<Site>,
    /// Changes need no token there.
    pub(crate) is_loopback: bool,
}

impl ApiHandler for Admin {
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'_, Answer> {
        let request = request.map(drop);
        Box::pin(async move {
            let (path, is_head) = (request.uri().path(), *request.method() == Method::HEAD);
            let answer = match path {
                "/v1/reload" => self.reload(&request, &connection).await,
                "/v1/upgrade" => self.upgrade(&request, &connection).await,
                "/metrics" | "/v1/status" if self.door.config.require_read_token => self
                    .authorize(&request, &connection, Scope::Read)
                    .and_then(|_by| answered(self, &request)),
                _ => answered(self, &request),
            };
            let answer = answer.unwrap_or_else(Refusal::into_answer);
            if is_head { without_body(answer) } else { answer }
        })
    }
}

impl Admin {
    /// The name of the operator who asks for a change.
    fn operator(&self, request: &Request<()>, connection: &Connection) -> Result<String, Refusal> {
        if *request.method() != Method::POST {
            return Err(Refusal::method(request.method(), "POST"));
        }
        self.authorize(request, connection, Scope::Operate)
    }

    fn authorize(
        &self,
        request: &Request<()>,
        connection: &Connection,
        scope: Scope,
    ) -> Result<String, Refusal> {
        let (door, fields) = (&self.door, request.headers());
        let takes_tokens = door.identity.takes_tokens(connection.handshake(), connection.from());
        if !takes_tokens && fields.contains_key(AUTHORIZATION) {
            return Err(Refusal::new(ErrorCode::Forbidden, IN_CLEAR_TEXT));
        }
        if self.is_loopback && !door.config.require_read_token {
            return Ok("loopback".to_owned());
        }
        Ok(door.tokens.authorize(fields, scope)?)
    }

    async fn reload(
        &self,
        request: &Request<()>,
        connection: &Connection,
    ) -> Result<Answer, Refusal> {
        let by = self.operator(request, connection)?;
        let reloaded = match self.door.reloads.get() {
            Some(reloads) => Arc::clone(reloads).reload_apart(by).await,
            None => Err(ReloadError::NoFile),
        };
        Ok(reload::answer(reloaded))
    }

    async fn upgrade(
        &self,
        request: &Request<()>,
        connection: &Connection,
    ) -> Result<Answer, Refusal> {
        let by = self.operator(request, connection)?;
        Ok(upgrade::answer(by).await)
    }
}

fn answered<B>(admin: &Admin, request: &Request<B>) -> Result<Answer, Refusal> {
    let (door, method, path) = (&admin.door, request.method(), request.uri().path());
    if !matches!(path, "/metrics" | "/healthz" | "/readyz" | "/v1/status") {
        return Err(Refusal::new(ErrorCode::NotFound, format!("no endpoint at {path}")));
    }
    if *method != Method::GET && *method != Method::HEAD {
        return Err(Refusal::method(method, "GET, HEAD"));
    }
    match path {
        "/metrics" => {
            let received = door.view.load().received;
            let age = received.map(|received| sys::now().saturating_duration_since(received));
            door.metrics.own_certificate.observe(door.identity.expires(), sys::wall());
            Ok(door.metrics.text(age.map(|age| age.as_secs_f64()), request.headers()))
        }
        "/readyz" => {
            let least = least_edges(request.uri().query())?;
            door.is_ready(least).map(|()| text(StatusCode::OK, "ready\n"))
        }
        "/v1/status" => Ok(json(StatusCode::OK, &build_status(door, admin.proxy.as_ref()))),
        _ => Ok(text(StatusCode::OK, "ok\n")),
    }
}

/// The required number of healthy edges from `edges=N`, if given.
fn least_edges(query: Option<&str>) -> Result<usize, Refusal> {
    let Some(wanted) = query.and_then(|query| query.strip_prefix("edges=")) else { return Ok(0) };
    wanted.parse().map_err(|error| {
        Refusal::new(ErrorCode::BadRequest, format!("edges = {wanted:?}: must be a count: {error}"))
    })
}
