//! AWS Signature Version 4 for requests without a query or a body.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use http::{HeaderName, HeaderValue, Method, header};
use meridian_config::edge::s3_key::S3Key;
use meridian_config::hex;

use crate::request_headers::RequestHeaderLines;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The SHA-256 of an empty body.
const EMPTY_HASH: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Signs with one key for one region.
pub(super) struct Signer {
    pub(super) key: S3Key,
    region: String,
    last: ArcSwapOption<DayKey>,
}

/// The key that is derived for one day.
struct DayKey {
    /// The credential scope, which starts with the date.
    scope: String,
    key: hmac::Key,
}

impl Signer {
    pub(super) fn new(key: S3Key, region: &str) -> Self {
        Self { key, region: region.to_owned(), last: ArcSwapOption::empty() }
    }

    /// Adds the signature to `headers`. It covers `Host` and `x-amz-*`, so a client's headers cannot
    /// invalidate it. `None`: one of those is not ASCII.
    pub(super) fn sign(
        &self,
        method: &Method,
        path: &str,
        headers: &mut RequestHeaderLines,
        now: SystemTime,
    ) -> Option<()> {
        let mut time = humantime::format_rfc3339_seconds(now).to_string();
        time.retain(|c| c != '-' && c != ':');
        headers.set(&HeaderName::from_static("x-amz-date"), &time.parse().ok()?);
        headers.set(
            &HeaderName::from_static("x-amz-content-sha256"),
            &HeaderValue::from_static(EMPTY_HASH),
        );
        if let Some(token) = &self.key.token {
            headers.set(&HeaderName::from_static("x-amz-security-token"), &token.parse().ok()?);
        }
        // Signature Version 4 requires the signed headers sorted by name.
        let mut signed = BTreeMap::new();
        for (name, value) in headers.iter() {
            if name == "host" || name.starts_with("x-amz-") {
                signed.insert(name, str::from_utf8(value).ok().filter(|text| text.is_ascii())?);
            }
        }
        let authorization = self.format_authorization(method, path, &signed, &time)?;
        headers.set(&header::AUTHORIZATION, &authorization.try_into().ok()?);
        Some(())
    }

    fn format_authorization(
        &self,
        method: &Method,
        path: &str,
        headers: &BTreeMap<&str, &str>,
        time: &str,
    ) -> Option<String> {
        let mut request = format!("{method}\n{path}\n\n");
        for (name, value) in headers {
            let value = value.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
            request.extend([*name, ":", &value, "\n"]);
        }
        let names = headers.keys().copied().collect::<Vec<_>>().join(";");
        request.extend(["\n", &names, "\n", EMPTY_HASH]);
        let day = self.derive_key(time.split_once('T')?.0);
        let id = &self.key.id;
        let scope = &day.scope;
        let hash = hex::encode(digest(&SHA256, request.as_bytes()).as_ref());
        let text = format!("{ALGORITHM}\n{time}\n{scope}\n{hash}");
        let signature = hex::encode(hmac::sign(&day.key, text.as_bytes()).as_ref());
        Some(format!(
            "{ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"
        ))
    }

    fn derive_key(&self, date: &str) -> Arc<DayKey> {
        if let Some(day) = self.last.load_full().filter(|day| day.scope.starts_with(date)) {
            return day;
        }
        let scope = format!("{date}/{}/s3/aws4_request", self.region);
        let secret = hmac::Key::new(HMAC_SHA256, format!("AWS4{}", &*self.key.secret).as_bytes());
        let key = scope.split('/').fold(secret, |key, part| {
            hmac::Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref())
        });
        let day = Arc::new(DayKey { scope, key });
        self.last.store(Some(Arc::clone(&day)));
        day
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// "Example: GET Object" in Amazon's description of the signature.
    #[test]
    fn signs_the_example_of_amazon_after_midnight() {
        let key = "AKIAIOSFODNN7EXAMPLE:wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        let (signer, time) = (Signer::new(key.parse().unwrap(), "us-east-1"), "20130524T000000Z");
        assert!(Arc::ptr_eq(&signer.derive_key("20130523"), &signer.derive_key("20130523")));
        let headers = BTreeMap::from([
            ("host", "examplebucket.s3.amazonaws.com"),
            ("range", "bytes=0-9"),
            ("x-amz-content-sha256", EMPTY_HASH),
            ("x-amz-date", time),
        ]);
        let line = signer.format_authorization(&Method::GET, "/test.txt", &headers, time).unwrap();
        let want = "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";
        assert!(line.ends_with(want), "{line}");
    }
}
