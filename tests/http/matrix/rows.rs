//! The table of exchanges.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::access::compression_dictionaries::{make_bundle, name_dictionary};
use crate::matrix::exchange::{
    Exchange, FORM, HOST, Message, RETRY_BUFFER, Row, Timing, make_body,
};

pub(super) fn list_rows() -> Vec<Row> {
    let groups = [
        list_targets(),
        list_rule_actions(),
        list_applications(),
        list_headers(),
        list_bodies(),
        list_unsized_bodies(),
        list_late_ends(),
        list_streams(),
        list_cached(),
        list_outages(),
        list_slices(),
        list_media(),
        list_deltas(),
        list_function_calls(),
        list_refusals(),
    ];
    groups.into_iter().flatten().collect()
}

fn get() -> Message {
    Message::new("GET /$ID/x")
}

fn post() -> Message {
    Message::new("POST /$ID/x")
}

fn uncached(status: &str) -> Message {
    Message::new(status).header("cache-control", "no-store")
}

fn cached(status: &str) -> Message {
    Message::new(status).header("cache-control", "max-age=3600").header("etag", "\"v1\"")
}

/// With `store_with_cookies`, it is also cached if its request has cookies.
fn public_page() -> Message {
    let head = Message::new("200").header("cache-control", "public, max-age=3600");
    head.header("etag", "\"v1\"").sized("page")
}

fn ok() -> Message {
    uncached("200").sized("ok")
}

fn list_targets() -> Vec<Row> {
    let target = |sent: &str, forwarded: &str| {
        Exchange::forward(Message::new(sent), ok()).origin_gets(Message::new(forwarded))
    };
    let redirect = |location: &str| uncached("301").header("location", location).sized("moved");
    let rewritten = Exchange::forward(Message::new("GET /a/$ID/x"), redirect("/b/$ID/x/"))
        .origin_gets(Message::new("GET /b/$ID/x"))
        .client_gets(redirect("/a/$ID/x/"));
    let dropped =
        Exchange::forward(Message::new("GET /$ID/x?k=1&utm_id=7"), redirect("/$ID/x/?k=1"))
            .origin_gets(Message::new("GET /$ID/x?k=1"))
            .client_gets(redirect("/$ID/x/?k=1&utm_id=7"));
    vec![
        Row::new("plain GET", [Exchange::forward(get(), ok())]),
        Row::new("JSON in the query", [target("GET /$ID/?f={\"a\":1}", "GET /$ID/?f={%22a%22:1}")]),
        Row::new("escaped in the query", [target("GET /$ID/?q=\"<>`", "GET /$ID/?q=%22%3C%3E`")]),
        Row::new("escaped in the path", [target("GET /$ID/\"<>`", "GET /$ID/%22%3C%3E%60")]),
        Row::new(
            "escaped in a DELETE",
            [target("DELETE /$ID/\"<`?\">", "DELETE /$ID/%22%3C%60?%22%3E")],
        ),
        Row::new(
            "kept in a target",
            [target("GET /$ID/{|}^[%20]?[|]^'", "GET /$ID/{|}^[%20]?[|]^'")],
        ),
        Row::new("escapes for the cache", [target("GET /$ID/?f=a%2fb%7E", "GET /$ID/?f=a%2fb%7E")]),
        Row::new(
            "escapes in a DELETE",
            [target("DELETE /$ID/%c3%a4%7E?f=a%2fb%7E", "DELETE /$ID/%c3%a4%7E?f=a%2fb%7E")],
        ),
        Row::new("not UTF-8", [target("GET /$ID/$E9?q=%$E9", "GET /$ID/%E9?q=%%E9")]),
        Row::new(
            "beyond ASCII in a DELETE",
            [target("DELETE /$ID/ä$E9?q=$E9ä%7E", "DELETE /$ID/%C3%A4%E9?q=%E9%C3%A4%7E")],
        ),
        Row::new("rewrite with redirect", [rewritten]),
        Row::new("dropped parameter with redirect", [dropped]),
    ]
}

