//! ECDSA, ECDH, Ed25519 and X25519. A private key is a scalar or seed, and a public key a point.

use aws_lc_rs::agreement::{self, PrivateKey};
use aws_lc_rs::digest::{self, Digest};
use aws_lc_rs::encoding::{AsBigEndian, AsDer, EcPrivateKeyBin, Pkcs8V1Der};
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey,
    UnparsedPublicKey,
};
use rquickjs::function::Func;
use rquickjs::{Object, Result};

use crate::worker::crypto::hash::Hash;
use crate::worker::text::Octets;

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("generateScalar", Func::from(generate_scalar))?;
    host.set("computePoint", Func::from(compute_point))?;
    host.set("checkPoint", Func::from(check_point))?;
    host.set("agree", Func::from(derive_secret))?;
    host.set("signEcdsa", Func::from(sign_ecdsa))?;
    host.set("verifyEcdsa", Func::from(verify_ecdsa))?;
    host.set("signEd25519", Func::from(sign_ed25519))?;
    host.set("verifyEd25519", Func::from(verify_ed25519))
}

fn find_curve(name: &str) -> Option<&'static agreement::Algorithm> {
    match name {
        "P-256" => Some(&agreement::ECDH_P256),
        "P-384" => Some(&agreement::ECDH_P384),
        "P-521" => Some(&agreement::ECDH_P521),
        "X25519" => Some(&agreement::X25519),
        _ => None,
    }
}

struct Ecdsa {
    signing: &'static EcdsaSigningAlgorithm,
    digest: &'static digest::Algorithm,
}

impl Ecdsa {
    fn find(curve: &str) -> Option<Self> {
        let (signing, digest) = match curve {
            "P-256" => (&signature::ECDSA_P256_SHA256_FIXED_SIGNING, &digest::SHA256),
            "P-384" => (&signature::ECDSA_P384_SHA384_FIXED_SIGNING, &digest::SHA384),
            "P-521" => (&signature::ECDSA_P521_SHA512_FIXED_SIGNING, &digest::SHA512),
            _ => return None,
        };
        Some(Self { signing, digest })
    }

    fn parse_point(&self, point: &[u8]) -> Option<ParsedPublicKey> {
        ParsedPublicKey::new(&**self.signing, point).ok()
    }

    /// The library ties each curve to one hash. ECDSA reads the leftmost bits of a digest as a number, so cutting
    /// another digest to that size, or padding it on the left, gives the same signature (FIPS 186-5, 6.4.1).
    fn fit_digest(&self, hash: Hash, data: &[u8]) -> Option<Digest> {
        let digest = hash.digest(data);
        let length = self.digest.output_len();
        let mut fitted = vec![0; length.saturating_sub(digest.as_ref().len())];
        fitted.extend(digest.as_ref().iter().take(length));
        Digest::import_less_safe(&fitted, self.digest).ok()
    }
}

fn load_private(curve: &str, scalar: &[u8]) -> Option<PrivateKey> {
    PrivateKey::from_private_key(find_curve(curve)?, scalar).ok()
}

fn generate_scalar(curve: String) -> Option<Octets> {
    let key = PrivateKey::generate(find_curve(&curve)?).ok()?;
    let scalar: EcPrivateKeyBin<'_> = key.as_be_bytes().ok()?;
    Some(Octets::copy(scalar.as_ref()))
}

fn compute_point(curve: String, private: Octets) -> Option<Octets> {
    if curve == "Ed25519" {
        return Some(Octets::copy(
            Ed25519KeyPair::from_seed_unchecked(&private).ok()?.public_key(),
        ));
    }
    load_private(&curve, &private)?.compute_public_key().ok().map(Octets::copy)
}

/// The point in SPKI format and uncompressed, if it is on the curve.
fn check_point(curve: String, point: Octets) -> Option<Octets> {
    Some(Octets::copy(Ecdsa::find(&curve)?.parse_point(&point)?.as_der().ok()?.as_ref()))
}

fn derive_secret(curve: String, private: Octets, point: Octets) -> Option<Octets> {
    let key = load_private(&curve, &private)?;
    let peer = agreement::UnparsedPublicKey::new(key.algorithm(), &*point);
    agreement::agree(&key, peer, (), |secret| Ok(Octets::copy(secret))).ok()
}

fn sign_ecdsa(curve: String, hash: Hash, scalar: Octets, data: Octets) -> Option<Octets> {
    let ecdsa = Ecdsa::find(&curve)?;
    let pkcs8: Pkcs8V1Der<'_> = load_private(&curve, &scalar)?.as_der().ok()?;
    let key = EcdsaKeyPair::from_pkcs8(ecdsa.signing, pkcs8.as_ref()).ok()?;
    key.sign_digest(&ecdsa.fit_digest(hash, &data)?).ok().map(Octets::copy)
}

fn verify_ecdsa(
    curve: String,
    hash: Hash,
    point: Octets,
    data: Octets,
    signature: Octets,
) -> Option<bool> {
    let ecdsa = Ecdsa::find(&curve)?;
    let digest = ecdsa.fit_digest(hash, &data)?;
    Some(ecdsa.parse_point(&point)?.verify_digest_sig(&digest, &signature).is_ok())
}

fn sign_ed25519(seed: Octets, data: Octets) -> Option<Octets> {
    Ed25519KeyPair::from_seed_unchecked(&seed).ok()?.try_sign(&data).ok().map(Octets::copy)
}

fn verify_ed25519(point: Octets, data: Octets, signature: Octets) -> bool {
    UnparsedPublicKey::new(&signature::ED25519, &*point).verify(&data, &signature).is_ok()
}
