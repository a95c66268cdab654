//! Units and names in configuration files: `"250ms"`, `"64MiB"`, `"127.0.0.1:80"`.
//!
//! Types check single values; `check` handles ranges and rules for several keys.

use std::fmt;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use humantime::DurationError;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::hex;

/// A duration, written `"30s"`, `"1d"`, `"1m 30s"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HumanDuration(Duration);

impl HumanDuration {
    /// `n` milliseconds.
    pub const fn millis(n: u64) -> Self {
        Self(Duration::from_millis(n))
    }

    /// `n` seconds.
    pub const fn secs(n: u64) -> Self {
        Self(Duration::from_secs(n))
    }

    /// As a standard duration.
    pub const fn get(self) -> Duration {
        self.0
    }
}

impl From<Duration> for HumanDuration {
    fn from(time: Duration) -> Self {
        Self(time)
    }
}

/// Uses days as the largest unit, so that `365d` does not become months.
impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs();
        let nanos = u64::from(self.0.subsec_nanos());
        let parts = [
            (seconds / 86_400, "d"),
            (seconds / 3_600 % 24, "h"),
            (seconds / 60 % 60, "m"),
            (seconds % 60, "s"),
            (nanos / 1_000_000, "ms"),
            (nanos / 1_000 % 1_000, "us"),
            (nanos % 1_000, "ns"),
        ];
        let mut space = "";
        for (count, unit) in parts.into_iter().filter(|(count, _)| *count > 0) {
            write!(f, "{space}{count}{unit}")?;
            space = " ";
        }
        if space.is_empty() { f.write_str("0s") } else { Ok(()) }
    }
}

impl FromStr for HumanDuration {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_duration(text)
            .map(Self)
            .map_err(|error| format!("is not a duration such as \"250ms\" or \"30s\": {error}"))
    }
}

/// Counts a year as 365 days and a month as 30, as nginx does. The averages of humantime would put
/// `"1y"` above the maximum TTL.
fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    humantime::parse_duration(text)?; // its errors have offsets into the whole text
    let mut total = Duration::ZERO;
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic).unwrap_or(rest.len()));
        let unit_length = tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_length);
        let (unit, factor) = match unit {
            "y" | "yr" | "yrs" | "year" | "years" => ("d", 365),
            "M" | "month" | "months" => ("d", 30),
            unit => (unit, 1),
        };
        let part = humantime::parse_duration(&format!("{number}{unit}"))?.checked_mul(factor);
        let sum = part.and_then(|part| total.checked_add(part));
        total = sum.ok_or(DurationError::NumberOverflow)?;
        rest = tail;
    }
    Ok(total)
}

/// A number of bytes, written `"64MiB"`, `"1KiB"` or `"1500B"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteSize(u64);

impl ByteSize {
    /// `n` bytes.
    pub const fn bytes(n: u64) -> Self {
        Self(n)
    }

    /// `n` times 1,024 bytes.
    pub const fn kib(n: u64) -> Self {
        Self(n << 10)
    }

    /// `n` times 1,048,576 bytes.
    pub const fn mib(n: u64) -> Self {
        Self(n << 20)
    }

    /// `n` times 1,024^3 bytes.
    pub const fn gib(n: u64) -> Self {
        Self(n << 30)
    }

    /// `n` times 1,024^4 bytes.
    pub const fn tib(n: u64) -> Self {
        Self(n << 40)
    }

    /// The number of bytes.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The number of bytes as a length in memory; saturates where `usize` is smaller.
    pub fn to_usize(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            n if n >= 1 << 30 && n % (1 << 30) == 0 => write!(f, "{}GiB", n >> 30),
            n if n >= 1 << 20 && n % (1 << 20) == 0 => write!(f, "{}MiB", n >> 20),
            n if n >= 1 << 10 && n % (1 << 10) == 0 => write!(f, "{}KiB", n >> 10),
            n => write!(f, "{n}B"),
        }
    }
}

impl FromStr for ByteSize {
    type Err = String;

