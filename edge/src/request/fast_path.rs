//! The fast path: reads plain GETs and writes hits directly at the socket. hyper would cost more
//! than the rest of a hit.
//!
//! A plain request is an HTTP/1.1 GET for a path, without a body, conditions, ranges, or options
//! for the connection. Over HTTP/2 the hit of such a request gets the same head as text, which
//! spares a map of its fields. A POST that arrives in one read is parsed here, too. All other
//! requests go to hyper.
//!
//! # Invariants
//! - hyper uses the same parser, and the only framing accepted here is one `Content-Length` in plain
//!   digits that ends where the read ends. So both always agree on where the next request starts.
//! - All requests are admitted by [`crate::request::admit`]. Hits written here have the same fields
//!   as those of [`crate::request::serve`](mod@crate::request::serve).

use std::cell::RefCell;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri, Version};
use httparse::Status;
use meridian_config::edge::Accept;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::header_pool::{recycle_map, take_map};
use meridian_control_node::http1::writer::{SMALL, has_content_length, write_field};
use meridian_edge_access::limit::in_flight::Places;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::Decision;

use crate::access_rules::error_pages::ErrorPages;
use crate::access_rules::link_map::LinkMap;
use crate::access_rules::signed_link::SignedLink;
use crate::downstream::access_log::line::Line;
use crate::downstream::body::Body;
use crate::downstream::client_request::Peer;
use crate::downstream::connection::Connection;
use crate::downstream::from_disk::DiskRest;
use crate::downstream::socket::{Rest, Written};
use crate::http::extra_fields::ExtraFields;
use crate::request::admit::admit;
use crate::request::https;
use crate::request::serve::{self, Admitted, Answer, Answered};
use crate::respond::from_store::outcome;
use crate::respond::negotiate::{self, Form};
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::site::settings::Settings;
use crate::state::Core;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::header_lines::HeaderLines;
use crate::sys::net::SENDS_FILES;

thread_local! {
    /// Buffer for heads, one after the other. It is reused when no request refers to it any more.
    static HEADS: RefCell<BytesMut> = RefCell::new(BytesMut::with_capacity(1 << 14));
}

/// The most fields of a plain request.
const MAX_HEADERS: usize = 64;

/// The answer to a plain request.
pub(crate) enum PlainAnswer {
    /// A hit that is already written.
    Hit(Hit),
    Other(Answer),
}

impl From<Answer> for PlainAnswer {
    fn from(answer: Answer) -> Self {
        Self::Other(answer)
    }
}

impl Answered for PlainAnswer {
    fn with(self, extra: ExtraFields<'_>) -> Self {
        match self {
            Self::Hit(hit) => Self::Hit(hit), // written with all of its fields
            Self::Other(answer) => Self::Other(answer.with(extra)),
        }
    }

    fn holding(self, places: Places) -> Self {
        match self {
            Self::Hit(hit) => Self::Hit(Hit { written: hit.written.keeping(places), ..hit }),
            Self::Other(answer) => Self::Other(answer.holding(places)),
        }
    }

    fn with_pages(self, pages: Option<ErrorPages>) -> Self {
        match self {
            Self::Hit(hit) => Self::Hit(hit), // no error
            Self::Other(answer) => Self::Other(answer.with_pages(pages)),
        }
    }

    fn map_links(self, site: &Arc<Site>, links: Option<LinkMap>) -> Self {
        match self {
            Self::Hit(hit) => Self::Hit(hit), // it has no links
            Self::Other(answer) => Self::Other(answer.map_links(site, links)),
        }
    }

    fn sign_redirect(self, site: &Arc<Site>, link: SignedLink) -> Self {
        match self {
            Self::Hit(hit) => Self::Hit(hit), // no redirect
            Self::Other(answer) => Self::Other(answer.sign_redirect(site, link)),
        }
    }

    fn announcing(self, alternative: &HeaderValue) -> Self {
        match self {
            Self::Hit(hit) => Self::Hit(hit),
            Self::Other(answer) => Self::Other(answer.announcing(alternative)),
        }
    }
}

/// A hit as it goes to the client.
pub(crate) struct Hit {
    written: Written,
    /// When its request was read.
    at: Instant,
}

impl Hit {
    /// The output for the client at `connection`. `line`: if a log wants one.
    pub(crate) fn sent_to(self, connection: &Arc<Connection>, line: Option<Box<Line>>) -> Written {
        self.written.sent_to(connection, self.at, line)
    }
}

/// Answers a plain request.
pub(crate) fn answer(
    core: &Arc<Core>,
    settings: &Settings,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
) -> PlainAnswer {
    let peer = Peer { is_plain: true, ..peer };
    let answer = admit(core, settings, request, peer, |admitted| match hit(core, &admitted) {
        Some(hit) => PlainAnswer::Hit(hit),
        None => PlainAnswer::Other(serve::answer(core, admitted)),
    });
    recycle_map(request.headers_mut());
    answer
}

