//! `check_basic_auth`: basic auth. Valid credentials are removed from the request, so that its
//! response is cached like any other.
//!
//! # Invariants
//! - Serving threads compute no hashes. Running and queued hashes are limited
//!   (`[password_checks]`).
//! - A wrong user name and a wrong password take the same code path.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use meridian_config::site_rule::SiteRule;
use meridian_control_node::sys;
use meridian_edge_access::basic_auth::credential_cache::CredentialDigest;
use meridian_edge_access::basic_auth::{BasicAuthUsers, Credentials as BasicCredentials, hash};
use meridian_edge_base::message::header_edits::AccessEffects;
use meridian_edge_http::client_body::ClientBody;
use tokio::sync::OwnedSemaphorePermit;

use crate::access_rules::credentials::Credentials;
use crate::access_rules::decision::{AccessDecision, client_address};
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

pub(super) fn check_basic_auth(
    core: &Arc<Core>,
    site: &Arc<Site>,
    rule: &BasicAuthUsers,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    presented: &mut Credentials,
) -> Option<AccessDecision> {
    let authorization = presented.take_authorization(request.headers_mut());
    let method = request.method();
    let headers = request.headers();
    let rejection = || Rejection::new(core, site, rule, method);
    let parsed = authorization.and_then(|value| BasicCredentials::parse(value.as_bytes()));
    let Some(credentials) = parsed else {
        return Some(rejection().unauthorized("this page needs a user name and a password"));
    };
    let Some((hash, is_user)) = rule.hash_for(&credentials.user) else {
        return Some(rejection().unauthorized("this page has no users"));
    };
    let checks = &core.edge.password_checks;
    let fingerprint = checks.remembered.digest(&credentials, hash);
    if is_user && checks.remembered.contains(&fingerprint, uptime(core)) {
        return None;
    }
    let network = client_network(client_address(core, headers, state));
    if let Some(wait) = checks.attempts.retry_after(network, uptime(core)) {
        return Some(rejection().too_many_attempts(wait));
    }
    let Ok(permit) = Arc::clone(&checks.queue).try_acquire_owned() else {
        return Some(rejection().queue_full());
    };
    let rejection = rejection();
    let password = credentials.password;
    let hash = Arc::clone(hash);
    let check = HashCheck { rejection, network, password, hash, is_user, fingerprint, permit };
    Some(AccessDecision::Wait(Box::pin(check.run())))
}

/// Describes the rule, for `explain`.
pub(crate) fn describe_rule(rule: &SiteRule) -> Option<String> {
    let passwords = rule.basic_auth.as_ref()?;
    Some(match passwords.list_users().count() {
        0 if passwords.is_open() => "no basic auth".to_owned(),
        users => format!("basic auth for {users} users"),
    })
}

/// A password whose hash has to be computed.
struct HashCheck {
    rejection: Rejection,
    network: IpAddr,
    password: Vec<u8>,
    hash: Arc<str>,
    /// `false`: the user is unknown, and the hash is computed only to take the same time.
    is_user: bool,
    fingerprint: CredentialDigest,
    /// The slot in the queue.
    permit: OwnedSemaphorePermit,
}

impl HashCheck {
    async fn run(self) -> AccessDecision {
        let Self { rejection, network, password, hash, is_user, fingerprint, permit } = self;
        let core = &rejection.core;
        let checks = &core.edge.password_checks;
        let Ok(worker) = Arc::clone(&checks.workers).acquire_owned().await else {
            return rejection.queue_full();
        };
        // A browser requests a page and its assets concurrently: one hash is enough for all.
        if is_user && checks.remembered.contains(&fingerprint, uptime(core)) {
            return AccessDecision::Allow(AccessEffects::default());
        }
        if let Some(wait) = checks.attempts.retry_after(network, uptime(core)) {
            return rejection.too_many_attempts(wait);
        }
        let work = move || {
            let is_valid = hash::verify_password(&hash, &password);
            drop((worker, permit)); // released on this thread, as the client may have disconnected meanwhile
            is_valid
        };
        let is_valid = sys::blocking(work).await.unwrap_or(false);
        if is_valid && is_user {
            checks.remembered.insert(fingerprint, uptime(core));
            return AccessDecision::Allow(AccessEffects::default());
        }
        checks.attempts.record_failure(network, uptime(core));
        rejection.unauthorized("the user name or the password is wrong")
    }
}

/// Builds the response for a rejected request.
struct Rejection {
    core: Arc<Core>,
    site: Arc<Site>,
    method: Method,
    challenge: String,
}

impl Rejection {
    fn new(core: &Arc<Core>, site: &Arc<Site>, rule: &BasicAuthUsers, method: &Method) -> Self {
        let core = Arc::clone(core);
        let site = Arc::clone(site);
        Self { core, site, method: method.clone(), challenge: rule.challenge.clone() }
    }

    /// A 401, which makes browsers prompt for a password.
    fn unauthorized(&self, detail: &str) -> AccessDecision {
        let status = StatusCode::UNAUTHORIZED;
        let mut response = respond::problem(&self.method, status, "unauthorized", detail);
        let challenge = HeaderValue::from_bytes(self.challenge.as_bytes()).ok();
        let challenge = challenge.unwrap_or(HeaderValue::from_static("Basic"));
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        self.respond(Outcome::Denied, response)
    }

    /// A 429 for a client that has sent too many wrong passwords.
    fn too_many_attempts(&self, wait: Duration) -> AccessDecision {
        let status = StatusCode::TOO_MANY_REQUESTS;
        let detail = "too many wrong passwords came from this address: try again later";
        let mut response = respond::problem(&self.method, status, "too_many_attempts", detail);
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(wait.as_secs().max(1)));
        self.respond(Outcome::Limited, response)
    }

    fn queue_full(&self) -> AccessDecision {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        let detail = "too many passwords are being checked: try again later";
        self.core.edge.report_limit("password_checks.queue", &self.site, detail);
        let response = respond::problem(&self.method, status, "password_checks_full", detail);
        self.respond(Outcome::Limited, response)
    }

    fn respond(&self, outcome: Outcome, response: Response<Body>) -> AccessDecision {
        AccessDecision::Respond(self.core.count_response(&self.site, outcome, response))
    }
}

fn uptime(core: &Core) -> Duration {
    core.mono().saturating_duration_since(core.edge.started_at)
}

/// The address by which attempts are counted: an IPv6 client has a whole /64.
fn client_network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}
