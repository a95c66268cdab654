//! What is taken from the exports of browsers.

use serde_json::{Value, json};

use super::*;

const SITE: &str = "https://shop.example";

fn list_headers(headers: &[(&str, &str)]) -> Value {
    headers.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect()
}

/// A GET with a 200. `more` replaces the members at these pointers.
fn build_entry(url: &str, headers: &[(&str, &str)], more: &[(&str, Value)]) -> Value {
    let url = if url.starts_with('/') { format!("{SITE}{url}") } else { url.to_owned() };
    let mut entry = json!({
        "request": { "method": "GET", "url": url, "headers": list_headers(headers) },
        "response": {
            "status": 200, "headers": [], "content": { "text": "body" },
            "_transferSize": 100, "_fetchedViaServiceWorker": false,
        },
        "cache": {}, "_fromCache": null,
    });
    for (pointer, value) in more {
        *entry.pointer_mut(pointer).unwrap() = value.clone();
    }
    entry
}

fn read_bytes(bytes: &[u8]) -> Result<Selection, String> {
    let mut selector = Selector::default();
    har::read_entries(bytes, &mut |entry| selector.add_entry(&entry))?;
    selector.finish()
}

fn format_log(entries: &[Value]) -> String {
    json!({ "log": { "pages": [], "entries": entries } }).to_string()
}

fn read_log(entries: &[Value]) -> Selection {
    read_bytes(format_log(entries).as_bytes()).unwrap()
}

fn list_targets(selection: &Selection) -> Vec<&str> {
    selection.requests.iter().map(|request| request.target.as_str()).collect()
}

const PAGE: (&str, &str) = ("Sec-Fetch-Dest", "document");

#[test]
fn takes_the_requests_to_the_host_of_the_first_page() {
    let stream = list_headers(&[("Content-Type", "text/event-stream")]);
    let selection = read_log(&[
        build_entry("https://fonts.example/a.css", &[], &[]),
        build_entry("http://shop.example/", &[PAGE], &[("/response/status", 301.into())]),
        build_entry("/", &[PAGE], &[]),
        build_entry("/api?page=1#top", &[], &[("/request/method", "HEAD".into())]),
        build_entry("/cart", &[], &[("/request/method", "POST".into())]),
        build_entry("/api?access_token=secret", &[], &[]),
        build_entry("data:image/png;base64,AA", &[], &[]),
        build_entry("wss://shop.example/live", &[], &[("/response/status", 101.into())]),
        build_entry("/events", &[], &[("/response/headers", stream)]),
        build_entry("/ad.js", &[], &[("/response/status", 0.into())]),
        build_entry("/chromium.css", &[], &[("/_fromCache", "memory".into())]),
        build_entry("/firefox.css", &[], &[("/cache", json!({ "afterRequest": {} }))]),
        json!({
            "request": { "method": "GET", "url": "https://shop.example/b.css", "headersSize": 0 },
            "response": { "status": 200, "headersSize": 0 },
        }),
        build_entry("/playwright.css", &[], &[("/response/_transferSize", 0.into())]),
        build_entry("/worker.css", &[], &[("/response/_fetchedViaServiceWorker", true.into())]),
        build_entry(
            "/a.css",
            &[("If-None-Match", "1")],
            &[("/cache", json!({ "afterRequest": {} }))],
        ),
        build_entry("/next", &[("Accept", "text/html,*/*")], &[]),
    ]);
    assert_eq!(list_targets(&selection), ["/", "/api?page=1", "/a.css", "/next"]);
    let kinds = selection
        .requests
        .iter()
        .map(|it| [it.is_page, it.is_head, it.is_conditional].map(u8::from));
    assert_eq!(Vec::from_iter(kinds), [[1, 0, 0], [0, 1, 0], [0, 0, 1], [1, 0, 0]]);
    assert_eq!(
        describe_selection(&selection),
        "4 requests to shop.example, 2 of them for pages; left out: 1 for event streams, 5 from the \
         browser's cache, 2 such as data: URLs and WebSockets, 2 to other hosts, 1 with a method \
         other than GET and HEAD, 1 with a token in the URL, 1 without a response"
    );
}

#[test]
fn keeps_the_headers_that_select_a_response_and_no_credential() {
    let kept =
        [("Accept-Language", "de"), ("RSC", "1"), ("User-Agent", "Firefox"), ("X-Theme", "dark")];
    let secret =
        ["Cookie", "Authorization", "X-Api-Key", "X-CSRF-Token", "Referer", "HX-Current-URL"];
    let mut headers = Vec::from(kept);
    headers.extend(secret.map(|name| (name, "secret")));
    headers.extend([
        (":authority", "shop.example"),
        ("X-Tenant", "secret"),
        ("Host", "shop.example"),
    ]);
    let vary = format!("x-theme, Host, {}", secret[..5].join(", "));
    let entry =
        build_entry("/", &headers, &[("/response/headers", list_headers(&[("Vary", &vary)]))]);
    let selection = read_log(&[entry.clone(), entry]);
    let lines = kept.map(|(name, value)| format!("{name}: {value}"));
    assert_eq!(*selection.requests[0].headers, parse_headers(&lines).unwrap());
    assert!(Arc::ptr_eq(&selection.requests[0].headers, &selection.requests[1].headers));
}

#[test]
fn an_unusable_file_gets_its_cause_and_is_not_quoted() {
    let good = format_log(&[build_entry("/", &[("Cookie", "secret")], &[])]);
    let posts = format_log(&[build_entry("/", &[], &[("/request/method", "POST".into())])]);
    for (text, cause) in [
        (&good[..good.len() - 20], "ends early"),
        ("", "ends early"),
        ("GET /secret", "is not valid JSON at line 1"),
        (&format!("{good}{good}"), "is not valid JSON"),
        (r#"{"log":{"entries":["secret"]}}"#, "is not a HAR file"),
        (r#"{"secret":1}"#, "is not a HAR file"),
        ("PK\x03\x04", "is a ZIP archive"),
        (&format_log(&[]), "has no GET request to a site: open"),
        (&posts, "(left out: 1 with a method"),
    ] {
        let error = read_bytes(text.as_bytes()).unwrap_err();
        assert!(error.contains(cause) && !error.contains("secret"), "{text}: {error}");
    }
}

#[test]
fn reads_a_file_with_a_byte_order_mark() {
    let text = format!("\u{feff}{}", format_log(&[build_entry("/ü", &[], &[])]));
    let wide = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [text.as_bytes(), &wide] {
        assert_eq!(list_targets(&read_bytes(bytes).unwrap()), ["/%C3%BC"]);
    }
}

#[test]
fn refuses_more_urls_than_fit_its_memory() {
    let entry = build_entry(&format!("/{}", "a".repeat(60_000)), &[], &[]);
    let entry = serde_json::from_value(entry).unwrap();
    let mut selector = Selector::default();
    let error = (0..1_000).find_map(|_| selector.add_entry(&entry).err()).unwrap();
    assert!(error.contains("more than 48MiB"), "{error}");
}