/// Also through a rewrite. Deltas are compared decoded.
fn list_deltas() -> Vec<Row> {
    let row = |seen: &str, fetched: &str| {
        let request = |folder: &str, name: &str| Message::new(&format!("GET {folder}/$ID/{name}"));
        let bundle = |name: &str| {
            cached("200").header("content-type", "text/javascript").sized(make_bundle(name))
        };
        let announced = |name: &str| {
            bundle(name).header("vary", "Accept-Encoding, Available-Dictionary").header(
                "use-as-dictionary",
                &format!("match=\"/*/app-*.js\", id=\"{seen}/$ID/{name}\""),
            )
        };
        let miss = |sent, name| {
            Exchange::forward(sent, bundle(name))
                .origin_gets(request(fetched, name))
                .client_gets(announced(name))
        };
        let mut returning = request(seen, "app-2.js").header("accept-encoding", "dcz");
        for (name, value) in
            name_dictionary(&format!("{seen}/$ID/app-1.js"), make_bundle("app-1.js").as_bytes())
        {
            returning = returning.header(name, &value);
        }
        let delta = announced("app-2.js").without("etag").without("content-length");
        let delta = delta.header("content-encoding", "dcz").header("delta-status", "hit");
        let exchanges = [
            miss(request(seen, "app-1.js"), "app-1.js"),
            miss(returning.clone(), "app-2.js"),
            Exchange::hit(returning, delta),
        ];
        Row::new(&format!("delta at {seen}/"), exchanges)
    };
    vec![row("", ""), row("/a", "/b")]
}

fn list_rule_actions() -> Vec<Row> {
    let page = public_page;
    let route = || Message::new("GET /route/$ID/x");
    let routed = [
        Exchange::forward(route(), page()).origin_gets(Message::new("GET /routed/$ID/x")),
        Exchange::hit(route(), page()),
        Exchange::forward(route().header("cookie", "a=1; direct=1"), ok()),
    ];
    let visit = |cookies: &str| Message::new("GET /client/$ID/x").header("cookie", cookies);
    let add_client = |message: Message| message.header("x-client", "127.0.0.1");
    let with_variables = [
        Exchange::forward(visit("_ga=1; a=1; _ga_b=2").header("x-client", "forged"), page())
            .origin_gets(add_client(visit("a=1")))
            .client_gets(add_client(page())),
        Exchange::hit(visit("a=1"), add_client(page())),
    ];
    let add_secret = |message: Message| message.header("x-secret-id", "1");
    let with_wildcards = [
        Exchange::forward(add_secret(visit("a=1")), add_secret(page()))
            .origin_gets(add_client(visit("a=1")))
            .client_gets(add_client(page())),
        Exchange::hit(visit("a=1"), add_client(page())),
    ];
    let upload = |size| Message::new("POST /small/$ID/x").sized(make_body(size));
    let fixed = Message::new("POST /fixed/$ID/x").sized(make_body(100_000));
    vec![
        Row::new("route", routed),
        Row::new("cookies and variables", with_variables),
        Row::new("wildcards", with_wildcards),
        Row::new(
            "upload limit of a rule",
            [Exchange::forward(upload(1024), ok()), Exchange::refuse(upload(1025), "413")],
        ),
        Row::new("fixed response to an upload", [Exchange::refuse(fixed, "410")]),
        Row::new("redirect table", [Exchange::refuse(Message::new("GET /moved?$ID"), "308")]),
    ]
}

/// A signature for `/film/` that expires after 2100.
const SIGNED: &str = "/_signed/ZXhwaXJlcz00MzkwNDU1ODQ3fnByZWZpeD0vZmlsbS9-bWFjPWIxY2RmOWQ1N\
    jY3YTZjMzU0NzQ0MmE3OGU4MWIwYTE4NmVmNWJmNmVlZmM1YjE1OGM3M2FjMmU4ZWQ2NGRiZGQ";

/// What a client gets in place of `public` behind an access rule.
const PRIVATE: &str = "private, max-age=3600";

fn list_media() -> Vec<Row> {
    let get = |start: &str, accept| {
        Message::new(&format!("GET {start}/film/$ID/x")).header("accept", accept)
    };
    let image = || cached("200").header("vary", "accept").sized("image");
    let private = || image().without("cache-control").header("cache-control", PRIVATE);
    let exchanges = [
        Exchange::forward(get(SIGNED, "image/avif,image/webp"), image())
            .client_gets(private())
            .origin_gets(get("", "image/webp,*/*;q=0.8")),
        Exchange::hit(get(SIGNED, "image/webp,image/png"), private()),
        Exchange::refuse(get("", "image/webp"), "403"),
    ];
    vec![Row::new("signed path and image types", exchanges)]
}