    /// Rejects numbers above 64 bits, which bytesize would clamp.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid =
            |reason: String| format!("is not a size such as \"64MiB\" or \"1KiB\": {reason}");
        let read = |text: &str| match text.parse::<bytesize::ByteSize>() {
            Ok(size) => Ok(size.as_u64()),
            Err(error) => Err(invalid(error)),
        };
        let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (number, unit) = text.split_at(end);
        let size = if number.is_empty() || unit.starts_with('.') {
            Some(read(text)?).filter(|size| *size < u64::MAX)
        } else {
            let unit = read(&format!("1{unit}"))?;
            number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit))
        };
        size.map(Self).ok_or_else(|| invalid("it exceeds 64 bits".to_owned()))
    }
}

/// A share between 0 and 1.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize)]
pub struct Ratio(f64);

impl Ratio {
    /// Clamps `value` to the range 0 to 1.
    pub const fn new(value: f64) -> Self {
        Self(value.clamp(0.0, 1.0))
    }

    /// The ratio as a number.
    pub const fn get(self) -> f64 {
        self.0
    }
}

impl<'de> Deserialize<'de> for Ratio {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let value = f64::deserialize(from)?;
        if (0.0..=1.0).contains(&value) {
            Ok(Self(value))
        } else {
            Err(de::Error::custom("must be between 0 and 1"))
        }
    }
}

/// Declares a string type with its own check.
macro_rules! checked_string {
    ($(#[$doc:meta])* $name:ident, $check:path) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
        #[schemars(inline)]
        pub struct $name(String);

        impl $name {
            /// The text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                $check(text).map(Self)
            }
        }
    };
}

checked_string! {
    /// A node's name (`fra-1`, `origin-1`): 1-63 of `a-z 0-9 -`, without a dash at either end.
    NodeName, parse_label
}
checked_string! {
    /// A region's label (`fra`), written like a node's name.
    Region, parse_label
}
checked_string! {
    /// A site's name (`shop`), written like a node's name.
    SiteName, parse_label
}
checked_string! {
    /// The address of a node for other nodes: `host:port`, `127.0.0.1:80`, `[::1]:80`.
    Address, parse_address
}
checked_string! {
    /// A host, in lower case and ASCII, without port and trailing dot.
    Host, parse_host
}
checked_string! {
    /// A language as in `Content-Language`: `en`, `de-CH`, `zh-Hant`.
    Language, parse_language
}

checked_string! {
    /// A protocol for upgrades (RFC 9110 §7.8), in lower case: `websocket`.
    Protocol, parse_protocol
}

checked_string! {
    /// The name of a function's code: `sha256:` and the hash of the code, in lower case.
    CodeName, parse_code_name
}

impl CodeName {
    /// The name of code with this SHA-256.
    pub fn from_digest(digest: &[u8]) -> Self {
        let digits = hex::encode(digest);
        Self(format!("{SHA256}{digits}"))
    }

    /// The hash, in hexadecimal digits.
    pub fn hash(&self) -> &str {
        self.0.strip_prefix(SHA256).unwrap_or(&self.0)
    }

    /// The key of the control plane register that stores the code.
    pub fn register_key(&self) -> String {
        format!("{CODE_PREFIX}{}", self.hash())
    }
}

/// The key prefix of the registers with function code; the hash follows it.
pub const CODE_PREFIX: &str = "code/";

const SHA256: &str = "sha256:";

fn parse_code_name(text: &str) -> Result<String, String> {
    let hash = text.strip_prefix(SHA256).unwrap_or(text).to_ascii_lowercase();
    if hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        Ok(format!("{SHA256}{hash}"))
    } else {
        Err("must be sha256: followed by the 64 hexadecimal digits of a hash".to_owned())
    }
}

fn parse_protocol(text: &str) -> Result<String, String> {
    let text = text.to_ascii_lowercase();
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~/".contains(&byte);
    if text.is_empty() || text.len() > 63 || !text.bytes().all(is_token) {
        Err("must be the name of a protocol such as \"websocket\"".to_owned())
    } else if ["h2c", "h2", "tls"].contains(&text.as_str()) || text.starts_with("http/") {
        // Requests in an HTTP tunnel would bypass the edge.
        Err("must not be HTTP or TLS: requests in such a tunnel would bypass the edge".to_owned())
    } else {
        Ok(text)
    }
}

