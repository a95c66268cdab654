//! Rows for the default rules: who shares a response, and which copy replaces which failure.

use crate::matrix::exchange::{Exchange, Message, NO_ANSWER, Row};

const MODIFIED: &str = "Wed, 01 Jan 2020 00:00:00 GMT";
const ETAG: &str = "\"v1\"";

pub(super) fn list_rows() -> Vec<Row> {
    [list_logins(), list_renewals(), list_origins(), list_fallbacks()]
        .into_iter()
        .flatten()
        .collect()
}

fn guest() -> Message {
    Message::new("GET /$ID/x")
}

fn user() -> Message {
    guest().header("cookie", "session=anna")
}

/// It has only `Last-Modified`.
fn file(content_type: &str, body: &'static str) -> Message {
    let head = Message::new("200").header("last-modified", MODIFIED);
    head.header("content-type", content_type).sized(body)
}

/// It arrives with an `Age` above its TTL.
fn expired(content_type: &str, cache_control: &str) -> Message {
    let head = Message::new("200").header("cache-control", cache_control).header("age", "3700");
    head.header("etag", ETAG).header("content-type", content_type).sized("copy")
}

/// `request` with the validator of `copy`.
fn add_validator(request: Message, copy: &Message) -> Message {
    match copy.find_header("etag") {
        Some(etag) => request.header("if-none-match", etag),
        None => request.header("if-modified-since", MODIFIED),
    }
}

/// Responses that do not say whether they are for all clients.
fn list_logins() -> Vec<Row> {
    let page = |body| file("text/html", body);
    let revalidate = |request| add_validator(request, &page(""));
    let unchanged = Message::new("304").header("last-modified", MODIFIED);
    let pages = [
        Exchange::forward(user(), page("anna")),
        Exchange::forward(guest(), page("guest")),
        Exchange::forward(user(), page("anna")),
        Exchange::forward(guest(), unchanged)
            .origin_gets(revalidate(guest()))
            .client_gets(page("guest")),
    ];
    let font = || file("font/woff2", "font");
    let fonts = [Exchange::forward(guest(), font()), Exchange::hit(user(), font())];
    let image = |body| file("image/png", body);
    let with_key = || guest().header("x-api-key", "anna");
    let images = [
        Exchange::forward(guest(), image("placeholder")),
        Exchange::forward(with_key(), image("anna")),
        Exchange::hit(guest(), image("placeholder")),
    ];
    let stated = |cache_control, body: &'static str| {
        Message::new("200").header("cache-control", cache_control).sized(body)
    };
    let personal = |request, cache_control| {
        [
            Exchange::forward(request, stated(cache_control, "anna")),
            Exchange::forward(guest(), stated(cache_control, "guest")),
        ]
    };
    let with_token = || Message::new("GET /$ID/x?token=1");
    let revoked = [
        Exchange::forward(with_token(), image("logo")),
        Exchange::forward(with_token(), Message::new("401").sized("revoked")),
    ];
    let created = [
        Exchange::forward(guest(), Message::new("404").sized("missing")),
        Exchange::forward(guest(), page("created")),
    ];
    vec![
        Row::new("page without a TTL", pages),
        Row::new("guessed TTL of a font", fonts),
        Row::new("guessed TTL of an image", images),
        Row::new("plain max-age for a cookie", personal(user(), "max-age=3600")),
        Row::new("public for an API key", personal(with_key(), "public, max-age=3600")),
        Row::new("token in the URL", revoked),
        Row::new("error without a TTL", created),
    ]
}

/// A user meets an expired asset, and the origin gets a guest's request.
fn list_renewals() -> Vec<Row> {
    let copy = || expired("text/css", "max-age=3600");
    let fill = || Exchange::forward(guest(), copy());
    let renew = |response| {
        Exchange::forward(user().header("x-login", "anna"), response)
            .origin_gets(add_validator(guest(), &copy()))
    };
    let unchanged =
        Message::new("304").header("cache-control", "max-age=3600").header("etag", ETAG);
    let renewed = [fill(), renew(unchanged).client_gets(copy()), Exchange::hit(user(), copy())];
    let own = add_validator(user().header("x-login", "anna"), &copy());
    let failed = renew(Message::new("500").sized("down")).origin_also_gets(own).client_gets(copy());
    vec![
        Row::new("revalidation as a guest", renewed),
        Row::new("failed revalidation as a guest", [fill(), failed]),
    ]
}

/// The origin adds a CORS header on request, without `Vary`.
fn list_origins() -> Vec<Row> {
    let from = |origin| guest().header("origin", origin);
    let font = || file("font/woff2", "font");
    let allow = |origin| font().header("access-control-allow-origin", origin);
    let varied = |origin| allow(origin).header("vary", "Origin");
    let [own, one, other] = ["https://127.0.0.1", "https://one.test", "https://other.test"];
    let repeated = [
        Exchange::forward(guest(), font()),
        Exchange::forward(from(one), allow(one)).client_gets(varied(one)),
        Exchange::hit(from(one), varied(one)),
        Exchange::forward(from(other), allow(other)).client_gets(varied(other)),
        Exchange::hit(from(own).header("sec-fetch-site", "same-origin"), font()),
        Exchange { needs_host: true, ..Exchange::hit(from(own), font()) },
    ];
    let for_all = [
        Exchange::forward(from(one), allow("*")),
        Exchange::hit(from(other), allow("*")),
        Exchange::forward(guest(), font()),
    ];
    vec![Row::new("guessed asset by Origin", repeated), Row::new("guessed asset for all", for_all)]
}

/// Each has its own row, because an edge remembers a failure for a time.
fn list_fallbacks() -> Vec<Row> {
    let reader = || guest().header("accept", "text/html");
    let clients = [("guest", reader()), ("user", user().header("accept", "text/html"))];
    let [as_guest, as_user] = clients.each_ref();
    let health_check = &("health check", guest());
    let copies = [
        ("expired page", expired("text/html", "max-age=3600")),
        ("expired data", expired("application/json", "max-age=3600")),
        ("page without a TTL", file("text/html", "copy")),
        ("data without a TTL", file("application/json", "copy")),
    ];
    let [old_page, old_data, page, data] = copies.each_ref();
    let table = [
        (old_page, as_user, "500", true),
        (old_data, as_guest, "500", true),
        (old_data, as_user, "503", false),
        (old_data, as_user, NO_ANSWER, true),
        (page, as_guest, "500", false),
        (page, as_guest, "503", true),
        (page, health_check, "503", false),
        (page, as_user, "503", false),
        (page, as_user, NO_ANSWER, true),
        (data, as_guest, "503", false),
        (data, as_guest, NO_ANSWER, true),
        (data, as_user, NO_ANSWER, false),
    ];
    let rows = table.map(|((kind, copy), (client, request), status, is_replaced)| {
        let mut failure = Exchange::forward(request.clone(), Message::new(status).sized("down"));
        // A user's page may differ from a guest's with the same date.
        if copy.find_header("etag").is_some() || request.find_header("cookie").is_none() {
            failure = failure.origin_gets(add_validator(request.clone(), copy));
        }
        if is_replaced {
            failure = failure.client_gets(copy.clone());
        } else if status == NO_ANSWER {
            failure = Exchange { is_refused: true, ..failure.client_gets(Message::new("502")) };
        }
        let exchanges = [Exchange::forward(reader(), copy.clone()), failure];
        Row::new(&format!("{kind}, {client}, {status}"), exchanges)
    });
    rows.into()
}