fn list_outages() -> Vec<Row> {
    let cookie = "a=1; meridian-outage=$MARK";
    let get = || Message::new("GET /$ID/outage");
    let copy = || uncached("200").sized(make_body(30_000));
    let rehearsed = || copy().header("meridian-outage", "rehearsal");
    let exchanges = [
        Exchange::refuse(get().header("meridian-outage", "$MARK"), "502"),
        Exchange::forward(get(), Message::new("200").streamed(make_body(30_000))),
        Exchange::forward(get().header("cookie", "user=anna"), Message::new("200").sized("anna")),
        Exchange::forward(get(), uncached("500").sized("down")).client_gets(copy()),
        Exchange::hit(get().header("cookie", cookie), rehearsed()),
        Exchange::refuse(Message::new("GET /f/$ID/x").header("cookie", cookie), "502"),
    ];
    let accept = |codings| Message::new("GET /$ID/x").header("accept-encoding", codings);
    let page = |body| cached("200").header("vary", "accept-encoding").sized(body);
    let encodings = [
        Exchange::forward(accept("gzip"), page("page")),
        Exchange::forward(accept("br"), uncached("500").sized("down")).client_gets(page("page")),
    ];
    vec![
        Row::new("last-resort copy and rehearsal", exchanges),
        Row::new("another encoding in an outage", encodings),
    ]
}

fn list_applications() -> Vec<Row> {
    let page = public_page;
    let visit = |path: &str, user: &str| {
        Message::new(&format!("GET /{path}/$ID/x")).header("cookie", &format!("sso={user}"))
    };
    let private = || page().without("cache-control").header("cache-control", PRIVATE);
    let fetch = |user| {
        let forged = visit("sso", user).header("remote-user", "root").header("remote_user", "root");
        Exchange::forward(forged.header("remote-email", "root"), page())
            .client_gets(private())
            .origin_gets(visit("sso", user).header("remote-user", user))
    };
    let anonymous = |path: &str| Message::new(&format!("GET /{path}/$ID/x"));
    let upload =
        Message::new("POST /sso/$ID/x").header("cookie", "sso=anna").sized(make_body(100_000));
    let by_login = [
        fetch("anna"),
        Exchange::hit(visit("sso", "anna"), private()),
        fetch("ben"),
        Exchange::forward(anonymous("sso").header("x-badge", "valid"), page())
            .client_gets(private()),
        Exchange::refuse(anonymous("sso"), "401"),
        Exchange::forward(upload.clone(), ok()).origin_gets(upload.header("remote-user", "anna")),
    ];
    let on_misses = [
        Exchange::refuse(anonymous("guarded"), "401"),
        Exchange::forward(visit("guarded", "anna"), page()),
        // The owner's hit is a miss at the edge that applies the rules.
        Exchange { refusal_at_peer: Some("401"), ..Exchange::hit(anonymous("guarded"), page()) },
    ];
    let tagged = page().header("xkey", "a").header("cache-tags", "b");
    vec![
        Row::new("forward auth", by_login),
        Row::new("forward auth on misses", on_misses),
        Row::new(
            "tag headers",
            [Exchange::forward(get(), tagged).client_gets(page()), Exchange::hit(get(), page())],
        ),
        Row::new("purge by a stranger", [Exchange::refuse(Message::new("PURGE /$ID/x"), "403")]),
    ]
}

pub(super) fn repeat_headers() -> Row {
    let request =
        get().header("x-a", "2").header("x-c", "").header("x-a", "1, 3").header("x-a", "2");
    let response = ok().header("x-b", "2").header("set-cookie", "b=1").header("x-b", "1");
    Row::new("repeated headers", [Exchange::forward(request, response.header("set-cookie", "a=2"))])
}

