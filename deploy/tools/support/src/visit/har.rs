//! HAR 1.2, the file in which browsers export their requests.
//!
//! # Invariants
//! - It is read one entry at a time, and bodies are skipped without being kept.

use std::fmt;
use std::io::{BufRead as _, BufReader, Read};

use meridian_config::text::decode_utf8;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::error::Category;
use serde_json::{Value, json};

/// One request with its response. Names that start with `_` are extensions of Chromium and Playwright.
#[derive(Debug, Deserialize)]
pub(super) struct Entry {
    pub(super) request: Request,
    #[serde(default)]
    pub(super) response: Response,
    #[serde(default)]
    cache: Cache,
    #[serde(rename = "_fromCache")]
    from_cache: Option<Value>,
    #[serde(rename = "_resourceType")]
    pub(super) resource_type: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Request {
    pub(super) method: String,
    pub(super) url: String,
    #[serde(rename = "headersSize")]
    headers_size: Option<f64>,
    #[serde(default)]
    pub(super) headers: Vec<Header>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Response {
    /// 0 or -1 without a response.
    pub(super) status: Option<i32>,
    #[serde(default)]
    pub(super) headers: Vec<Header>,
    #[serde(rename = "_transferSize")]
    transfer_size: Option<f64>,
    #[serde(rename = "headersSize")]
    headers_size: Option<f64>,
    #[serde(rename = "_fetchedViaServiceWorker")]
    is_from_service_worker: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
struct Cache {
    #[serde(rename = "afterRequest")]
    after_request: Option<IgnoredAny>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Header {
    pub name: String,
    pub value: String,
}

/// The values of the header `name`.
pub(super) fn find_headers<'h>(headers: &'h [Header], name: &str) -> impl Iterator<Item = &'h str> {
    let named = headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
    named.map(|header| header.value.as_str())
}

impl Entry {
    /// Whether the browser has revalidated its cached response.
    pub(super) fn is_conditional(&self) -> bool {
        let has_header = |name| find_headers(&self.request.headers, name).next().is_some();
        self.response.status == Some(304)
            || has_header("if-none-match")
            || has_header("if-modified-since")
    }

    /// Whether the browser or its service worker has answered without a request.
    pub(super) fn is_answered_locally(&self) -> bool {
        let response = &self.response;
        let is_cached = self.from_cache.as_ref().is_some_and(|value| *value != false)
            || self.cache.after_request.is_some()
            || response.transfer_size == Some(0.0)
            // Firefox has no other sign for its memory cache.
            || [self.request.headers_size, response.headers_size] == [Some(0.0); 2];
        response.is_from_service_worker == Some(true) || is_cached && !self.is_conditional()
    }
}

type AddEntry<'a> = &'a mut dyn FnMut(Entry) -> Result<(), String>;

/// Calls `add` for each entry of `input`, until it returns an error.
pub(super) fn read_entries(input: impl Read + Send, add: AddEntry<'_>) -> Result<(), String> {
    let unreadable = |error: &dyn fmt::Display| format!("cannot be read: {error}");
    let mut input = BufReader::new(decode_utf8(input).map_err(|error| unreadable(&error))?);
    if input.fill_buf().map_err(|error| unreadable(&error))?.starts_with(b"PK") {
        return Err("is a ZIP archive: unpack it, and use the .har file in it".to_owned());
    }
    let mut refusal = None;
    let mut add = |entry| add(entry).inspect_err(|rule| refusal = Some(rule.clone()));
    let mut json = serde_json::Deserializer::from_reader(input);
    let walk = Walk { path: &["log", "entries"], add: &mut add };
    let Err(error) = walk.deserialize(&mut json).and_then(|()| json.end()) else { return Ok(()) };
    // The message of the parser may quote a value, and so a cookie.
    let place = format!("line {}, column {}", error.line(), error.column());
    Err(refusal.unwrap_or_else(|| match error.classify() {
        Category::Io => unreadable(&error),
        Category::Eof => format!("ends early, at {place}: export it again"),
        Category::Syntax => format!("is not valid JSON at {place}: export it again as HAR"),
        Category::Data => {
            format!("is not a HAR file: it needs log.entries with requests ({place})")
        }
    }))
}

/// Descends along the keys of `path` to the list of entries.
struct Walk<'a> {
    path: &'a [&'a str],
    add: AddEntry<'a>,
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if self.path.is_empty() {
            deserializer.deserialize_seq(self)
        } else {
            deserializer.deserialize_map(self)
        }
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a HAR file")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let (wanted, path) = self.path.split_first().unwrap_or((&"", &[]));
        let mut is_found = false;
        while let Some(key) = map.next_key::<String>()? {
            if key == *wanted {
                is_found = true;
                map.next_value_seed(Walk { path, add: self.add })?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        if is_found { Ok(()) } else { Err(de::Error::custom("a key is missing")) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(entry) = entries.next_element()? {
            (self.add)(entry).map_err(de::Error::custom)?;
        }
        Ok(())
    }
}

/// A request to write.
pub struct NewEntry {
    /// As in RFC 3339.
    pub started_at: String,
    pub method: String,
    pub url: String,
    pub headers: Vec<Header>,
    pub status: u16,
    /// The response's `Content-Type`.
    pub content_type: String,
}

/// A file without cookies and bodies. Other tools require the empty members.
pub fn format_file(entries: impl Iterator<Item = NewEntry>) -> String {
    let entries = entries.map(|entry| {
        let NewEntry { started_at, method, url, headers, status, content_type } = entry;
        json!({
            "startedDateTime": started_at, "time": 0, "cache": {},
            "timings": { "send": 0, "wait": 0, "receive": 0 },
            "request": {
                "method": method, "url": url, "httpVersion": "HTTP/1.1", "headers": headers,
                "cookies": [], "queryString": [], "headersSize": -1, "bodySize": 0,
            },
            "response": {
                "status": status, "statusText": "", "httpVersion": "HTTP/1.1", "redirectURL": "",
                "headers": [{ "name": "content-type", "value": content_type }], "cookies": [],
                "content": { "size": 0, "mimeType": content_type }, "headersSize": -1, "bodySize": -1,
            },
        })
    });
    let creator = json!({ "name": "meridian", "version": env!("CARGO_PKG_VERSION") });
    let log = json!({ "version": "1.2", "creator": creator, "entries": Vec::from_iter(entries) });
    format!("{:#}\n", json!({ "log": log }))
}
