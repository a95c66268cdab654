//! The single entry for requests: rejects invalid ones, finds the site, rules and key, and decides
//! how to use the stored response.
//!
//! Both ways to answer start with [`admit`]: [`crate::request::fast_path`], which writes hits
//! itself, and [`crate::request::serve`](mod@crate::request::serve). A step that may refuse or
//! change a request belongs here, so that neither can skip it; what sites decide is in
//! [`crate::access_rules`].
//!
//! # Invariants
//! - Key, `Vary` and the upstream request come from one effective request: the one in [`at_cache`], after the
//!   rewrite, the function, and the removal of [withheld](crate::http::withheld) headers.
//! - A hit allocates nothing here: its key goes into a buffer that each thread reuses.

use std::mem;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use meridian_control_node::client_body::ClientBody;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::outage::REHEARSAL_PATH;
use meridian_edge_access::limit::in_flight::Places;
use meridian_edge_rules::decide::{Decision, Fwd};
use meridian_edge_rules::dictionary::remove_if_id_is_path;
use meridian_edge_rules::exchange::RequestView;

use crate::access_rules::error_pages::ErrorPages;
use crate::access_rules::function;
use crate::access_rules::function::subrequest::Answering;
use crate::access_rules::link_map::LinkMap;
use crate::access_rules::passage::{Passage, Waiting, find_visitor};
use crate::access_rules::progress::{Clearance, Progress};
use crate::access_rules::signed_link::SignedLink;
use crate::access_rules::{self, Halt};
use crate::downstream::body::Body;
use crate::downstream::client_request::Peer;
use crate::downstream::tunnel::wanted;
use crate::fetch::recall::{self, Recalled};
use crate::functions::cache_sources::{CacheSources, STALE};
use crate::http::destination::Destination;
use crate::http::extra_fields::{ExtraFields, FieldChange};
use crate::http::host;
use crate::http::signed::is_signed;
use crate::http::withheld::{Withheld, remove_connection_options};
use crate::request::serve::{self, Admitted, Answer, Answered};
use crate::request::upgrade::{self, Obstacle};
use crate::request::{delta, https, marks, purge_method, reject, trial};
use crate::respond;
use crate::site::cache_key::{self, KeyInput};
use crate::site::outcome::Outcome;
use crate::site::rules::{Matched, Values};
use crate::site::settings::Settings;
use crate::site::visitor::Visitor;
use crate::site::{Site, evaluate};
use crate::state::{Core, Edge};
use crate::store::Stored;
use crate::store::key;
use crate::upstream::peer_edges::{Child, Nodes};