fn list_headers() -> Vec<Row> {
    let cookies = |count: usize| {
        let crumbs: Vec<String> = (0..count).map(|n| format!("c{n}={n}")).collect();
        Exchange::forward(get().header("cookie", &crumbs.join("; ")), ok())
    };
    let two_lines = Exchange::forward(get().header("cookie", "b=1").header("cookie", "a=2"), ok())
        .origin_gets(get().header("cookie", "b=1; a=2"));
    let add_hop = |message: Message| message.header("connection", "x-hop").header("x-hop", "1");
    let hop_by_hop =
        Exchange::forward(add_hop(get()), add_hop(ok())).origin_gets(get()).client_gets(ok());
    let hints = Message::new("103").header("link", "</a.css>; rel=preload");
    let many = (0..150).fold(ok(), |response, n| response.header("set-cookie", &format!("c{n}=1")));
    let padded = Exchange::forward(get().header("x-a", " 1,  2 "), ok())
        .origin_gets(get().header("x-a", "1,  2"));
    let empty_cookie = Exchange::forward(get().header("cookie", "a=1; "), ok())
        .origin_gets(get().header("cookie", "a=1;"));
    let report = Exchange::forward(get().header("meridian-hung-edge", "iad-1"), ok());
    let proxied = get().header("via", "1.1 outer").header("forwarded", "for=192.0.2.7");
    vec![
        Row::new("Via and Forwarded", [Exchange::forward(proxied, ok()).origin_gets(get())]),
        Row::new(
            "a script's request",
            [Exchange::forward(get().header("hx-request", "true"), ok())],
        ),
        Row::new("a client reports a hung edge", [report.origin_gets(get())]),
        Row::new("empty last cookie", [empty_cookie]),
        Row::new("white space around a value", [padded]),
        Row::new("150 response headers", [Exchange::forward(get(), many)]),
        Row::new("90 cookies", [cookies(90)]),
        Row::new("150 cookies", [cookies(150)]),
        Row::new("two Cookie lines", [two_lines]),
        repeat_headers(),
        Row::new("headers named by Connection", [hop_by_hop]),
        Row::new(
            "Authorization",
            [Exchange::forward(get().header("authorization", "Bearer x"), ok())],
        ),
        Row::new("103", [Exchange { interim: Some(hints), ..Exchange::forward(get(), ok()) }]),
    ]
}

fn list_bodies() -> Vec<Row> {
    let body = make_body(100_000); // more than the default window of HTTP/2
    let upload = post().sized("upload");
    let expecting = Exchange::forward(upload.clone().header("expect", "100-continue"), ok())
        .origin_gets(upload);
    let head = Exchange::forward(Message::new("HEAD /$ID/x"), ok().streamed(""));
    vec![
        Row::new("HEAD", [head]),
        Row::new(
            "503 to a POST with a key",
            [Exchange::forward(
                post().header("idempotency-key", "k").sized("a"),
                uncached("503").sized("b"),
            )],
        ),
        Row::new("204", [Exchange::forward(get(), uncached("204"))]),
        Row::new(
            "small POST",
            [Exchange::forward(post().sized("a"), uncached("201").streamed("b"))],
        ),
        Row::new("empty POST", [Exchange::forward(post().sized(""), uncached("200").sized(""))]),
        Row::new(
            "with length",
            [Exchange::forward(post().sized(body.clone()), uncached("201").sized(body.clone()))],
        ),
        Row::new(
            "chunked",
            [Exchange::forward(
                post().streamed(body.clone()),
                uncached("200").streamed(body.clone()),
            )
            .origin_gets(post().sized(body))],
        ),
        Row::new(
            "Expect, accepted",
            [Exchange { interim: Some(Message::new("100")), ..expecting }],
        ),
    ]
}

