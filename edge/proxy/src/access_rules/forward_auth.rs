//! `forward_auth`: an auth service decides whether a request may pass.
//!
//! # Invariants
//! - Only a 2xx lets a request pass, or a failure with `on_error = "pass"`, which is for misses only.
//! - The service is asked about each URL of the site that reads the same at the origin, and about each
//!   method that the origin may use.
//! - The service gets the client's end-to-end headers, but none that could pass for the edge's own.
//! - Verdicts are never reused: any header may decide, and a logout takes effect at once.

use std::borrow::Cow;
use std::iter;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use meridian_config::site_rule::forward_auth::{OnAuthError, UrlHeader};
use meridian_edge_access::target::{join_query, split_query};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::header_edits::HeaderAction;
use meridian_edge_base::message::unkeyed_input::{is_override, list_method_overrides};
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::overrides::has_prefix;
use meridian_edge_semantics::claims::is_forwarding_header;
use meridian_edge_semantics::dictionary::is_dictionary_header;
use meridian_edge_semantics::hop_by_hop::is_hop_by_hop;
use meridian_edge_site::access_rules::AuthAliases;
use meridian_edge_site::forward_auth::AuthService;
use meridian_edge_upstream::request::OriginRequest;
use meridian_edge_upstream::request_headers::RequestHeaderLines;
use meridian_edge_upstream::shield_protocol::is_internal;
use meridian_edge_upstream::subrequest::send_subrequest;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::access_rules::decision::{AccessDecision, Grant, client_address};
use crate::access_rules::progress::{AccessContext, AccessProgress};
use crate::downstream::body::Body;
use crate::downstream::client_request::is_range_or_condition;
use crate::downstream::request_state::RequestState;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

const AMBIGUOUS_PATH: &str = "the path is ambiguous, so the auth service cannot judge it";

type AuthResult = Result<Grant, Box<Response<Body>>>;

/// Checks a request before the cache, for the rule at index `rule`.
pub(super) fn check_request(
    core: &Arc<Core>,
    site: &Arc<Site>,
    rule: usize,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
    access: &AccessContext,
) -> AccessDecision {
    let headers = access.credentials.restore(request.headers());
    let mut check = AuthCheck::new(core, site, Some(rule), request, &headers, state);
    check.add_aliases(rule, &access.auth_aliases);
    AccessDecision::Wait(Box::pin(async move {
        check
            .run()
            .await
            .map_or_else(|rejection| AccessDecision::Respond(*rejection), AccessDecision::Granted)
    }))
}

/// Checks a request that is about to go upstream.
pub(crate) fn check_miss(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
    progress: Option<&AccessProgress>,
) -> impl Future<Output = AuthResult> + Send + use<> {
    let headers = WithheldHeaders::from_extensions(request.extensions()).restore(request.headers());
    let headers = match progress {
        Some(progress) => progress.access.credentials.restore(&headers),
        None => Cow::Borrowed(&*headers),
    };
    let rule = state.miss_auth.map(usize::from);
    let mut check = AuthCheck::new(core, site, rule, request, &headers, state);
    if let Some((rule, progress)) = rule.zip(progress) {
        check.add_aliases(rule, &progress.access.auth_aliases);
    }
    check.run()
}

