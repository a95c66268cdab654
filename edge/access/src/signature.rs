//! Creates and verifies signed URLs and cookies.
//!
//! A signature is `expires=SECONDS[~address=NETWORK][~prefix=PREFIX]~mac=MAC`. The last part is the
//! HMAC-SHA-256, in hex, of the text before `~mac=`. Without a prefix, `~path=TARGET` with the
//! URL's path and query is appended to that text, so the signature is valid for one URL.
//! `deploy/manual/guides/authentication.md` documents this for signers.
//!
//! # Invariants
//! - Claims are checked only after the MAC, so a forger learns only that the signature is invalid.
//! - A prefix must match every interpretation of the path ([`Interpretations`]).
//! - No `Debug` output here contains a secret.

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

use crate::interpretations::{Interpretations, decode_lowercase};
use crate::target::join_query;

/// Separates the claims from the MAC.
const MAC_PREFIX: &str = "~mac=";
/// Max signatures checked per request: browsers send one cookie for each matching cookie path.
const MAX_SIGNATURES: usize = 8;

/// Why a signature check rejects a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignatureError {
    /// The request has no signature.
    Unsigned,
    /// The signature was made with an unknown key, or for another URL.
    Invalid,
    /// The path is outside the signed prefix.
    OtherPath,
    /// The signature is for another address.
    OtherAddress,
    /// The signature has expired.
    Expired,
    /// The request's method is not safe.
    Method,
}

impl SignatureError {
    /// The error code in problem responses and metrics.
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

/// The message for the user of the URL.
impl fmt::Display for SignatureError {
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

/// The parts of a request that a signature is checked against.
#[derive(Debug, Clone, Copy)]
pub struct SignedRequest<'a> {
    /// Whether the request method is safe (RFC 9110 §9.2.1).
    pub is_safe: bool,
    /// The spellings of the path and query that a signer may have used.
    pub targets: &'a [String],
    /// The path normalised as in cache keys.
    pub normalized: &'a str,
    /// The client's address.
    pub address: IpAddr,
    /// Time since the Unix epoch.
    pub now: Duration,
}

/// The signed URL settings of a rule.
#[derive(Debug)]
pub struct SignaturePolicy {
    /// The accepted keys.
    pub keys: SigningKeys,
    /// The query parameter with the signature.
    pub parameter: String,
    /// The cookie with the signature.
    pub cookie: Option<String>,
    /// How long a signature is still accepted after it expires.
    pub leeway: Duration,
}

impl SignaturePolicy {
    /// Compiles a validated config. `None` cancels the settings of earlier rules.
    pub fn new(config: &Config) -> Option<Self> {
        let Config { keys, parameter, cookie, leeway, is_blank: _ } = config;
        let parameter = parameter.clone();
        let cookie = cookie.clone();
        let leeway = leeway.get();
        let keys = SigningKeys::new(keys.iter().map(String::as_str));
        (!config.is_open()).then_some(Self { keys, parameter, cookie, leeway })
    }

    /// Checks that one of the signatures allows the request.
    ///
    /// # Errors
    /// Why it is rejected. With several signatures, the error of the first.
    pub fn check(
        &self,
        signatures: &[String],
        request: &SignedRequest<'_>,
    ) -> Result<(), SignatureError> {
        let verify = |text: &String| self.keys.check(text, request, self.leeway);
        let mut first_error = None;
        for result in signatures.iter().take(MAX_SIGNATURES).map(verify) {
            match result {
                Ok(_) if request.is_safe => return Ok(()),
                Ok(_) => return Err(SignatureError::Method),
                Err(why) => first_error = first_error.or(Some(why)),
            }
        }
        Err(first_error.unwrap_or(SignatureError::Unsigned))
    }
}

/// The signing keys of a site. A signature by any of them is valid.
pub struct SigningKeys(Box<[hmac::Key]>);

impl fmt::Debug for SigningKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

impl SigningKeys {
    /// Creates the keys from their secrets.
    pub fn new<'s>(secrets: impl IntoIterator<Item = &'s str>) -> Self {
        Self(secrets.into_iter().map(hmac_key).collect())
    }

    /// Signs `grant` with the first key. `None`: there is no key.
    pub fn sign(&self, grant: &Grant<'_>) -> Option<String> {
        self.0.first().map(|key| sign_with_key(key, grant))
    }

    /// Verifies a signature, and returns the 1-based number of the key that made it. `leeway` is
    /// how long an expired signature is still accepted, because clocks differ.
    ///
    /// # Errors
    /// Why it is rejected.
    pub fn check(
        &self,
        text: &str,
        request: &SignedRequest<'_>,
        leeway: Duration,
    ) -> Result<usize, SignatureError> {
        let text = decode_if_escaped(text);
        let signature = Signature::parse(&text).ok_or(SignatureError::Invalid)?;
        let key_number = self.find_signer(&signature, request).ok_or(SignatureError::Invalid)?;
        if let Some(prefix) = signature.prefix
            && !is_under_prefix(prefix, request.normalized)
        {
            return Err(SignatureError::OtherPath);
        }
        if signature.address.is_some_and(|network| !network.contains(request.address)) {
            return Err(SignatureError::OtherAddress);
        }
        let end = Duration::from_secs(signature.expires).saturating_add(leeway);
        if request.now > end { Err(SignatureError::Expired) } else { Ok(key_number) }
    }

