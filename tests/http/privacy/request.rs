//! Requests and their credentials.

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

pub(super) const OUTSIDE_ADDRESS: &str = "198.51.100.7";

/// The `User-Agent` that bot filters refuse.
pub(super) const BOT: &str = "crawler";

/// Origins and the auth service refuse the credentials of this user.
pub(super) const REVOKED_USER: &str = "eve";

/// Follows the user's name in a session, a token or an API key.
pub(super) const SECRET_SUFFIX: &str = "-secret";

/// The headers by which a client logs in at an origin.
pub(super) const LOGIN_HEADERS: [&str; 4] =
    ["cookie", "authorization", "x-api-key", "x-auth-token"];

/// Other headers of generated requests that may identify a client.
pub(super) const IDENTITY_HEADERS: [&str; 6] =
    ["x-user", "x_user", "x-token", "remote-user", "remote_user", "remote.user"];

/// Has the ID of a request too. An edge keeps `Accept-*` when it repeats a request as a guest.
pub(super) const CAUSE: &str = "accept-cause";

/// Where a client connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Entrance {
    Edge,
    /// A proxy in front of the edge.
    FrontDoor,
    /// The client uses the shield as its edge.
    Shield,
    /// The other edge of the region.
    Peer,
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
    pub(super) entrance: Entrance,
    /// It sends the last `ETag` of its case in `If-None-Match`.
    pub(super) is_returning: bool,
    /// It has a mark for an outage rehearsal.
    pub(super) is_rehearsal: bool,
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

    /// A header as applications read it. They ignore the credentials of the edge's access rules,
    /// which the edge may have removed: basic auth, and a signature in the last cookie.
    pub(super) fn read_input(&self, name: &str) -> Option<&str> {
        let value = self.get(name)?;
        match name {
            "authorization" => Some(value).filter(|value| !value.starts_with("Basic")),
            "cookie" => Some(value.split("ticket=").next()?.trim_end_matches("; ")),
            _ => Some(value),
        }
        .filter(|value| !value.is_empty())
    }

    /// The user that is logged in by one of [`LOGIN_HEADERS`].
    pub(super) fn read_user(&self, header: &str) -> Option<&str> {
        let secret = if header == "cookie" { self.cookie("session") } else { self.get(header) };
        secret?.trim_start_matches("Bearer ").strip_suffix(SECRET_SUFFIX)
    }

    /// Whether there is no credential, and no cookie apart from a `harmless` one.
    pub(super) fn is_anonymous(&self, harmless: Option<&str>) -> bool {
        let is_harmless = |pair: &str| pair.split('=').next() == harmless;
        self.0.iter().all(|(name, value)| match name.as_str() {
            "cookie" => value.split("; ").all(is_harmless),
            name => !LOGIN_HEADERS.contains(&name) && !IDENTITY_HEADERS.contains(&name),
        })
    }
}

impl fmt::Display for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, value)| write!(f, "| {name}: {value} "))
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, host, signed_prefix, target, headers, entrance, .. } = self;
        let version = if self.http2 { "HTTP/2" } else { "HTTP/1.1" };
        write!(f, "{method} {host}{signed_prefix}{target} {version} at {entrance:?} {headers}")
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
    /// Unique in a run. Origins get it in `x-request`, and no page depends on it.
    pub(super) fn id(&self) -> &str {
        self.headers.get("x-request").unwrap_or_default()
    }

    /// The name of the first cache on its way.
    pub(super) fn node(&self) -> &'static str {
        match self.entrance {
            Entrance::Edge | Entrance::FrontDoor => "edge",
            Entrance::Shield => "shield",
            Entrance::Peer => "peer",
        }
    }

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
