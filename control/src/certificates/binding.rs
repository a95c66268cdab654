//! Registers an account with external account binding (RFC 8555 §7.3.4).
//!
//! instant-acme binds only a key that it generates during the request. Many CAs accept a binding once, so a
//! leader that died before storing that key would lose the account. This binds a key that is already stored.

use std::path::Path;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{Method, Request};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use meridian_control_node::tokens::read_secret;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Max attempts while the CA rejects the nonce (RFC 8555 §6.5).
const MAX_ATTEMPTS: u32 = 3;

/// The external account credentials that the CA issued to its customer.
pub(crate) struct AccountBinding {
    pub(crate) key_id: String,
    pub(crate) key: hmac::Key,
}

/// Reads an HMAC key in base64url, or in base64 as some CAs show it. Blocks.
pub(crate) fn read_hmac_key(file: &Path) -> Result<hmac::Key, String> {
    let text = read_secret(file)?.trim_end_matches('=').replace('+', "-").replace('/', "_");
    let key = URL_SAFE_NO_PAD.decode(text);
    let key = key.map_err(|_may_leak_key| "must contain the HMAC key from the CA, in base64url")?;
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &key))
}

impl AccountBinding {
    /// Creates the ACME account for the key `pkcs8`. Idempotent.
    pub(crate) async fn register(
        &self,
        http: &dyn HttpClient,
        directory: &str,
        pkcs8: &[u8],
        contact: Option<&str>,
    ) -> Result<(), Error> {
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8)
            .map_err(|_rejected| Error::KeyRejected)?;
        let urls: Value = read_json(send(http, Method::GET, directory, Vec::new()).await?).await?;
        let find_url = |name| urls.get(name).and_then(Value::as_str).ok_or("invalid directory");
        let nonce_url = find_url("newNonce")?;
        let url = find_url("newAccount")?;
        let jwk = encode_jwk(&key)?;
        let header = json!({"alg": "HS256", "kid": self.key_id, "url": url});
        let binding = sign_jws(&header, &jwk, |input| Ok(hmac::sign(&self.key, input)))?;
        let payload = json!({"termsOfServiceAgreed": true, "contact": contact.as_slice(),
            "externalAccountBinding": binding});
        let mut attempt = 1;
        loop {
            let headers = send(http, Method::HEAD, nonce_url, Vec::new()).await?.parts.headers;
            let nonce = headers.get("replay-nonce").and_then(|nonce| nonce.to_str().ok());
            let nonce = nonce.ok_or("the CA sent no nonce")?;
            let header = json!({"alg": "ES256", "jwk": jwk, "nonce": nonce, "url": url});
            let sign = |input: &[u8]| key.sign(&SystemRandom::new(), input).or(Err(Error::Crypto));
            let body = sign_jws(&header, &payload, sign)?.to_string().into_bytes();
            let response = send(http, Method::POST, url, body).await?;
            if response.parts.status.is_success() {
                return Ok(());
            }
            let problem: Problem = read_json(response).await?;
            let is_nonce = problem.r#type.as_ref().is_some_and(|kind| kind.ends_with(":badNonce"));
            if !is_nonce || attempt == MAX_ATTEMPTS {
                return Err(Error::Api(problem));
            }
            attempt += 1;
        }
    }
}

/// The public key as a JWK (RFC 7518 §6.2.1).
fn encode_jwk(key: &EcdsaKeyPair) -> Result<Value, Error> {
    let point = key.public_key().as_ref().get(1..); // skip the tag of an uncompressed point
    let (x, y) = point.and_then(|point| point.split_at_checked(32)).ok_or(Error::KeyRejected)?;
    let [x, y] = [x, y].map(|part| URL_SAFE_NO_PAD.encode(part));
    Ok(json!({"crv": "P-256", "kty": "EC", "x": x, "y": y}))
}

/// A flattened JWS (RFC 7515 §7.2.2).
fn sign_jws<S: AsRef<[u8]>>(
    header: &Value,
    payload: &Value,
    sign: impl FnOnce(&[u8]) -> Result<S, Error>,
) -> Result<Value, Error> {
    let [header, payload] = [header, payload].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let signature = URL_SAFE_NO_PAD.encode(sign(format!("{header}.{payload}").as_bytes())?);
    Ok(json!({"protected": header, "payload": payload, "signature": signature}))
}

async fn send(
    http: &dyn HttpClient,
    method: Method,
    url: &str,
    body: Vec<u8>,
) -> Result<BytesResponse, Error> {
    let agent = concat!("meridian/", env!("CARGO_PKG_VERSION"));
    let mut request = Request::builder().method(method).uri(url).header(USER_AGENT, agent);
    if !body.is_empty() {
        request = request.header(CONTENT_TYPE, "application/jose+json");
    }
    let request = request.body(BodyWrapper::from(body))?;
    http.request(request).await
}

async fn read_json<T: DeserializeOwned>(mut response: BytesResponse) -> Result<T, Error> {
    let body = response.body.into_bytes().await.map_err(Error::Other)?;
    Ok(serde_json::from_slice(&body)?)
}