    fn find_signer(&self, signature: &Signature<'_>, request: &SignedRequest<'_>) -> Option<usize> {
        let find_key = |text: &str| {
            let has_signed =
                |key: &hmac::Key| hmac::verify(key, text.as_bytes(), &signature.mac).is_ok();
            self.0.iter().position(has_signed).map(|at| at + 1)
        };
        if signature.prefix.is_some() {
            return find_key(signature.claims);
        }
        request.targets.iter().find_map(|target| find_key(&with_path(signature.claims, target)))
    }
}

/// The parts of a signature.
struct Signature<'t> {
    /// The signed text before the MAC.
    claims: &'t str,
    expires: u64,
    address: Option<Network>,
    prefix: Option<&'t str>,
    mac: [u8; 32],
}

impl<'t> Signature<'t> {
    fn parse(text: &'t str) -> Option<Self> {
        let (claims, mac) = text.rsplit_once(MAC_PREFIX)?;
        let (head, prefix) = split_optional(claims, "~prefix=");
        let (head, address) = split_optional(head, "~address=");
        let address = address.map(str::parse).transpose().ok()?;
        let expires = head.strip_prefix("expires=")?.parse().ok()?;
        Some(Self { claims, expires, address, prefix, mac: decode_mac(mac)? })
    }
}

fn split_optional<'t>(text: &'t str, name: &str) -> (&'t str, Option<&'t str>) {
    text.split_once(name).map_or((text, None), |(before, value)| (before, Some(value)))
}

/// Decodes 64 hex digits.
fn decode_mac(digits: &str) -> Option<[u8; 32]> {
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

/// Undoes the percent-encoding that frameworks apply to parameters. They always encode `=`, so text
/// that contains one is not encoded.
fn decode_if_escaped(text: &str) -> Cow<'_, str> {
    if text.contains('=') { text.into() } else { percent_decode_str(text).decode_utf8_lossy() }
}

/// Whether the path and all its interpretations start with `prefix`.
fn is_under_prefix(prefix: &str, normalized: &str) -> bool {
    let mut path = percent_decode(normalized.as_bytes());
    let begins = percent_decode(prefix.as_bytes()).all(|byte| path.next() == Some(byte));
    let prefix = decode_lowercase(prefix);
    begins && Interpretations::new(normalized).all(|reading| reading.starts_with(&prefix))
}

fn hmac_key(secret: &str) -> hmac::Key {
    hmac::Key::new(HMAC_SHA256, secret.as_bytes())
}

fn with_path(claims: &str, path: &str) -> String {
    format!("{claims}~path={path}")
}

/// The access that a signature grants.
#[derive(Debug, Clone)]
pub struct Grant<'g> {
    /// The path and query, or a path prefix.
    pub path: &'g str,
    /// Whether `path` is a prefix.
    pub is_prefix: bool,
    /// The expiry, in Unix seconds.
    pub expires: u64,
    /// The client's address or network. `None` allows all clients.
    pub address: Option<&'g str>,
}

/// Signs `grant` with the key that has this secret.
pub fn sign(secret: &str, grant: &Grant<'_>) -> String {
    sign_with_key(&hmac_key(secret), grant)
}

fn sign_with_key(key: &hmac::Key, grant: &Grant<'_>) -> String {
    let Grant { path, is_prefix, expires, address } = grant;
    let address = address.map(|address| format!("~address={address}")).unwrap_or_default();
    let mut claims = format!("expires={expires}{address}");
    if *is_prefix {
        claims = format!("{claims}~prefix={path}");
    }
    let text = if *is_prefix { Cow::from(&claims) } else { with_path(&claims, path).into() };
    let mac = hmac::sign(key, text.as_bytes());
    let digits = hex::encode(mac.as_ref());
    format!("{claims}{MAC_PREFIX}{digits}")
}

/// Returns the first signature in `query`, and the query without any signatures. `None` if it has
/// none.
pub fn extract_from_query<'q>(query: &'q str, name: &str) -> Option<(&'q str, Option<String>)> {
    let value = |pair: &'q str| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let is_match = key == name || key.contains('%') && percent_decode_str(key).eq(name.bytes());
        is_match.then_some(value)
    };
    let signature = query.split('&').find_map(value)?;
    let others: Vec<&str> = query.split('&').filter(|pair| value(pair).is_none()).collect();
    Some((signature, (!others.is_empty()).then(|| others.join("&"))))
}

/// The path and query without the parameter `name`, as they are signed.
pub fn remove_parameter(target: &str, name: &str) -> String {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let rest = extract_from_query(query, name).map_or(Some(query.to_owned()), |(_, rest)| rest);
    join_query(path, rest.as_deref().filter(|rest| !rest.is_empty()))
}

/// Returns the signatures in a `Cookie` line, and the rest of the line. `None` if it has none.
pub fn extract_from_cookies<'c>(line: &'c str, name: &str) -> Option<(Vec<&'c str>, String)> {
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
