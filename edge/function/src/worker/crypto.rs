//! What `crypto.subtle` offers: digests, HMAC, and the signatures that tokens have.

use aws_lc_rs::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use aws_lc_rs::{constant_time, digest, hmac, rand};
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, Object, Result, TypedArray};

use crate::worker::text::octets;

type Bytes<'js> = TypedArray<'js, u8>;

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("digest", Func::from(hashed))?;
    host.set("hmac", Func::from(signed))?;
    host.set("equal", Func::from(equal))?;
    host.set("verify", Func::from(verified))?;
    host.set("random", Func::from(random))
}

fn unknown(ctx: &Ctx<'_>, name: &str) -> rquickjs::Error {
    Exception::throw_dom(ctx, "NotSupportedError", &format!("{name} is not supported"))
}

fn hashed<'js>(ctx: Ctx<'js>, name: String, data: String) -> Result<Bytes<'js>> {
    let algorithm = match name.as_str() {
        "SHA-1" => &digest::SHA1_FOR_LEGACY_USE_ONLY,
        "SHA-256" => &digest::SHA256,
        "SHA-384" => &digest::SHA384,
        "SHA-512" => &digest::SHA512,
        _ => return Err(unknown(&ctx, &name)),
    };
    let hash = digest::digest(algorithm, &octets(&ctx, &data)?);
    TypedArray::new_copy(ctx, hash.as_ref())
}

fn signed<'js>(ctx: Ctx<'js>, name: String, key: String, data: String) -> Result<Bytes<'js>> {
    let algorithm = match name.as_str() {
        "SHA-1" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        "SHA-256" => hmac::HMAC_SHA256,
        "SHA-384" => hmac::HMAC_SHA384,
        "SHA-512" => hmac::HMAC_SHA512,
        _ => return Err(unknown(&ctx, &name)),
    };
    let key = hmac::Key::new(algorithm, &octets(&ctx, &key)?);
    TypedArray::new_copy(ctx.clone(), hmac::sign(&key, &octets(&ctx, &data)?).as_ref())
}

/// Does not say by its time how much is equal.
fn equal(ctx: Ctx<'_>, one: String, other: String) -> Result<bool> {
    Ok(constant_time::verify_slices_are_equal(&octets(&ctx, &one)?, &octets(&ctx, &other)?).is_ok())
}

/// Whether a signature is right. A key of RSA may have two parts, modulus and exponent.
fn verified(
    ctx: Ctx<'_>,
    name: String,
    key: Vec<String>,
    signature: String,
    data: String,
) -> Result<bool> {
    let key: Vec<Vec<u8>> = key.iter().map(|part| octets(&ctx, part)).collect::<Result<_>>()?;
    let (signature, data) = (octets(&ctx, &signature)?, octets(&ctx, &data)?);
    if let Some(algorithm) = rsa(&name) {
        let result = match key.as_slice() {
            [n, e] => RsaPublicKeyComponents { n, e }.verify(algorithm, &data, &signature),
            _ => UnparsedPublicKey::new(algorithm, key.concat()).verify(&data, &signature),
        };
        return Ok(result.is_ok());
    }
    let algorithm: &'static dyn VerificationAlgorithm = match name.as_str() {
        "ECDSA P-256 SHA-256" => &signature::ECDSA_P256_SHA256_FIXED,
        "ECDSA P-384 SHA-384" => &signature::ECDSA_P384_SHA384_FIXED,
        "Ed25519" => &signature::ED25519,
        _ => return Err(unknown(&ctx, &name)),
    };
    Ok(UnparsedPublicKey::new(algorithm, key.concat()).verify(&data, &signature).is_ok())
}

fn rsa(name: &str) -> Option<&'static RsaParameters> {
    Some(match name {
        "RSASSA-PKCS1-v1_5 SHA-256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RSASSA-PKCS1-v1_5 SHA-384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RSASSA-PKCS1-v1_5 SHA-512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "RSA-PSS SHA-256" => &signature::RSA_PSS_2048_8192_SHA256,
        "RSA-PSS SHA-384" => &signature::RSA_PSS_2048_8192_SHA384,
        "RSA-PSS SHA-512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

fn random<'js>(ctx: Ctx<'js>, length: usize) -> Result<Bytes<'js>> {
    let mut bytes = vec![0; length.min(MAX_RANDOM)];
    rand::fill(&mut bytes)
        .map_err(|_unspecified| Exception::throw_internal(&ctx, "no random numbers"))?;
    TypedArray::new_copy(ctx, bytes)
}

/// That of the standard.
const MAX_RANDOM: usize = 65_536;
