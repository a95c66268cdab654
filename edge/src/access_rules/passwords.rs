//! `passwords`: Basic authentication. The credentials of a client that may enter are taken out of its request, so
//! that its response is cached like any other.
//!
//! # Invariants
//! - Serving threads compute no hashes. How many are computed and wait is limited (`[password_checks]`).
//! - A wrong name and a wrong password take the same way.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use meridian_config::site_rule::SiteRule;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::sys;
use meridian_edge_access::passwords::remembered::Mark;
use meridian_edge_access::passwords::{Credentials as BasicCredentials, Passwords, hash};
use tokio::sync::OwnedSemaphorePermit;

use crate::access_rules::credentials::Credentials;
use crate::access_rules::passage::{Passage, client};
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::http::extra_fields::Extra;
use crate::respond;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::state::Core;

pub(super) fn passwords(
    core: &Arc<Core>,
    site: &Arc<Site>,
    rule: &Passwords,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    presented: &mut Credentials,
) -> Option<Passage> {
    let authorization = presented.take_authorization(request.headers_mut());
    let (method, fields) = (request.method(), request.headers());
    let refusal = || Refusal::new(core, site, rule, method);
    let shown = authorization.and_then(|value| BasicCredentials::read(value.as_bytes()));
    let Some(credentials) = shown else {
        return Some(refusal().because("this page needs a user name and a password"));
    };
    let Some((hash, is_user)) = rule.hash_for(&credentials.user) else {
        return Some(refusal().because("this page has no users"));
    };
    let checks = &core.edge.password_checks;
    let mark = checks.remembered.mark(&credentials, hash);
    if is_user && checks.remembered.knows(&mark, uptime(core)) {
        return None;
    }
    let customer = customer(client(core, fields, state));
    if let Some(wait) = checks.attempts.wait(customer, uptime(core)) {
        return Some(refusal().for_now(wait));
    }
    let Ok(place) = Arc::clone(&checks.queue).try_acquire_owned() else {
        return Some(refusal().busy());
    };
    let (refusal, password, hash) = (refusal(), credentials.password, Arc::clone(hash));
    let check = Check { refusal, customer, password, hash, is_user, mark, place };
    Some(Passage::Later(Box::pin(check.run())))
}

/// What a rule demands, for `explain`.
pub(crate) fn words(rule: &SiteRule) -> Option<String> {
    let passwords = rule.basic_auth.as_ref()?;
    Some(match passwords.all().count() {
        0 if passwords.is_open() => "no basic auth".to_owned(),
        users => format!("basic auth for {users} users"),
    })
}

/// A password whose hash has to be computed.
struct Check {
    refusal: Refusal,
    customer: IpAddr,
    password: Vec<u8>,
    hash: Arc<str>,
    /// Whether the hash is that of the user, and not only one to take the same time.
    is_user: bool,
    mark: Mark,
    /// In the queue.
    place: OwnedSemaphorePermit,
}

impl Check {
    async fn run(self) -> Passage {
        let Self { refusal, customer, password, hash, is_user, mark, place } = self;
        let core = &refusal.core;
        let checks = &core.edge.password_checks;
        let Ok(worker) = Arc::clone(&checks.workers).acquire_owned().await else {
            return refusal.busy();
        };
        // A browser asks for a page and its files at once: one hash is enough for all.
        if is_user && checks.remembered.knows(&mark, uptime(core)) {
            return Passage::Open(Extra::default());
        }
        if let Some(wait) = checks.attempts.wait(customer, uptime(core)) {
            return refusal.for_now(wait);
        }
        let work = move || {
            let fits = hash::fits(&hash, &password);
            drop((worker, place)); // here, as the client may have left meanwhile
            fits
        };
        let fits = sys::blocking(work).await.unwrap_or(false);
        if fits && is_user {
            checks.remembered.keep(mark, uptime(core));
            return Passage::Open(Extra::default());
        }
        checks.attempts.count(customer, uptime(core));
        refusal.because("the user name or the password is wrong")
    }
}

/// Who is refused, and by what.
struct Refusal {
    core: Arc<Core>,
    site: Arc<Site>,
    method: Method,
    challenge: String,
}

impl Refusal {
    fn new(core: &Arc<Core>, site: &Arc<Site>, rule: &Passwords, method: &Method) -> Self {
        let (core, site) = (Arc::clone(core), Arc::clone(site));
        Self { core, site, method: method.clone(), challenge: rule.challenge.clone() }
    }

    /// Browsers ask for a password then.
    fn because(&self, detail: &str) -> Passage {
        let status = StatusCode::UNAUTHORIZED;
        let mut response = respond::problem(&self.method, status, "unauthorized", detail);
        let challenge = HeaderValue::from_str(&self.challenge).ok();
        let challenge = challenge.unwrap_or(HeaderValue::from_static("Basic"));
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        self.counted(Outcome::Denied, response)
    }

    /// After too many wrong passwords of this client.
    fn for_now(&self, wait: Duration) -> Passage {
        let status = StatusCode::TOO_MANY_REQUESTS;
        let detail = "too many wrong passwords came from this address: try again later";
        let mut response = respond::problem(&self.method, status, "too_many_attempts", detail);
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(wait.as_secs().max(1)));
        self.counted(Outcome::Limited, response)
    }

    fn busy(&self) -> Passage {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        let detail = "too many passwords are being checked: try again later";
        let response = respond::problem(&self.method, status, "password_checks_full", detail);
        self.counted(Outcome::Limited, response)
    }

    fn counted(&self, outcome: Outcome, response: Response<Body>) -> Passage {
        Passage::Answer(self.core.counted(&self.site, outcome, response))
    }
}

fn uptime(core: &Core) -> Duration {
    core.mono().saturating_duration_since(core.edge.began)
}

/// The address by which attempts are counted: with IPv6 a customer has 64 bits of addresses.
fn customer(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}
