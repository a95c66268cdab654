//! Signed URLs and cookies: whether a request has a signature that lets it through, and how one is made.
//!
//! A signature is `expires=SECONDS[~address=NETWORK][~prefix=PREFIX]~mac=MAC`. `MAC` is HMAC-SHA-256, in
//! hexadecimal digits, of what precedes `~mac=`; without a prefix, `~path=PATH` with the path of the URL follows
//! there, so that such a signature fits one path. `deploy/manual/guides/authentication.md` tells this to signers.
//!
//! # Invariants
//! - Only what the holder of a key has signed is looked at: a refusal tells a forger nothing but that.
//! - A prefix counts for every path that an origin may read ([`Readings`]).
//! - No type here shows a secret.
//!
//! Absent on purpose: the query. Origins add to it, and a signer would have to know how it will be written.

pub mod in_path;

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use meridian_config::hex;
use meridian_config::network::Network;
use meridian_config::site_rule::signed::Signed as Config;
use percent_encoding::{percent_decode, percent_decode_str};

use crate::readings::{Readings, plain};

/// What precedes the authentication code.
const MAC: &str = "~mac=";
/// Signatures of a request that are looked at: browsers send a cookie for each path that has its own.
const MAX_SIGNATURES: usize = 8;

/// Why a request is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// It has no signature.
    Unsigned,
    /// The signature was not made with one of the keys, or for another path.
    Invalid,
    /// The signature is for paths that begin otherwise.
    OtherPath,
    /// The signature is for another address.
    OtherAddress,
    /// The signature has expired.
    Expired,
    /// The request may change something.
    Method,
}

impl Refusal {
    /// Its name in problems and metrics.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Unsigned => "not_signed",
            Self::Invalid => "signature_invalid",
            Self::OtherPath => "signed_for_other_path",
            Self::OtherAddress => "signed_for_other_address",
            Self::Expired => "signature_expired",
            Self::Method => "signature_only_reads",
        }
    }
}

/// For the person who has the URL.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unsigned => "this URL needs a signature",
            Self::Invalid => "the signature does not match this URL",
            Self::OtherPath => "the signature is for other paths",
            Self::OtherAddress => "the signature is for another address",
            Self::Expired => "the signature has expired: request a new URL",
            Self::Method => "a signature only allows reading (GET, HEAD)",
        })
    }
}

/// A request, as far as a signature is about it.
#[derive(Debug, Clone, Copy)]
pub struct Asked<'a> {
    /// Whether it changes nothing (RFC 9110 §9.2.1).
    pub reads: bool,
    /// As the client wrote it.
    pub path: &'a str,
    /// Normalised as in cache keys.
    pub spelled: &'a str,
    /// The client.
    pub address: IpAddr,
    /// Time since 1970.
    pub now: Duration,
}

/// What a rule demands of URLs.
#[derive(Debug)]
pub struct Signed {
    /// The keys that count.
    pub keys: Keys,
    /// The query parameter with the signature.
    pub parameter: String,
    /// The cookie with the signature.
    pub cookie: Option<String>,
    /// How long after its end a signature counts.
    pub leeway: Duration,
}

impl Signed {
    /// From a checked configuration. `None`: it cancels an earlier rule.
    pub fn new(config: &Config) -> Option<Self> {
        let Config { keys, parameter, cookie, leeway, is_blank: _ } = config;
        let (parameter, cookie, leeway) = (parameter.clone(), cookie.clone(), leeway.get());
        let keys = Keys::new(keys.iter().map(String::as_str));
        (!config.is_open()).then_some(Self { keys, parameter, cookie, leeway })
    }

    /// Whether one of the signatures of a request lets it through.
    ///
    /// # Errors
    /// Why not; of several signatures, the first counts.
    pub fn check(&self, signatures: &[String], asked: &Asked<'_>) -> Result<(), Refusal> {
        let checked = |text: &String| self.keys.check(text, asked, self.leeway);
        let mut refusal = None;
        for checked in signatures.iter().take(MAX_SIGNATURES).map(checked) {
            match checked {
                Ok(_) if asked.reads => return Ok(()),
                Ok(_) => return Err(Refusal::Method),
                Err(why) => refusal = refusal.or(Some(why)),
            }
        }
        Err(refusal.unwrap_or(Refusal::Unsigned))
    }
}

/// The keys of a site, of which each may have signed.
pub struct Keys(Box<[hmac::Key]>);

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

impl Keys {
    /// From their secrets.
    pub fn new<'s>(secrets: impl IntoIterator<Item = &'s str>) -> Self {
        Self(secrets.into_iter().map(key).collect())
    }

    /// Signs `grant` with the first key. `None`: there is no key.
    pub fn sign(&self, grant: &Grant<'_>) -> Option<String> {
        self.0.first().map(|key| signed_by(key, grant))
    }

    /// The number of the key, counted from 1, that has signed what lets the request through. `leeway`:
    /// how long after its end a signature still counts, because clocks differ.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn check(&self, text: &str, asked: &Asked<'_>, leeway: Duration) -> Result<usize, Refusal> {
        let text = unwrapped(text);
        let signature = Signature::parse(&text).ok_or(Refusal::Invalid)?;
        let by = self.signer(&signature, asked).ok_or(Refusal::Invalid)?;
        if let Some(prefix) = signature.prefix
            && !is_below(prefix, asked.spelled)
        {
            return Err(Refusal::OtherPath);
        }
        if signature.address.is_some_and(|network| !network.contains(asked.address)) {
            return Err(Refusal::OtherAddress);
        }
        let end = Duration::from_secs(signature.expires).saturating_add(leeway);
        if asked.now > end { Err(Refusal::Expired) } else { Ok(by) }
    }

    fn signer(&self, signature: &Signature<'_>, asked: &Asked<'_>) -> Option<usize> {
        let by = |text: &str| {
            let has_signed =
                |key: &hmac::Key| hmac::verify(key, text.as_bytes(), &signature.mac).is_ok();
            self.0.iter().position(has_signed).map(|at| at + 1)
        };
        if signature.prefix.is_some() {
            return by(signature.claims);
        }
        let with = |path: &str| by(&with_path(signature.claims, path));
        with(asked.path).or_else(|| (asked.spelled != asked.path).then(|| with(asked.spelled))?)
    }
}