fn list_unsized_bodies() -> Vec<Row> {
    let form = |start: &str| Message::new(start).header("content-type", FORM);
    let buffer = |start, size| {
        Exchange::forward(form(start).streamed(make_body(size)).late(), ok())
            .origin_gets(form(start).sized(make_body(size)))
    };
    let sizes = [0, 1, RETRY_BUFFER].map(|size| buffer("POST /$ID/x", size));
    let without_body = Exchange::forward(post(), ok()).origin_gets(post().sized(""));
    // The second goes through a file.
    let larger = [RETRY_BUFFER + 1, 300_000].map(|size| buffer("POST /$ID/x", size));
    let by_function = buffer("PUT /f/$ID/x", 9).client_gets(ok().header("x-function", "1"));
    let too_large = form("POST /small/$ID/x").streamed(make_body(1_025));
    let put = |folder| Message::new(&format!("PUT /{folder}/$ID/x"));
    let configured = Exchange::forward(put("route").streamed("file").late(), ok())
        .origin_gets(put("routed").sized("file"));
    let file = make_body(RETRY_BUFFER + 1);
    let large = Exchange::forward(put("route").streamed(file.clone()), ok())
        .origin_gets(put("routed").sized(file));
    vec![
        Row::new("no length, with buffer_uploads", [configured, large]),
        Row::new("no length, no body", [without_body]),
        Row::new("no length, within the buffer", sizes),
        Row::new("no length, beyond the buffer", larger),
        Row::new("no length, through a function", [by_function]),
        Row::new("no length, beyond body_size", [Exchange::refuse(too_large, "413")]),
    ]
}

/// The edge does not wait for the end of such a body.
fn mark_as_stream(request: Message) -> Message {
    request.header("content-type", "text/event-stream")
}

/// Over HTTP/1.1, a late request without a length is chunked.
fn list_late_ends() -> Vec<Row> {
    let page = || cached("200").sized("page");
    let empty = [
        Exchange::forward(get().late(), page()),
        Exchange::hit(get(), page()),
        Exchange::hit(get().late(), page()),
        Exchange::hit(get().sized(""), page()),
        Exchange::hit(get().sized("").late(), page()),
        Exchange::hit(get().header("trailer", "x-sum").trailer("x-sum", "0").late(), page()),
        Exchange::hit(Message::new("HEAD /$ID/x").late(), page().streamed("")),
    ];
    // The edge adds no headers to a request that bypasses the cache.
    let bypass = |request: Message| Exchange {
        origin_gets: vec![request.clone().header("host", HOST)],
        ..Exchange::forward(request, cached("200").sized("result"))
    };
    let with_body = [
        Exchange::forward(get(), page()),
        Exchange {
            request: get().streamed(make_body(100_000)).late(),
            ..bypass(get().sized(make_body(100_000)))
        },
        bypass(get().sized("query").late()),
        Exchange::hit(get(), page()),
    ];
    let open = Exchange {
        timing: Timing::Lockstep,
        response: uncached("200").streamed("ping"),
        client_gets: uncached("200").streamed("ping"),
        ..bypass(mark_as_stream(get()).streamed("ping"))
    };
    vec![
        Row::new("GET that ends late", empty),
        Row::new("GET with a late body", with_body),
        Row::new("GET in lockstep", [open]),
    ]
}

fn list_streams() -> Vec<Row> {
    let call = || post().header("content-type", "application/grpc").header("te", "trailers");
    let grpc = || Message::new("200").header("content-type", "application/grpc");
    let finish =
        |message: Message| message.trailer("grpc-status", "0").trailer("grpc-message", "a=b");
    let add_sum = |message: Message| {
        message.header("trailer", "x-sum").streamed("data").trailer("x-sum", "7")
    };
    let announced = |request: Message| {
        Exchange::forward(request.header("te", "trailers"), add_sum(uncached("200")))
    };
    let unary = Exchange::forward(call().streamed("ping"), finish(grpc().streamed("pong")));
    let trailers_only =
        Exchange::forward(call().streamed("ping"), grpc().header("grpc-status", "5"));
    let uploaded = Exchange::forward(add_sum(post()).trailer("x-other", "1"), ok())
        .origin_gets(add_sum(post()));
    let echo = |request: Message, response: Message| Exchange {
        timing: Timing::Lockstep,
        ..Exchange::forward(request.streamed(make_body(300)), response.streamed(make_body(300)))
    };
    vec![
        Row::new("announced response trailers", [announced(get()), announced(post().sized("x"))]),
        Row::new("unannounced response trailers", [unary]),
        Row::new("trailers-only response", [trailers_only]),
        Row::new("request trailers", [uploaded]),
        Row::new("echo in lockstep", [echo(mark_as_stream(post()), uncached("200"))]),
        Row::new("gRPC in lockstep", [echo(call(), finish(grpc()))]),
    ]
}