/// Whether a request over HTTP/2 is plain.
pub(crate) fn is_plain_http2(request: &Request<ClientBody>) -> bool {
    request.version() == Version::HTTP_2
        && *request.method() == Method::GET
        && matches!(request.body(), ClientBody::None)
        && !request.headers().iter().any(|(name, value)| is_special(name, value.as_bytes()))
}

/// Answers such a request.
pub(crate) fn over_http2(core: &Arc<Core>, admitted: Admitted<'_>) -> Answer {
    let hit = || {
        let found = unchanged(core, &admitted)?;
        let body = match found.form.body {
            StoredBody::One(body) => Body::whole(body.clone()),
            body @ (StoredBody::File { .. } | StoredBody::Many { .. }) => {
                Body::pieces(body.pieces().iter().cloned().collect())
            }
            StoredBody::Disk(_) | StoredBody::Parts(_) | StoredBody::Sliced { .. } => return None,
        };
        let lines = &found.form.head.headers;
        let mut head = Vec::with_capacity(lines.room());
        lines.begin(&mut head, found.age, &found.status)?;
        core.estimate(admitted.key, || found.stored.weight());
        Some(core.counted(admitted.site, found.outcome, Response::new(body.behind(head))))
    };
    match hit() {
        Some(response) => Answer::ready(response),
        None => serve::answer(core, admitted),
    }
}

/// A hit whose client gets the stored head, and perhaps more fields.
struct Unchanged<'a> {
    stored: &'a Stored,
    form: Form<'a, &'a StoredBody, HeaderLines>,
    age: u64,
    status: CacheStatus<'a>,
    outcome: Outcome,
}

/// The stored response, if it is fresh enough and the client gets it unchanged.
fn unchanged<'a>(core: &'a Core, admitted: &'a Admitted<'_>) -> Option<Unchanged<'a>> {
    let Admitted { site, peer, key, now, .. } = admitted;
    let Decision::Serve { stored, age, ttl, revalidate: None } = &admitted.decision else {
        return None;
    };
    if site.lost(*peer.matched, now.mono).is_some() {
        return None;
    }
    let status = site.cache_status(&core.edge.name, Some(key));
    let detail = stored.body().source().or(admitted.recalled.source());
    let status = CacheStatus { hit: true, ttl: Some(*ttl), detail, ..status };
    let form = negotiate::select_for_client(core, site, &admitted.view(), stored)?;
    let head = &*form.head;
    let has = |name: &HeaderName| head.headers.has(name);
    let loses_a_field = !admitted.extra.only_adds(has)
        || (https::alternative(&core.edge, *peer).is_some() && has(&header::ALT_SVC));
    let is_rewritten = || peer.seen_as.is_some();
    if loses_a_field
        || !stored.has_content_length()
        || !head.headers.suffice(head, &status, is_rewritten)
    {
        return None;
    }
    Some(Unchanged { stored, form, age: age.as_secs(), status, outcome: outcome(*ttl) })
}

/// The request in `message`, if that is exactly one plain request, or one POST that is plain but for its body. The
/// parser accepts a bare LF as the end of a line; these have none.
pub(crate) fn read(message: &[u8], limits: &Accept) -> Option<Request<ClientBody>> {
    let is_post = !message.starts_with(b"GET ");
    if is_post && !message.starts_with(b"POST ") {
        return None;
    }
    let message = HEADS.with_borrow_mut(|heads| {
        heads.extend_from_slice(message);
        heads.split().freeze()
    });
    let mut fields = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut []);
    let Ok(Status::Complete(length)) = parsed.parse_with_uninit_headers(&message, &mut fields)
    else {
        return None;
    };
    let (head, body) = message.split_at_checked(length)?;
    let is_whole = head.ends_with(b"\r\n\r\n") && (is_post || body.is_empty());
    let is_within = head.len() as u64 <= limits.max_header_size.get()
        && parsed.headers.len() <= usize::from(limits.max_headers.get());
    let target = parsed.path.filter(|target| target.starts_with('/'))?;
    if !is_whole || !is_within || parsed.version != Some(1) {
        return None;
    }
    let mut request = Request::new(ClientBody::None);
    *request.uri_mut() = Uri::from_maybe_shared(message.slice_ref(target.as_bytes())).ok()?;
    *request.headers_mut() = take_map(parsed.headers.len());
    for field in parsed.headers.iter() {
        let name = HeaderName::from_bytes(field.name.as_bytes()).ok()?;
        let start = field.name.as_ptr().addr() - head.as_ptr().addr();
        if is_special(&name, field.value) && !(is_post && name == header::CONTENT_LENGTH)
            || !head.get(..start)?.ends_with(b"\r\n")
        {
            return None;
        }
        let value = HeaderValue::from_maybe_shared(message.slice_ref(field.value)).ok()?;
        request.headers_mut().append(name, value);
    }
    if is_post {
        if !has_content_length(request.headers(), body.len() as u64) {
            return None;
        }
        *request.method_mut() = Method::POST;
        *request.body_mut() = ClientBody::from_bytes(message.slice_ref(body));
    }
    Some(request)
}