fn parse_label(text: &str) -> Result<String, String> {
    let is_valid = (1..=63).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-');
    if is_valid {
        Ok(text.to_owned())
    } else {
        Err("must be 1-63 of a-z, 0-9 and '-', with no '-' at either end".to_owned())
    }
}

fn parse_address(text: &str) -> Result<String, String> {
    let rule = "must be host:port, such as 127.0.0.1:8080 or origin:80";
    let (host, port) = text.rsplit_once(':').ok_or(rule)?;
    let bracketed = host.starts_with('[') && host.ends_with(']');
    let is_valid = !host.is_empty()
        && (bracketed || !host.contains(':'))
        && host.bytes().all(|b| b.is_ascii_graphic() && !b"/@?#".contains(&b))
        && port.parse::<u16>().is_ok_and(|port| port > 0);
    if is_valid { Ok(text.to_owned()) } else { Err(rule.to_owned()) }
}

fn parse_host(text: &str) -> Result<String, String> {
    let text = text.strip_suffix('.').unwrap_or(text);
    // Clients send international names in Punycode.
    let text = if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        idna::domain_to_ascii_strict(text).unwrap_or_default()
    };
    let is_valid = !text.is_empty()
        && text.len() <= 253
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._[]:".contains(&b));
    if is_valid {
        Ok(text)
    } else {
        Err("must be a host name without scheme, port and path".to_owned())
    }
}

fn parse_language(text: &str) -> Result<String, String> {
    let is_valid = |subtag: &str| {
        (1..=8).contains(&subtag.len()) && subtag.bytes().all(|b| b.is_ascii_alphanumeric())
    };
    let has_primary = text
        .split('-')
        .next()
        .is_some_and(|first| first.len() >= 2 && first.bytes().all(|b| b.is_ascii_alphabetic()));
    if has_primary && text.split('-').all(is_valid) {
        Ok(text.to_owned())
    } else {
        Err("must be a language tag such as en or de-CH".to_owned())
    }
}

/// Implements `Serialize` and `Deserialize` through `Display` and `FromStr`. Within this crate, the
/// form `Type: "text"` sets the description of the expected value in errors, in place of "a
/// string".
#[macro_export]
macro_rules! serde_as_text {
    ($($name:ident),+) => {$(
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text: String = serde::Deserialize::deserialize(from)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }
    )+};
    ($($name:ident: $expecting:literal),* $(,)?) => {$(
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                from.deserialize_str($crate::units::Text { expecting: $expecting, kind: std::marker::PhantomData })
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }
    )*};
}
pub use serde_as_text;

serde_as_text! {
    HumanDuration: "a duration such as \"250ms\" or \"30s\"",
    ByteSize: "a size such as \"64MiB\" or \"1KiB\"",
    NodeName: "a name such as \"fra-1\"",
    Region: "a region's label such as \"fra\"",
    SiteName: "a site's name such as \"shop\"",
    Address: "an address such as \"127.0.0.1:8080\" or \"origin:80\"",
    Host: "a host name such as \"shop.example\"",
    Language: "a language such as \"en\"",
    Protocol: "a protocol such as \"websocket\"",
    CodeName: "the name of code, \"sha256:\" and its hash",
}

/// A serde visitor that parses a string with `FromStr`.
pub(crate) struct Text<T> {
    pub(crate) expecting: &'static str,
    pub(crate) kind: PhantomData<T>,
}

impl<T: FromStr<Err: fmt::Display>> de::Visitor<'_> for Text<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expecting)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }
}

/// Deserializes the address of a listener; port 0 selects any free port.
pub(crate) fn deserialize_listen<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<SocketAddr, D::Error> {
    let expecting = "an address and a port to listen on, such as \"127.0.0.1:8080\" or \"[::1]:0\"";
    let text: String = deserializer.deserialize_str(Text { expecting, kind: PhantomData })?;
    text.parse().map_err(|error| de::Error::custom(format!("must be {expecting}: {error}")))
}

/// Like [`deserialize_listen`], for an optional key.
pub(crate) fn deserialize_optional_listen<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    deserialize_listen(deserializer).map(Some)
}