/// The parts of a signature.
struct Signature<'t> {
    /// What precedes the authentication code.
    claims: &'t str,
    expires: u64,
    address: Option<Network>,
    prefix: Option<&'t str>,
    mac: [u8; 32],
}

impl<'t> Signature<'t> {
    fn parse(text: &'t str) -> Option<Self> {
        let (claims, mac) = text.rsplit_once(MAC)?;
        let (head, prefix) = optional(claims, "~prefix=");
        let (head, address) = optional(head, "~address=");
        let address = address.map(str::parse).transpose().ok()?;
        let expires = head.strip_prefix("expires=")?.parse().ok()?;
        Some(Self { claims, expires, address, prefix, mac: bytes(mac)? })
    }
}

fn optional<'t>(text: &'t str, name: &str) -> (&'t str, Option<&'t str>) {
    text.split_once(name).map_or((text, None), |(before, value)| (before, Some(value)))
}

/// The bytes of 64 hexadecimal digits.
fn bytes(digits: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    let (pairs, rest) = digits.as_bytes().as_chunks::<2>();
    if pairs.len() != bytes.len() || !rest.is_empty() {
        return None;
    }
    for (byte, [high, low]) in bytes.iter_mut().zip(pairs) {
        let digit = |digit: &u8| char::from(*digit).to_digit(16);
        *byte = u8::try_from(digit(high)? << 4 | digit(low)?).ok()?;
    }
    Some(bytes)
}

/// A signature without the encoding that frameworks give every parameter: they never leave a `=` in a value.
fn unwrapped(text: &str) -> Cow<'_, str> {
    if text.contains('=') { text.into() } else { percent_decode_str(text).decode_utf8_lossy() }
}

/// Whether the path begins with `prefix`, and so does all that an origin may read.
fn is_below(prefix: &str, spelled: &str) -> bool {
    let mut path = percent_decode(spelled.as_bytes());
    let begins = percent_decode(prefix.as_bytes()).all(|byte| path.next() == Some(byte));
    let prefix = plain(prefix);
    begins && Readings::of(spelled).all(|reading| reading.starts_with(&prefix))
}

fn key(secret: &str) -> hmac::Key {
    hmac::Key::new(HMAC_SHA256, secret.as_bytes())
}

fn with_path(claims: &str, path: &str) -> String {
    format!("{claims}~path={path}")
}

/// What a signature allows.
#[derive(Debug, Clone)]
pub struct Grant<'g> {
    /// The path, or how paths begin.
    pub path: &'g str,
    /// Whether it is for all paths that begin so.
    pub is_prefix: bool,
    /// The end, in seconds since 1970.
    pub expires: u64,
    /// The client's address, or its network; none: all clients.
    pub address: Option<&'g str>,
}

/// Signs `grant` with the key that has this secret.
pub fn sign(secret: &str, grant: &Grant<'_>) -> String {
    signed_by(&key(secret), grant)
}

fn signed_by(key: &hmac::Key, grant: &Grant<'_>) -> String {
    let Grant { path, is_prefix, expires, address } = grant;
    let address = address.map(|address| format!("~address={address}")).unwrap_or_default();
    let mut claims = format!("expires={expires}{address}");
    if *is_prefix {
        claims = format!("{claims}~prefix={path}");
    }
    let text = if *is_prefix { Cow::from(&claims) } else { with_path(&claims, path).into() };
    let mac = hmac::sign(key, text.as_bytes());
    let digits = hex::encode(mac.as_ref());
    format!("{claims}{MAC}{digits}")
}

/// The first signature in `query`, and the rest of the query without any. `None`: it has none.
pub fn taken_from_query<'q>(query: &'q str, name: &str) -> Option<(&'q str, Option<String>)> {
    let value = |pair: &'q str| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let is_it = key == name || key.contains('%') && percent_decode_str(key).eq(name.bytes());
        is_it.then_some(value)
    };
    let signature = query.split('&').find_map(value)?;
    let others: Vec<&str> = query.split('&').filter(|pair| value(pair).is_none()).collect();
    Some((signature, (!others.is_empty()).then(|| others.join("&"))))
}

/// The signatures in a line of `Cookie`, and the rest of the line. `None`: it has none.
pub fn taken_from_cookies<'c>(line: &'c str, name: &str) -> Option<(Vec<&'c str>, String)> {
    let value = |pair: &'c str| {
        let (key, value) = pair.split_once('=')?;
        (key.trim() == name).then(|| value.trim().trim_matches('"'))
    };
    let signatures: Vec<&str> = line.split(';').filter_map(value).collect();
    let others = line.split(';').filter(|pair| value(pair).is_none()).map(str::trim);
    let rest = others.collect::<Vec<_>>().join("; ");
    (!signatures.is_empty()).then_some((signatures, rest))
}

#[cfg(test)]
mod tests;