/// The requests to one auth service for one request of a client.
struct AuthCheck {
    core: Arc<Core>,
    site: Arc<Site>,
    service: Option<Arc<AuthService>>,
    client: IpAddr,
    method: Method,
    /// The methods to check, or why the origin's behavior cannot be predicted.
    methods: Result<Vec<Method>, &'static str>,
    /// The scheme and host of all targets.
    base_url: String,
    target: String,
    aliases: Vec<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl AuthCheck {
    fn new(
        core: &Arc<Core>,
        site: &Arc<Site>,
        rule: Option<usize>,
        request: &Request<ClientBody>,
        client_headers: &HeaderMap,
        state: &RequestState<'_>,
    ) -> Self {
        let method = request.method();
        let target = Destination::resolve(request.uri());
        let scheme = state.scheme(request.headers());
        let client = client_address(core, request.headers(), state);
        let host = target.authority(request.headers()).unwrap_or_default();
        let methods = match target.is_ambiguous() {
            true => Err(AMBIGUOUS_PATH),
            false => list_methods(method, request.headers()),
        };
        let base_url = format!("{scheme}://{host}");
        let address = client.to_string();
        let service = rule.and_then(|rule| site.auth.find_service(rule)).cloned();
        let forwarded = [
            ("x-forwarded-proto", scheme),
            ("x-forwarded-host", host),
            ("x-forwarded-for", &address),
            ("x-real-ip", &address),
        ];
        let forwarded = forwarded.into_iter().filter_map(|(name, value)| {
            Some((HeaderName::from_static(name), value.as_bytes().try_into().ok()?))
        });
        // Skip identity headers, which are from an earlier check, and cookies, which are joined
        // below.
        let sent = client_headers.iter().filter(|(name, _)| {
            is_sent(name) && !site.auth.is_identity_header(name) && *name != header::COOKIE
        });
        let mut headers: Vec<_> = sent.map(|(name, value)| (name.clone(), value.clone())).collect();
        let cookies: Vec<_> =
            client_headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
        let cookies =
            HeaderValue::from_bytes(&cookies.join(&b"; "[..])).ok().filter(|line| !line.is_empty());
        headers.extend(cookies.map(|line| (header::COOKIE, line)));
        headers.extend(forwarded);
        let core = Arc::clone(core);
        let site = Arc::clone(site);
        let method = method.clone();
        let target = target.format_target();
        let aliases = Vec::new();
        Self { core, site, service, client, method, methods, base_url, target, aliases, headers }
    }

    fn add_aliases(&mut self, rule: usize, all: &AuthAliases) {
        let mut is_ambiguous = all.is_unknown;
        for alias in all.aliases.iter().filter(|alias| alias.rules.contains(rule)) {
            let url = Destination::resolve(&alias.url);
            is_ambiguous |= url.is_ambiguous();
            self.aliases.push(if alias.has_same_query {
                join_query(url.path(), split_query(&self.target).1)
            } else {
                url.format_target()
            });
        }
        if is_ambiguous {
            self.methods = Err(AMBIGUOUS_PATH);
        }
    }

    async fn run(self) -> AuthResult {
        let service =
            self.service.as_ref().ok_or_else(|| self.report_failure("it is not configured"))?;
        let methods = self.methods.as_ref().map_err(|reason| {
            let rejection =
                respond::problem(&self.method, StatusCode::BAD_REQUEST, "bad_request", reason);
            Box::new(self.core.count_response(&self.site, Outcome::Rejected, rejection))
        })?;
        let mut granted = Grant::default();
        // Check the client's URL first, so that a login leads back to it.
        for target in iter::once(&self.target).chain(&self.aliases) {
            for method in methods {
                let Grant { identity, effects } =
                    self.check_target(service, method, target).await?;
                // Do not replace an identity with an empty one: services name no user for a public
                // URL.
                if granted.identity.is_empty()
                    || identity.iter().any(|(_, lines)| !lines.is_empty())
                {
                    granted.identity = identity;
                }
                granted.effects.merge(effects);
            }
        }
        Ok(granted)
    }

    async fn check_target(
        &self,
        service: &AuthService,
        method: &Method,
        target: &str,
    ) -> AuthResult {
        let failure = match self.send(service, method, target).await {
            Ok(response) if response.status().is_success() => {
                return Ok(build_grant(service, response.headers()));
            }
            Ok(response) if (300..500).contains(&response.status().as_u16()) => {
                return Err(Box::new(self.build_rejection(service, response)));
            }
            Ok(response) => format!("status {}", response.status()),
            Err(reason) => reason,
        };
        let rejection = self.report_failure(&failure);
        match service.config.on_error {
            OnAuthError::Pass => Ok(Grant::default()),
            OnAuthError::Fail => Err(rejection),
        }
    }

    async fn send(
        &self,
        service: &AuthService,
        method: &Method,
        path: &str,
    ) -> Result<Response<Bytes>, String> {
        let core = &self.core;
        let AuthService { upstream, target, config, url_header, .. } = service;
        let url = format!("{}{path}", self.base_url);
        let asked = upstream.guard.call_key(self.client, &url);
        let call = upstream.guard.admit(asked, self.site.resilience.is_enabled, true, core.mono());
        let call = call.or_else(|error| upstream.guard.admit_past(asked).ok_or(error));
        let call = call.map_err(|error| error.to_string())?;
        let mut headers = RequestHeaderLines::default();
        headers.push(&header::HOST, &upstream.authority);
        headers.extend(self.headers.iter().cloned());
        for (header, name, value) in [
            (UrlHeader::ForwardedUri, "x-forwarded-uri", path),
            (UrlHeader::OriginalUri, "x-original-uri", path),
            (UrlHeader::OriginalUrl, "x-original-url", &url),
        ] {
            if url_header.is_none_or(|only| only == header) {
                headers.push_with(name, |into| into.extend(value.as_bytes()));
            }
        }
        for name in ["x-forwarded-method", "x-original-method"] {
            headers.push_with(name, |into| into.extend(method.as_str().as_bytes()));
        }
        let request = OriginRequest::get(target, headers);
        send_subrequest(upstream, call, request, config.timeout.get(), core.index, &core.tasks)
            .await
    }

    /// The service's response for the client, or the redirect of `on_401`.
    fn build_rejection(&self, service: &AuthService, response: Response<Bytes>) -> Response<Body> {
        let (mut head, mut body) = response.into_parts();
        let login =
            service.config.on_401.as_ref().filter(|_| head.status == StatusCode::UNAUTHORIZED);
        let url = format!("{}{}", self.base_url, self.target);
        let url = utf8_percent_encode(&url, NON_ALPHANUMERIC).to_string();
        if let Some(login) = login.and_then(|login| login.replace("$url", &url).parse().ok()) {
            (head.status, body) = (StatusCode::FOUND, Bytes::new());
            head.headers.remove(header::CONTENT_ENCODING);
            head.headers.remove(header::WWW_AUTHENTICATE);
            head.headers.insert(header::LOCATION, login);
        }
        head.headers.insert(header::CONTENT_LENGTH, body.len().into());
        head.headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        let mut rejection = Response::new(if self.method == Method::HEAD {
            Body::empty()
        } else {
            Body::full(body)
        });
        (*rejection.status_mut(), *rejection.headers_mut()) = (head.status, head.headers);
        self.core.count_response(&self.site, Outcome::Denied, rejection)
    }

    fn report_failure(&self, reason: &str) -> Box<Response<Body>> {
        let detail = "the auth service of this site has failed";
        self.core.edge.log_limit(
            "site.rule.forward_auth",
            Some(&self.site),
            &format!("{detail}: {reason}"),
        );
        let response =
            respond::problem(&self.method, StatusCode::SERVICE_UNAVAILABLE, "auth_failed", detail);
        Box::new(self.core.count_response(&self.site, Outcome::Rejected, response))
    }
}

/// Whether the service gets this header of the client as it is.
fn is_sent(name: &HeaderName) -> bool {
    let describes_request =
        ["x-forwarded-", "x-original-"].iter().any(|one| has_prefix(name.as_str(), one))
            || is_forwarding_header(name.as_str())
            || is_override(name.as_str())
            || is_internal(name)
            || matches!(*name, header::HOST | header::FORWARDED);
    // Omit headers that would apply to the check itself. With a condition, for example, a 304 from
    // the service would confirm the client's copy of the page.
    let affects_exchange = is_range_or_condition(name)
        || is_dictionary_header(name)
        || matches!(*name, header::CONTENT_LENGTH | header::EXPECT)
        || is_hop_by_hop(name) && name != header::PROXY_AUTHORIZATION;
    !describes_request && !affects_exchange
}

/// The request's method, and the one from its method override headers, which only some origins
/// obey.
fn list_methods(method: &Method, headers: &HeaderMap) -> Result<Vec<Method>, &'static str> {
    let mut methods = vec![method.clone()];
    for value in list_method_overrides(headers).filter(|value| !value.is_empty()) {
        let other = Method::from_bytes(&value.as_bytes().to_ascii_uppercase())
            .map_err(|_invalid| "a method override is not a method")?;
        if !methods.contains(&other) {
            methods.push(other);
        }
        if methods.len() > 2 {
            return Err("the method overrides disagree");
        }
    }
    Ok(methods)
}

fn build_grant(service: &AuthService, headers: &HeaderMap) -> Grant {
    let mut grant = Grant::default();
    for name in &service.copy_headers {
        grant.identity.push((name.clone(), headers.get_all(name).iter().cloned().collect()));
    }
    // Auth services refresh sessions with `Set-Cookie`, so pass it on to the client.
    for cookie in headers.get_all(header::SET_COOKIE) {
        grant.effects.push(header::SET_COOKIE, HeaderAction::Add(cookie.clone()));
    }
    grant
}