/// Whether a request with this field is not plain.
fn is_special(name: &HeaderName, value: &[u8]) -> bool {
    match *name {
        header::CONNECTION => !value.eq_ignore_ascii_case(b"keep-alive"),
        header::CONTENT_LENGTH
        | header::EXPECT
        | header::IF_MODIFIED_SINCE
        | header::IF_NONE_MATCH
        | header::RANGE
        | header::TE
        | header::TRAILER
        | header::TRANSFER_ENCODING
        | header::UPGRADE => true,
        _ => false,
    }
}

/// Writes a hit over HTTP/1.1.
fn hit(core: &Core, admitted: &Admitted<'_>) -> Option<Hit> {
    let Unchanged { stored, form, age, status, outcome } = &unchanged(core, admitted)?;
    let (copied, rest): (&[u8], _) = match form.body {
        StoredBody::One(body) if body.len() <= SMALL => (body, Rest::default()),
        StoredBody::One(body) => (&[], Rest::Bytes(body.clone())),
        StoredBody::Many { rope, .. } if rope.pieces().len() == 1 => {
            (&[], Rest::Bytes(rope.pieces().first()?.clone()))
        }
        StoredBody::File { file, .. } => (&[], Rest::File { file: Arc::clone(file), from: 0 }),
        StoredBody::Disk(body)
            if SENDS_FILES
                && !admitted.peer.connection.is_secured()
                && body.may_be_sent(core.edge.clock.millis()) =>
        {
            (&[], Rest::Disk(DiskRest::new(body.file()?)))
        }
        StoredBody::Disk(_)
        | StoredBody::Many { .. }
        | StoredBody::Parts(_)
        | StoredBody::Sliced { .. } => return None,
    };
    let lines = &form.head.headers;
    let mut into = Vec::with_capacity(lines.room() + copied.len());
    lines.begin(&mut into, *age, status)?;
    admitted.extra.write(&mut into, || outcome.words(), |name| lines.has(name));
    if let Some(alternative) = https::alternative(&core.edge, admitted.peer) {
        write_field(&mut into, &header::ALT_SVC, alternative);
    }
    into.extend_from_slice(b"\r\n");
    into.extend_from_slice(copied);
    core.estimate(admitted.key, || stored.weight());
    core.count(admitted.site, *outcome, StatusCode::OK);
    let record = core.record(admitted.site, *outcome);
    let written = Written::new(into, rest).recorded(record, form.body.len());
    Some(Hit { written, at: admitted.now.mono })
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn reads_a_body_only_if_its_end_is_certain() {
        let rows = [
            ("POST", "Content-Length: 2\r\n\r\nhi", Some("hi")),
            ("POST", "Content-Length: 0\r\n\r\n", Some("")),
            ("POST", "Content-Length: 4\r\n\r\n\r\n\r\n", Some("\r\n\r\n")),
            ("POST", "Content-Length: 3\r\n\r\nhi", None),
            ("POST", "Content-Length: 1\r\n\r\nhi", None),
            ("POST", "Content-Length: 02\r\n\r\nhi", None),
            ("POST", "Content-Length: +2\r\n\r\nhi", None),
            ("POST", "Content-Length: 2\n\r\nhi", None),
            ("POST", "Content-Length: 2\r\nContent-Length: 2\r\n\r\nhi", None),
            ("POST", "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", None),
            ("POST", "Content-Length: 2\r\nExpect: 100-continue\r\n\r\nhi", None),
            ("POST", "\r\nhi", None),
            ("GET", "Content-Length: 2\r\n\r\nhi", None),
            ("GET", "\r\nGET / HTTP/1.1\r\n\r\n", None),
            ("GET", "\r\n", Some("")),
        ];
        for (method, rest, want) in rows {
            let message = format!("{method} / HTTP/1.1\r\nHost: h\r\n{rest}");
            let request = read(message.as_bytes(), &Accept::default());
            assert_eq!(request.is_some(), want.is_some(), "{message:?}");
            if let Some((request, want)) = request.zip(want) {
                assert_eq!(request.method(), method);
                assert_eq!(request.into_body().collect().await.unwrap().to_bytes(), want);
            }
        }
    }
}
