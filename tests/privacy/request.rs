//! Requests, their credentials, and responses.

use std::fmt;

use sha2::{Digest, Sha256};

pub(super) struct User {
    pub(super) name: &'static str,
    /// Argon2 at its lowest cost.
    pub(super) hash: &'static str,
    pub(super) authorization: &'static str,
}

pub(super) const USERS: [User; 2] = [
    User {
        name: "anna",
        hash: "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHRhbm5h$XlBdLemSK2reA8YUNEpgIw",
        authorization: "Basic YW5uYTpzZWNyZXQ=",
    },
    User {
        name: "ben",
        hash: "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHRiZW4$MUfy7CubtCsc8d9LMAjdFg",
        authorization: "Basic YmVuOnNlY3JldA==",
    },
];
pub(super) const WRONG_PASSWORD: &str = "Basic YW5uYTp3cm9uZw==";

pub(super) const SIGNING_KEYS: [&str; 2] =
    ["00112233445566778899aabbccddeeff", "ffeeddccbbaa99887766554433221100"];

/// The network that rules allow. The test is a trusted proxy, and names it in `X-Forwarded-For`.
pub(super) const OFFICE: &str = "192.0.2.0/24";
pub(super) const OFFICE_ADDRESS: &str = "192.0.2.7";

/// Requests by different clients for one page.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) number: u64,
    pub(super) requests: Vec<Request>,
    /// All are sent before a response is read, so that the edge can collapse them.
    pub(super) is_concurrent: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) host: String,
    pub(super) target: String,
    pub(super) headers: Headers,
    /// The one in its target, its cookies or `signed_prefix`.
    pub(super) signature: Option<Signature>,
    /// What precedes the target on the wire if the signature is in the path, or else empty.
    pub(super) signed_prefix: String,
    pub(super) http2: bool,
    /// The client uses the shield as its edge.
    pub(super) at_shield: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Signature {
    pub(super) key: usize,
    /// The path that it is for; `None`: all paths.
    pub(super) path: Option<String>,
    pub(super) is_expired: bool,
}

/// Headers with names in lower case, one line each.
#[derive(Debug, Clone, Default)]
pub(super) struct Headers(pub(super) Vec<(String, String)>);

#[derive(Debug, Default)]
pub(super) struct Response {
    /// 0: there was no response.
    pub(super) status: u16,
    /// Decompressed; for HEAD, the `x-echo` header.
    pub(super) body: String,
    pub(super) is_compressed: bool,
    pub(super) cache_status: String,
    pub(super) delta_status: String,
    /// The `id` in `Use-As-Dictionary`.
    pub(super) dictionary_id: Option<String>,
    /// The header `x-client`.
    pub(super) client: Option<String>,
    /// The report of the function, if it ran: `refused`, or the URL that it got, the last one that it
    /// fetched, and whether that was with `skipAccessRules`.
    pub(super) function: Option<String>,
}

impl Headers {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|header| header.0 == name).map(|header| header.1.as_str())
    }

    /// Replaces a header, or removes it.
    pub(super) fn set(&mut self, name: &str, value: Option<&str>) {
        self.0.retain(|header| header.0 != name);
        self.0.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }

    pub(super) fn cookie(&self, name: &str) -> Option<&str> {
        let mut pairs = self.get("cookie")?.split("; ");
        pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expires = if self.is_expired { 1_000_000_000 } else { 9_000_000_000_u64 };
        let (claims, hidden) = match &self.path {
            Some(path) => (format!("expires={expires}"), format!("~path={path}")),
            None => (format!("expires={expires}~prefix=/"), String::new()),
        };
        // HMAC (RFC 2104), for a key that is shorter than a block.
        let hash = |pad: u8, text: &[u8]| {
            let key = SIGNING_KEYS[self.key].bytes().chain([0; 64]).take(64);
            let key: Vec<u8> = key.map(|byte| byte ^ pad).collect();
            Sha256::new().chain_update(key).chain_update(text).finalize()
        };
        let mac = hash(0x5c, &hash(0x36, format!("{claims}{hidden}").as_bytes()));
        write!(f, "{claims}~mac=")?;
        mac.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Request {
    /// The request in HTTP/1.1.
    pub(super) fn to_http1(&self) -> String {
        let Self { method, signed_prefix, target, host, .. } = self;
        let mut head = format!("{method} {signed_prefix}{target} HTTP/1.1\r\nhost: {host}\r\n");
        for (name, value) in &self.headers.0 {
            head.extend([name, ": ", value, "\r\n"]);
        }
        head + "\r\n"
    }
}