/// Takes a request through all steps, and passes it to `answer`. Refusals and requests that may not
/// use the store are answered here.
pub(crate) fn admit<R: Answered>(
    core: &Arc<Core>,
    settings: &Settings,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
    answer: impl FnOnce(Admitted<'_>) -> R,
) -> R {
    let edge = &core.edge;
    if let Some(refusal) = reject::refuse_ambiguous(request, peer.connection) {
        return Answer::ready(refusal).into();
    }
    if let Some(refusal) = reject::refusal(edge, request, &settings.accept) {
        return Answer::ready(respond::with_proxy_status(&edge.name, refusal)).into();
    }
    if let Some(proof) = proof(edge, request) {
        return Answer::ready(proof).into();
    }
    if let Some(nodes) = &edge.nodes
        && edge.certificate.admits(peer.connection.node(), &[NodeRole::Edge])
        && let Some(child) = nodes.child(request.headers())
    {
        peer.connection.is_from_node.store(true, Ordering::Relaxed);
        return from_peer_edge(core, nodes, mem::take(request), peer, child).into();
    }
    let sites = edge.sites.load();
    let site = sites.route(|| host::host(request.uri(), request.headers()));
    route(
        core,
        request,
        site,
        Peer { trusted: peer.trusted || settings.trusts(peer.address.ip()), ..peer },
        answer,
    )
}

/// The answer to a CA that checks a name for the control plane. The CA asks any edge, in clear text, whatever
/// the site demands of its clients; other paths and tokens are the origin's.
fn proof(edge: &Edge, request: &Request<ClientBody>) -> Option<Response<Body>> {
    let answer = edge.secrets.proof(request.uri().path())?;
    if *request.method() != Method::GET {
        return None;
    }
    let mut response = Response::new(Body::whole(answer));
    let fields = response.headers_mut();
    fields.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    fields.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Some(response)
}

/// Passes a request to its site, if it has one.
fn route<R: Answered>(
    core: &Arc<Core>,
    request: &mut Request<ClientBody>,
    site: Option<&Arc<Site>>,
    peer: Peer<'_>,
    answer: impl FnOnce(Admitted<'_>) -> R,
) -> R {
    let Some(site) = site else { return misdirected(core, request.method()).into() };
    if let Some(refusal) = https::refusal(&core.edge, site, request, peer) {
        return Answer::ready(core.counted(site, Outcome::Refused, refusal)).into();
    }
    if request.uri().path().starts_with(REHEARSAL_PATH) && peer.child.is_none() {
        return Answer::ready(marks::answer_link(&core.edge, site, request)).into();
    }
    let of_site = https::hsts(site, request.uri(), request.headers(), peer);
    let answered = at_site(core, site, request, peer, of_site, answer);
    match https::alternative(&core.edge, peer) {
        Some(value) => answered.announcing(value),
        None => answered,
    }
}

/// The steps after the site is known.
fn at_site<R: Answered>(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
    of_site: &[FieldChange],
    answer: impl FnOnce(Admitted<'_>) -> R,
) -> R {
    if peer.child.is_none() {
        site.auth.remove_identity(request.headers_mut());
    }
    if !peer.is_plain {
        let is_country = |name: &HeaderName| core.edge.settings().countries.is_header(name);
        remove_connection_options(request.headers_mut(), is_country);
    }
    let link = if site.rules.has_signed() { SignedLink::take(request, peer) } else { None };
    if core.edge.traffic.trials.is_active() {
        trial::attach_shadow(core, site, request, peer);
    }
    site.languages.negotiate(request.headers_mut());
    // A function may fetch from a site that needs it, after changing the headers that it comes from.
    let needs_visitor = site.rules.uses_visitor() || site.function.is_some();
    let visitor = needs_visitor.then(|| find_visitor(core, request.headers(), peer));
    let visitor = visitor.as_ref().unwrap_or(&Visitor::UNKNOWN);
    // Most sites have neither rules nor guards, and their hits resolve the URL only for the key.
    let (matched, is_unaffected) = if site.rules.is_empty() {
        (Matched::NONE, true)
    } else {
        let (destination, headers) = (Destination::resolve(request.uri()), request.headers());
        let matched = evaluate::matched(site, request.method(), &destination, headers, visitor);
        (matched, access_rules::is_unaffected(site, &matched, &destination, headers))
    };
    let peer = Peer { matched: &matched, limited_by: &Matched::NONE, visitor, ..peer };
    if let Some(link) = link
        && !purge_method::is_order(&core.edge, site, request)
    {
        let progress = Progress::of_signed_link(matched, &link);
        return at_gate(core, site, request, peer, of_site, progress, answer)
            .sign_redirect(site, *link);
    }
    let is_checked = peer.child.is_some() || is_unaffected;
    if is_checked || purge_method::is_order(&core.edge, site, request) {
        let extra = ExtraFields { of_site, ..ExtraFields::default() };
        return behind_gate(core, site, request, peer, extra, None, answer).with(extra);
    }
    at_gate(core, site, request, peer, of_site, Progress::of_client(matched), answer)
}

/// The layers of the site that the request has not passed yet, and what comes after them.
fn at_gate<R: Answered>(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
    of_site: &[FieldChange],
    mut progress: Progress,
    answer: impl FnOnce(Admitted<'_>) -> R,
) -> R {
    let halted = access_rules::pass(core, site, request, peer, &mut progress);
    let is_waiting = matches!(halted, Some(Halt::Later(_)));
    let places = if is_waiting { Places::NONE } else { progress.extra.take_places() };
    if site.rules.uses_visitor() && !is_waiting {
        let values = peer.values(request.uri(), request.headers());
        site.rules.add_variable_headers(progress.matched, &values, &mut progress.extra);
    }
    let of_rule = site.security_headers(progress.client_matched);
    let extra = ExtraFields { of_site, of_rule, ..ExtraFields::default() }.and(&progress.extra);
    let pages = ErrorPages::of(core, site, &progress, request.method(), peer.visitor);
    match halted {
        None => {
            // A head that was written for several clients cannot lose a field.
            let is_plain = peer.is_plain && !extra.replaces();
            let Progress { matched, clearance, seen_as, .. } = &progress;
            let (limited_by, seen_as) = (&clearance.passed.limits, seen_as.as_ref());
            let miss_auth = clearance.miss_auth;
            let peer = Peer { is_plain, matched, limited_by, miss_auth, seen_as, ..peer };
            let links = LinkMap::of(site, request, peer, &progress);
            behind_gate(core, site, request, peer, extra, Some(clearance), answer)
                .map_links(site, links)
                .with_pages(pages)
                .with(extra)
                .holding(places)
        }
        Some(Halt::Answer(response)) => {
            R::from(Answer::ready(response)).with_pages(pages).with(extra).holding(places)
        }
        Some(Halt::Later(waiting)) => {
            waited(core, site, mem::take(request), peer, of_site, progress, waiting).into()
        }
    }
}

/// Goes on when a layer has decided.
fn waited(
    core: &Arc<Core>,
    site: &Arc<Site>,
    mut request: Request<ClientBody>,
    peer: Peer<'_>,
    of_site: &[FieldChange],
    mut progress: Progress,
    mut waiting: Waiting,
) -> Answer {
    let (core, site, peer) = (Arc::clone(core), Arc::clone(site), peer.kept());
    let of_site = of_site.to_vec();
    Answer::later(async move {
        let refusal = loop {
            match waiting.await {
                Passage::Later(longer) => waiting = longer,
                Passage::Answer(response) => break Some(response),
                Passage::Granted(grant) => {
                    progress.complete_step(grant.apply(request.headers_mut()));
                    break None;
                }
                Passage::Open(extra) => {
                    progress.complete_step(extra);
                    break None;
                }
            }
        };
        let answer = if let Some(response) = refusal {
            let of_rule = site.security_headers(progress.client_matched);
            let extra = ExtraFields { of_site: &of_site, of_rule, ..ExtraFields::default() };
            let pages =
                ErrorPages::of(&core, &site, &progress, request.method(), peer.peer().visitor);
            Answer::ready(response).with_pages(pages).with(extra.and(&progress.extra))
        } else {
            let answer = |admitted: Admitted<'_>| serve::answer(&core, admitted);
            let (request, peer) = (&mut request, peer.peer());
            at_gate(&core, &site, request, peer, &of_site, progress, answer)
        };
        answer.await
    })
}

/// The steps of a request that its site lets in. `clearance`: from the access rules, if the site has any.
fn behind_gate<R: Answered>(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
    extra: ExtraFields<'_>,
    clearance: Option<&Clearance>,
    answer: impl FnOnce(Admitted<'_>) -> R,
) -> R {
    if !peer.is_plain && purge_method::is_order(&core.edge, site, request) {
        return serve::pass(core, site, mem::take(request), Fwd::Method, peer).into();
    }
    if site.function.is_some() {
        let is_websocket = !peer.is_plain && upgrade::is_websocket(request);
        if let Some(answering) =
            function::handle(core, site, request, peer, clearance, handle_subrequest)
        {
            let mut handled = Answer::Later(answering);
            if is_websocket {
                handled = upgrade::report_ignored(core, site, Obstacle::Function, handled);
            }
            return handled.into();
        }
    }
    at_cache(core, site, request, peer, extra, answer)
}

/// Makes the effective request, and looks it up or forwards it.
fn at_cache<R: Answered>(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
    extra: ExtraFields<'_>,
    answer: impl FnOnce(Admitted<'_>) -> R,
) -> R {
    let matched = *peer.matched;
    let withheld = withhold_headers(site, request, peer);
    if !peer.is_plain && request.headers().contains_key(header::UPGRADE) {
        if let Some(protocol) = wanted(site.upgrade.as_slice(), request) {
            let protocol = protocol.to_owned();
            withheld.attach(request.extensions_mut());
            return upgrade::upgrade(core, site, mem::take(request), protocol, peer).into();
        }
        if upgrade::is_websocket(request) {
            withheld.attach(request.extensions_mut());
            let passed = serve::pass(core, site, mem::take(request), Fwd::Bypass, peer);
            return upgrade::report_ignored(core, site, Obstacle::NotListed, passed).into();
        }
    }
    if !may_use_store(request, peer) {
        return bypass(core, site, request, withheld, peer).into();
    }
    if !peer.is_plain && has_more_ranges(request.headers(), core.edge.settings().accept.max_ranges)
    {
        request.headers_mut().remove(header::RANGE); // RFC 9110 §14.2 allows ignoring it
        core.edge.log_limit("accept.max_ranges", Some(site), "Range ignored: too many ranges");
    }
    key::with_room(|key| {
        if !write_key(key, site, request, peer) {
            return bypass(core, site, request, withheld, peer).into();
        }
        let fields = request.headers();
        let view = RequestView { method: request.method(), headers: fields };
        let now = core.now();
        let decide = |found| evaluate::decision(site, matched, &view, found, now);
        let mut decision = decide(core.edge.store.lookup(key, fields, now));
        let mut recalled = Recalled::Nothing;
        if is_absent(&decision) {
            let among = |found: &[Stored]| decide(core.edge.store.select(key, found, fields, now));
            let anew;
            (recalled, anew) = recall::for_request(core, site, key, fields, among);
            decision = anew.unwrap_or(decision);
        }
        trial::note_decision(request, &decision);
        if let Some(sources) = peer.cache_sources() {
            record_source(sources, key, &decision);
        }
        let mut admitted =
            Admitted { site, request, withheld, peer, extra, key, decision, recalled, now };
        delta::select_delta(core, &mut admitted);
        answer(admitted)
    })
}

/// `false`: no key says what the response depends on, as the origin may read the path differently.
#[inline]
fn write_key(
    into: &mut String,
    site: &Site,
    request: &Request<ClientBody>,
    peer: Peer<'_>,
) -> bool {
    let (destination, headers) = (Destination::resolve(request.uri()), request.headers());
    if destination.is_ambiguous() {
        return false;
    }
    let mut input = KeyInput::new(site, peer.scheme(headers), &destination, headers, *peer.matched);
    input.seen_as = peer.seen_as.map(|seen_as| &**seen_as);
    // Other edges are trusted, so a direct client skips both.
    let public_url;
    if peer.trusted || peer.inner.is_some() {
        public_url = peer.read_public_url(headers);
        input.public_url = Some(&public_url);
        input.function_part = peer.said().map(|said| &**said);
    }
    cache_key::write_key(into, site, &input);
    true
}

fn bypass(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    withheld: Withheld,
    peer: Peer<'_>,
) -> Answer {
    let why = if is_cacheable(request.method()) { Fwd::Bypass } else { Fwd::Method };
    withheld.attach(request.extensions_mut());
    serve::pass(core, site, mem::take(request), why, peer)
}

fn record_source(sources: &CacheSources, key: &str, decision: &Decision<Stored>) {
    sources.add_key(key);
    if let Decision::Serve { stored, ttl, .. } = decision {
        sources.add_tags(stored.mark().tags());
        if *ttl <= 0 {
            sources.forbid_puts(STALE);
        }
    }
}

/// Applies the rules to the headers of `request`.
fn withhold_headers(site: &Site, request: &mut Request<ClientBody>, peer: Peer<'_>) -> Withheld {
    if peer.matched.is_empty() {
        return Withheld::default();
    } else if !site.rules.uses_visitor() {
        return site.rules.withhold_headers(*peer.matched, request.headers_mut(), None);
    }
    let Values { scheme, host, .. } = peer.values(request.uri(), request.headers());
    let (scheme, host) = (scheme.to_owned(), host.map(str::to_owned));
    let values = Values { visitor: peer.visitor, scheme: &scheme, host: host.as_deref() };
    site.rules.withhold_headers(*peer.matched, request.headers_mut(), Some(&values))
}

/// The steps of a request that a function makes ([`crate::access_rules::function::subrequest::SubrequestHandler`]).
fn handle_subrequest(
    core: &Arc<Core>,
    site: &Arc<Site>,
    mut request: Request<ClientBody>,
    peer: Peer<'_>,
    clearance: Clearance,
) -> Answering {
    let is_own_site = peer.inner.is_some_and(|inner| inner.is_of(&site.name));
    if !is_own_site {
        if let Some(refusal) = https::refusal(&core.edge, site, &request, peer) {
            return Box::pin(Answer::ready(core.counted(site, Outcome::Refused, refusal)));
        }
        site.auth.remove_identity(request.headers_mut());
        site.languages.negotiate(request.headers_mut());
    }
    let destination = Destination::resolve(request.uri());
    let matched =
        evaluate::matched(site, request.method(), &destination, request.headers(), peer.visitor);
    let progress = if is_own_site {
        Progress::of_subrequest(matched, clearance, peer.seen_as.cloned())
    } else {
        Progress::of_other_site(matched, &clearance)
    };
    let answer = |admitted: Admitted<'_>| serve::answer(core, admitted);
    let answer = at_gate(core, site, &mut request, peer, &[], progress, answer);
    // The id would show the client which URL the function has fetched.
    Box::pin(answer.changed(|response| remove_if_id_is_path(response.headers_mut())))
}

/// Whether only the disk may have an answer.
fn is_absent(decision: &Decision<Stored>) -> bool {
    match decision {
        Decision::Forward(forward) => forward.why == Fwd::UriMiss,
        Decision::Unsatisfiable => true,
        Decision::Serve { .. } => false,
    }
}

/// Whether the key contains everything that the response depends on. It does not if there is a body
/// (a "fat GET").
fn may_use_store(request: &Request<ClientBody>, peer: Peer<'_>) -> bool {
    request.body().is_end_stream()
        && !peer.is_logged_in(request.headers())
        && !peer.child.is_some_and(|child| child.bypasses_cache())
        && !peer
            .inner
            .and_then(|inner| inner.options.as_ref())
            .is_some_and(|options| options.bypasses)
}

/// Whether a request asks for more than `most` ranges. A request that may be signed stays
/// unchanged.
fn has_more_ranges(fields: &HeaderMap, most: NonZeroU16) -> bool {
    let Some(ranges) = fields.get(header::RANGE) else { return false };
    let commas = ranges.as_bytes().iter().filter(|byte| **byte == b',').count();
    commas >= usize::from(most.get()) && !is_signed(fields)
}

fn is_cacheable(method: &Method) -> bool {
    *method == Method::GET || *method == Method::HEAD
}

/// No site has this host (RFC 9110 §15.5.20).
fn misdirected(core: &Core, method: &Method) -> Answer {
    core.edge.counters.misdirected.fetch_add(1, Ordering::Relaxed);
    let detail = "no site has this host";
    let status = StatusCode::MISDIRECTED_REQUEST;
    let (edge, error) = (&core.edge.name, "destination_not_found");
    Answer::ready(respond::own_error(edge, error, method, status, "misdirected", detail))
}

/// Prepares a request of another edge, for which this one is a shield. It is answered like a
/// client's, once this edge knows the purges that the other one requires. If they do not arrive in
/// time, the request bypasses the store. The edge trusts what the other edge says about the client.
fn from_peer_edge(
    core: &Arc<Core>,
    nodes: &Nodes,
    request: Request<ClientBody>,
    peer: Peer<'_>,
    child: Child,
) -> Answer {
    if !core.edge.settings().shields.is_empty() {
        let detail = "this edge uses shields itself, so it cannot be one";
        let (edge, error) = (&core.edge.name, "proxy_loop_detected");
        let (method, status) = (request.method(), StatusCode::LOOP_DETECTED);
        let refusal = respond::own_error(edge, error, method, status, "no_shield", detail);
        return Answer::ready(refusal);
    }
    if core.edge.sites.load().named(&child.site).is_none() {
        return misdirected(core, request.method()); // unsigned: this edge is not a shield of that site
    }
    let late = |need: &&Cursor| is_cacheable(request.method()) && !core.edge.cursors.knows(need);
    let Some(need) = child.need.as_ref().filter(late).cloned() else {
        let count = if child.passes { &nodes.counters.bypassed } else { &nodes.counters.met };
        count.fetch_add((!core.is_rehearsal()).into(), Ordering::Relaxed);
        return for_child(core, request, peer, &Arc::new(child));
    };
    let (core, connection, address) = (Arc::clone(core), Arc::clone(peer.connection), peer.address);
    // An edge without a control plane receives no purges, so waiting is useless.
    let limit = if core.edge.ready_after.is_some() { nodes.catch_up } else { Duration::ZERO };
    Answer::Later(Box::pin(async move {
        let has_caught_up = core.edge.cursors.reaches(&need, limit).await;
        if let Some(Nodes { counters, .. }) = &core.edge.nodes {
            let count = if has_caught_up { &counters.caught_up } else { &counters.bypassed };
            count.fetch_add((!core.is_rehearsal()).into(), Ordering::Relaxed);
        }
        let child = Arc::new(if has_caught_up { child } else { child.passing() });
        for_child(&core, request, Peer::new(&connection, address), &child).await
    }))
}

/// Signs a response to another edge, so that it recognizes its shield.
fn for_child(
    core: &Arc<Core>,
    mut request: Request<ClientBody>,
    peer: Peer<'_>,
    child: &Arc<Child>,
) -> Answer {
    let sites = core.edge.sites.load();
    let site = sites.named(&child.site);
    // An edge outside a rollout gets neither the rules of that rollout, nor what they have cached.
    let stage = site.and_then(|site| site.stage.as_ref());
    let outsider =
        child.check_rollout(request.headers(), stage.map(|stage| stage.id)).map(Arc::new);
    let site = stage.filter(|_| outsider.is_some()).and_then(|stage| stage.base.as_ref()).or(site);
    let child = outsider.as_ref().unwrap_or(child);
    let seen_as = child.seen_as.as_ref();
    let peer = Peer { trusted: true, child: Some(child), is_plain: false, seen_as, ..peer };
    match route(core, &mut request, site, peer, |admitted| serve::answer(core, admitted)) {
        Answer::Ready(response) => Answer::Ready(response.map(|response| signed(child, response))),
        Answer::Later(later) => {
            let child = Arc::clone(child);
            Answer::Later(Box::pin(async move { signed(&child, later.await) }))
        }
    }
}

fn signed(child: &Child, mut response: Response<Body>) -> Response<Body> {
    child.sign(response.headers_mut());
    if let Some(record) = &mut response.body_mut().record {
        record.is_for_edge = true;
    }
    response
}

#[cfg(test)]
mod tests;