/// The function passes requests on, and marks their responses.
fn list_function_calls() -> Vec<Row> {
    let pass = |request: Message, response: Message| {
        Exchange::forward(request, response.clone()).client_gets(response.header("x-function", "1"))
    };
    let crumbs: Vec<String> = (0..150).map(|n| format!("c{n}={n}")).collect();
    let get = |query: &str| {
        Message::new(&format!("GET /f/$ID/x?{query}")).header("cookie", &crumbs.join("; "))
    };
    let post = || Message::new("POST /f/$ID/x");
    let body = make_body(100_000);
    let expecting = pass(post().sized("upload").header("expect", "100-continue"), ok())
        .origin_gets(post().sized("upload"));
    let hints = Message::new("103").header("link", "</a.css>; rel=preload");
    let call = post().header("content-type", "application/grpc").header("te", "trailers");
    let reply = Message::new("200").header("content-type", "application/grpc");
    let unary = pass(call.streamed("ping"), reply.streamed("pong").trailer("grpc-status", "0"));
    // Without a TTL, only the function can cause the hit.
    let fetch_twice = |first: &str, second: &str| {
        let (get, page) =
            (|name| Message::new(&format!("GET /f/$ID/{name}")), Message::new("200").sized("page"));
        [pass(get(first), page.clone()), Exchange::hit(get(second), page.header("x-function", "1"))]
    };
    let streamed = pass(
        mark_as_stream(Message::new("POST /f/$ID/stream")).streamed(make_body(300)),
        uncached("200").streamed(make_body(300)),
    );
    vec![
        Row::new(
            "function: JSON and cookies",
            [pass(get("{\"a\"}"), ok()).origin_gets(get("{%22a%22}"))],
        ),
        Row::new(
            "function: chunked",
            [pass(post().streamed(body.clone()), uncached("200").streamed(body.clone()))
                .origin_gets(post().sized(body))],
        ),
        Row::new(
            "function: Expect",
            [Exchange { interim: Some(Message::new("100")), ..expecting }],
        ),
        Row::new("function: 103", [Exchange { interim: Some(hints), ..pass(get("a"), ok()) }]),
        Row::new("function: gRPC", [unary]),
        Row::new("function: cache key", fetch_twice("key?a", "key?b")),
        Row::new("function: Cache API", fetch_twice("api", "api")),
        Row::new(
            "function: stream in lockstep",
            [Exchange { timing: Timing::Lockstep, ..streamed }],
        ),
    ]
}

fn compress_text() -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&b"text ".repeat(500)).unwrap();
    encoder.finish().unwrap().into()
}

fn list_slices() -> Vec<Row> {
    let body = make_body(150_000);
    let file = |status| cached(status).header("accept-ranges", "bytes");
    let whole = || file("200").sized(body.clone());
    let range = |first: usize, last: usize| get().header("range", &format!("bytes={first}-{last}"));
    let part = |first: usize, last: usize| {
        let content_range = format!("bytes {first}-{last}/150000");
        file("206").header("content-range", &content_range).sized(body.slice(first..=last))
    };
    let download = [
        Exchange::forward(get(), whole()),
        Exchange::hit(get(), whole()),
        Exchange::hit(range(65_000, 66_000), part(65_000, 66_000)),
        Exchange::hit(Message::new("HEAD /$ID/x"), whole().streamed("")),
    ];
    let seeks = [
        Exchange::forward(range(70_000, 131_071), part(65_536, 131_071))
            .origin_gets(range(65_536, 131_071))
            .client_gets(part(70_000, 131_071)),
        Exchange::forward(range(60_000, 70_000), part(0, 65_535))
            .origin_gets(range(0, 65_535).header("if-range", "\"v1\""))
            .client_gets(part(60_000, 70_000)),
    ];
    vec![Row::new("sliced download", download), Row::new("seeks in slices", seeks)]
}

