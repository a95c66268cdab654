//! An S3 server that verifies signatures with code of its own.
//!
//! Each object exists and contains its name, unless the name says otherwise. Like the laxest stores, it resolves dot
//! segments, lists directories and ignores `If-Range`.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};
use sha2::{Digest, Sha256};

/// The first is valid until [`MockS3::rotate_key`], and the second after that.
pub(crate) const KEYS: [&str; 2] = [
    "AKID:first/secret+1",
    "ASID:second-secret:session+tokens+have+more+than+one+hundred+characters/which+is+how+the+edge+\
     tells+them+from+a+secret+key==",
];
/// How often a `.big` object repeats its name.
pub(crate) const REPEATS: usize = 15_000;

pub(crate) struct MockS3 {
    pub(crate) server: ScriptedOrigin,
    key: Arc<AtomicUsize>,
}

impl MockS3 {
    pub(crate) async fn start() -> Self {
        let (server, key) = (ScriptedOrigin::start().await, Arc::new(AtomicUsize::new(0)));
        let valid = Arc::clone(&key);
        server.script_fn("", move |seen| {
            let response = match verify_signature(seen, KEYS[valid.load(Ordering::SeqCst)]) {
                Some(true) => read_object(seen),
                Some(false) | None => format_error(403, "SignatureDoesNotMatch"),
            };
            response.header("x-amz-request-id", "1")
        });
        Self { server, key }
    }

    pub(crate) fn rotate_key(&self) {
        self.key.store(1, Ordering::SeqCst);
    }

    /// From now on, answers requests for the object `name` with this error.
    pub(crate) fn refuse(&self, name: &str, code: u16, error: &str, message: &str) {
        let body = format!("<Error><Code>{error}</Code><Message>{message}</Message></Error>");
        let path = format!("/media/public/{name}");
        self.server.script_fn(&path, move |_| status(code).body(body.clone()));
    }

    /// The `[s3]` table of a site.
    pub(crate) fn format_table(&self) -> String {
        format!("\n[s3]\nendpoint = '{}'\nkey = '{}'\n", self.server.url(), KEYS[0])
    }

    /// The requests that did more than read an object in `media/public/`.
    pub(crate) fn list_violations(&self) -> Vec<ReceivedRequest> {
        let allowed =
            ["host", "authorization", "range", "cdn-loop", "x-amz-date", "x-amz-content-sha256"];
        let is_read = |seen: &ReceivedRequest| {
            let mut names = seen.headers.keys().map(http::HeaderName::as_str);
            matches!(seen.method.as_str(), "GET" | "HEAD")
                && seen.body.is_empty()
                && find_object(seen).is_some_and(|name| name.starts_with("media/public/"))
                && names.all(|name| name.starts_with("if-") || allowed.contains(&name))
        };
        self.server.all_requests().into_iter().filter(|seen| !is_read(seen)).collect()
    }
}

pub(crate) fn decode_path(path: &str) -> Vec<u8> {
    let mut parts = path.split('%');
    let mut bytes = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        let escape = part
            .split_at_checked(2)
            .and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend(rest.bytes());
    }
    bytes
}

/// The decoded `path` without dot segments and without its first slash.
pub(crate) fn resolve_path(path: &str) -> String {
    let (path, mut kept) = (String::from_utf8_lossy(&decode_path(path)).into_owned(), Vec::new());
    for segment in path.split(['/', '\\']).skip(1) {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    kept.join("/")
}

/// `BUCKET/NAME`; `None`: it is another operation.
fn find_object(seen: &ReceivedRequest) -> Option<String> {
    let bucket = if seen.header("host")?.starts_with("media.") { "/media" } else { "" };
    let name = resolve_path(&format!("{bucket}{}", seen.path));
    (name.contains('/') && !name.ends_with('/') && !seen.path.contains('?')).then_some(name)
}

fn compute_hmac(key: &[u8], text: &str) -> Vec<u8> {
    let pad = |with: u8| (0..64).map(|at| key.get(at).unwrap_or(&0) ^ with).collect::<Vec<u8>>();
    let inner = Sha256::digest([&pad(0x36), text.as_bytes()].concat());
    Sha256::digest([pad(0x5c), inner.to_vec()].concat()).to_vec()
}

fn format_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
}

fn verify_signature(seen: &ReceivedRequest, key: &str) -> Option<bool> {
    let key: Vec<&str> = key.split(':').collect();
    let mut path = String::new();
    for byte in decode_path(&seen.path) {
        if byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte) {
            path.push(byte.into());
        } else {
            write!(path, "%{byte:02X}").ok()?;
        }
    }
    let mut names: Vec<&str> = seen.headers.keys().map(http::HeaderName::as_str).collect();
    names.retain(|name| *name == "host" || name.starts_with("x-amz-"));
    names.sort_unstable();
    let mut request = format!("{}\n{path}\n\n", seen.method);
    for name in &names {
        writeln!(request, "{name}:{}", seen.header(name)?).ok()?;
    }
    let (names, time) = (names.join(";"), seen.header("x-amz-date")?);
    write!(request, "\n{names}\n{}", format_hex(&Sha256::digest(&seen.body))).ok()?;
    let scope = format!("{}/us-east-1/s3/aws4_request", time.get(..8)?);
    let text =
        format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", format_hex(&Sha256::digest(request)));
    let mut mac = format!("AWS4{}", key[1]).into_bytes();
    for part in scope.split('/').chain([text.as_str()]) {
        mac = compute_hmac(&mac, part);
    }
    let (id, mac) = (key[0], format_hex(&mac));
    let want =
        format!("AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={mac}");
    Some(
        path == seen.path
            && seen.header("authorization")? == want
            && seen.header("x-amz-security-token") == key.get(2).copied(),
    )
}

fn format_error(code: u16, name: &str) -> Script {
    status(code)
        .header("content-type", "application/xml")
        .body(format!("<Error><Code>{name}</Code></Error>"))
}

/// `NAME.403.AccessDenied` is that error, and `NAME.stale` needs revalidation. `NAME.private` has
/// the header that Google Cloud Storage is said to add.
fn read_object(seen: &ReceivedRequest) -> Script {
    let Some(name) = find_object(seen) else {
        return ok("<ListBucketResult/>").header("content-type", "application/xml");
    };
    let parts: Vec<&str> = name.rsplit('.').collect();
    if let Some(Ok(code @ 300..600)) = parts.get(1).map(|code| code.parse()) {
        return format_error(code, parts[0]);
    }
    let body = name.repeat(if parts[0] == "big" { REPEATS } else { 1 }).into_bytes();
    let range =
        seen.header("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
    let response = match range {
        _ if seen.header("if-none-match") == Some("\"1\"") => status(304),
        Some((first, last)) => {
            let (first, last): (usize, _) =
                (first.parse().unwrap(), last.parse().unwrap_or(usize::MAX).min(body.len() - 1));
            let range = format!("bytes {first}-{last}/{}", body.len());
            status(206).header("content-range", &range).body(body[first..=last].to_vec())
        }
        None => ok(body),
    };
    let response = response.header("etag", "\"1\"").header("x-amz-meta-surrogate-key", "objects");
    match parts[0] {
        "stale" => response.header("cache-control", "max-age=0, stale-if-error=600"),
        "private" => response.header("cache-control", "private, max-age=0"),
        _ => response,
    }
}
