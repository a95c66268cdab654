//! The origins: pure functions that echo a request, and say who may share the response.

use std::hash::{DefaultHasher, Hash, Hasher};

use meridian_tests::raw_origin::{Bytes, RawRequest, keep};

use crate::privacy::request::Headers;

/// The request headers that a page can depend on.
pub(super) const INPUTS: [&str; 7] =
    ["accept", "accept-language", "authorization", "cookie", "x-device", "x-tenant", "x-user"];

/// The start of each body, which a range may cut off. It makes the body worth compressing.
const PADDING: &str = "................................................................\n";

/// `cache.max_body`. With `x-large`, the echo follows this many bytes, and so is in the second slice.
pub(super) const SLICE: usize = 64 << 10;

/// How the origin answers for a page. All requests of a case name the same one in `x-page`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Page {
    pub(super) name: &'static str,
    status: u16,
    pub(super) cache_control: &'static str,
    pub(super) vary: Option<&'static str>,
    pub(super) sets_cookie: bool,
}

const PUBLIC: Page = Page {
    name: "public",
    status: 200,
    cache_control: "public, max-age=3600",
    vary: None,
    sets_cookie: false,
};
const PRIVATE: Page = Page { name: "private", cache_control: "private, max-age=3600", ..PUBLIC };

pub(super) const PAGES: [Page; 21] = [
    PUBLIC,
    PRIVATE,
    Page { name: "max-age", cache_control: "max-age=3600", ..PUBLIC },
    Page { name: "no-store", cache_control: "no-store", ..PUBLIC },
    Page { name: "no-ttl", cache_control: "", ..PUBLIC },
    Page { name: "bare", cache_control: "", ..PUBLIC },
    Page { name: "no-cache", cache_control: "no-cache", ..PUBLIC },
    Page { name: "public-no-cache", cache_control: "public, no-cache", ..PUBLIC },
    Page { name: "private-after-login", ..PUBLIC },
    Page { name: "set-cookie", sets_cookie: true, ..PUBLIC },
    Page { name: "missing", status: 404, ..PUBLIC },
    Page { name: "missing-no-ttl", status: 404, cache_control: "", ..PUBLIC },
    Page { name: "broken", status: 500, cache_control: "", ..PUBLIC },
    Page { name: "vary-cookie", vary: Some("cookie"), ..PUBLIC },
    Page { name: "vary-authorization", vary: Some("authorization"), ..PUBLIC },
    Page { name: "vary-user", vary: Some("x-user"), ..PUBLIC },
    Page { name: "vary-tenant", vary: Some("x-tenant"), ..PUBLIC },
    Page { name: "vary-accept", vary: Some("accept"), ..PUBLIC },
    Page { name: "vary-language", vary: Some("accept-language"), ..PUBLIC },
    Page { name: "revalidate", cache_control: "max-age=0", vary: Some("cookie"), ..PUBLIC },
    Page {
        name: "stale",
        cache_control: "max-age=0, stale-while-revalidate=3600",
        vary: Some("x-device"),
        ..PUBLIC
    },
];

/// What an origin received.
#[derive(Debug)]
pub(super) struct Echo {
    pub(super) origin: String,
    pub(super) method: String,
    pub(super) target: String,
    pub(super) headers: Headers,
}

impl Echo {
    /// The echo in a body. `None`: the body is not from an origin.
    pub(super) fn parse(body: &str) -> Option<Self> {
        let mut parts = body.split_once("echo|")?.1.split('|');
        let mut next = || parts.next().map(str::to_owned);
        let (origin, method, target) = (next()?, next()?, next()?);
        Some(Self { origin, method, target, headers: parse_headers(parts) })
    }
}

fn parse_headers<'a>(lines: impl Iterator<Item = &'a str>) -> Headers {
    let headers = lines.filter_map(|line| line.split_once(": "));
    Headers(headers.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned())).collect())
}

/// How the origin answers a request with these headers.
pub(super) fn select_page(headers: &Headers) -> Page {
    match headers.get("x-page") {
        Some("private-after-login") if headers.cookie("session").is_some() => PRIVATE,
        name => PAGES.into_iter().find(|page| Some(page.name) == name).unwrap_or(PUBLIC),
    }
}

/// The response of the auth service. `/login` wants a session, and `/bots` refuses one address.
pub(super) fn authorize(request: &RawRequest) -> Bytes {
    let headers = parse_headers(request.head.trim_end().lines().skip(1));
    let head = match (request.target(), headers.cookie("session")) {
        ("/login", Some(user)) => format!("200 OK\r\nremote-user: {user}"),
        ("/bots", _) if headers.get("x-real-ip") != Some("198.51.100.7") => "200 OK".to_owned(),
        _ => "401 Unauthorized".to_owned(),
    };
    keep(format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n"))
}

/// The response of the origin `name`. `/go/PATH` redirects to `/PATH`.
pub(super) fn respond(name: &str, request: &RawRequest) -> Bytes {
    let lines: Vec<&str> = request.head.trim_end().lines().skip(1).collect();
    let headers = parse_headers(lines.iter().copied());
    if name == "failing" || name == "main" && headers.get("x-fail").is_some() {
        return keep("HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n");
    }
    let (method, target, page) = (request.method(), request.target(), select_page(&headers));
    let mut hasher = DefaultHasher::new();
    (name, target, INPUTS.map(|input| headers.get(input))).hash(&mut hasher);
    let etag = format!("\"{:x}\"", hasher.finish());
    let location = target.strip_prefix("/go").filter(|rest| rest.starts_with('/'));
    let location = location.map(|rest| format!("/{}", rest.trim_start_matches(['/', '\\'])));
    let optional = [
        ("etag", Some(etag.as_str()).filter(|_| page.name != "bare")),
        ("cache-control", Some(page.cache_control).filter(|value| !value.is_empty())),
        ("vary", page.vary),
        ("set-cookie", page.sets_cookie.then_some("visit=1")),
        ("location", location.as_deref()),
    ];
    let mut head = String::new();
    for (name, value) in optional {
        head.extend(value.map(|value| format!("{name}: {value}\r\n")));
    }
    if headers.get("if-none-match") == Some(&etag) {
        return keep(format!("HTTP/1.1 304 Not Modified\r\n{head}\r\n"));
    }
    let status = if location.is_some() { 307 } else { page.status };
    let echo = format!("echo|{name}|{method}|{target}|{}", lines.join("|"));
    let (status, mut body) = match headers.get("x-large") {
        Some(_) if status == 200 => build_large_body(&echo, &headers, &mut head),
        _ => (status, format!("{PADDING}{echo}")),
    };
    let length = body.len();
    if method == "HEAD" {
        body.clear();
    }
    keep(format!(
        "HTTP/1.1 {status} Echo\r\n{head}content-type: text/plain\r\nx-echo: {echo}\r\n\
         content-length: {length}\r\n\r\n{body}"
    ))
}

/// The status and the requested range of a body of two slices. Adds its headers to `head`.
fn build_large_body(echo: &str, headers: &Headers, head: &mut String) -> (u16, String) {
    let body = format!("{}{:.<8000}", ".".repeat(SLICE), format!("{echo}|"));
    head.push_str("accept-ranges: bytes\r\n");
    let range =
        headers.get("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
    let Some((first, last)) = range else { return (200, body) };
    let (first, last) =
        (first.parse().unwrap_or(0), last.parse().unwrap_or(usize::MAX).min(body.len() - 1));
    head.push_str(&format!("content-range: bytes {first}-{last}/{}\r\n", body.len()));
    (206, body[first..=last].to_owned())
}