fn list_cached() -> Vec<Row> {
    let whole = || cached("200").sized("0123456789");
    let range = || get().header("range", "bytes=2-4");
    let part = || cached("206").header("content-range", "bytes 2-4/10").sized("234");
    let hits = [
        Exchange::forward(get(), whole()),
        Exchange::hit(get(), whole()),
        Exchange::hit(Message::new("HEAD /$ID/x"), whole().streamed("")),
        Exchange::hit(get().header("if-none-match", "\"v1\""), cached("304")),
        Exchange::hit(range(), part()),
        Exchange::hit(range().header("if-match", "\"v1\""), part()),
        Exchange::refuse(range().header("if-match", "\"v0\""), "412"),
    ];
    let range_miss = Exchange::forward(range(), whole()).origin_gets(get()).client_gets(part());
    let ask = |color: &str| get().header("x-color", color);
    let paint = |color: &'static str| cached("200").header("vary", "x-color").sized(color);
    let variants = [
        Exchange::forward(ask("red"), paint("red")),
        Exchange::forward(ask("blue"), paint("blue")),
        Exchange::hit(ask("red"), paint("red")),
    ];
    let accepting = || get().header("accept-encoding", "gzip");
    let gzip = cached("200").header("content-encoding", "gzip").header("vary", "Accept-Encoding");
    let gzip = gzip.sized(compress_text());
    let html = || cached("200").without("etag").header("content-type", "text/html");
    let stream = html().header("content-encoding", "gzip").header("vary", "Accept-Encoding");
    let miss = Exchange::forward(accepting(), html().sized("text ".repeat(5_000)));
    // A body that arrives with its head is cached in one step; any other is shared while it arrives.
    let of_size = |size| {
        let response = cached("200").sized(make_body(size));
        [Exchange::forward(get(), response.clone()), Exchange::hit(get(), response)]
    };
    let conditional = Exchange::forward(get().header("if-none-match", "\"v1\""), whole());
    vec![
        Row::new("miss, then hits", hits),
        Row::new("empty miss", of_size(0)),
        Row::new("miss within one read", of_size(5_000)),
        Row::new("miss beyond one read", of_size(17_000)),
        Row::new(
            "condition on a miss",
            [conditional.origin_gets(get()).client_gets(cached("304"))],
        ),
        Row::new("range on a miss", [range_miss]),
        Row::new("Vary", variants),
        Row::new("gzip of a miss", [miss.client_gets(stream.streamed("text ".repeat(5_000)))]),
        Row::new(
            "gzip",
            [Exchange::forward(accepting(), gzip.clone()), Exchange::hit(accepting(), gzip)],
        ),
    ]
}

fn list_refusals() -> Vec<Row> {
    // Above and below `accept.body_size`.
    let (too_large, large) = (make_body(4_000_000), make_body(3_000_000));
    let expecting = post().header("expect", "100-continue").sized(too_large.clone());
    let private = Message::new("POST /private/$ID/x").sized(large.clone());
    let upload = post().sized(large);
    let denied = uncached("401").header("www-authenticate", "Bearer").sized("log in");
    let by_origin = Exchange::forward(upload.clone(), denied).origin_gets(upload.streamed(""));
    let many = (0..200).fold(get(), |request, n| request.header(&format!("x-{n}"), "1"));
    // The next request uses the same connection, unless the refusal says that it closes.
    let late = |request: Message| {
        [Exchange::refuse(request.late(), "401"), Exchange::forward(post().sized("next"), ok())]
    };
    let guarded = || Message::new("POST /sso/$ID/x");
    vec![
        Row::new("late body, refused", late(guarded().sized(make_body(200_000)))),
        Row::new("late chunks, refused", late(guarded().streamed("a"))),
        Row::new("upload too large", [Exchange::refuse(post().sized(too_large), "413")]),
        Row::new("Expect, refused", [Exchange::refuse(expecting, "413")]),
        Row::new("upload without password", [Exchange::refuse(private, "401")]),
        Row::new(
            "upload refused by the origin",
            [Exchange { timing: Timing::BeforeBody, ..by_origin }],
        ),
        Row::new("space in a header name", [Exchange::refuse(get().header("x y", "1"), "400")]),
        Row::new("quote in a header name", [Exchange::refuse(get().header("x\"y", "1"), "400")]),
        Row::new("NUL in a header value", [Exchange::refuse(get().header("x-a", "a\0b"), "400")]),
        Row::new("200 headers", [Exchange::refuse(many, "431")]),
    ]
}
