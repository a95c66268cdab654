//! RSA signatures and OAEP. Private keys are in PKCS #8 format, and public keys in SPKI format.
//!
//! A signature with a salt length is PSS, and one without is PKCS #1 v1.5.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{
    self, KeyPair, KeySize, OaepAlgorithm, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
    PrivateDecryptingKey, PublicEncryptingKey, RsaPssSaltLength,
};
use aws_lc_rs::signature::{self, VerificationAlgorithm};
use rquickjs::function::Func;
use rquickjs::{Object, Result};

use crate::worker::crypto::hash::Hash;
use crate::worker::text::Octets;

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("generateRsa", Func::from(generate_key))?;
    host.set("signRsa", Func::from(sign_data))?;
    host.set("verifyRsa", Func::from(verify_data))?;
    host.set("encryptRsa", Func::from(encrypt_data))?;
    host.set("decryptRsa", Func::from(decrypt_data))
}

fn generate_key(bits: u32) -> Option<Octets> {
    let size = match bits {
        2048 => KeySize::Rsa2048,
        3072 => KeySize::Rsa3072,
        4096 => KeySize::Rsa4096,
        _ => return None,
    };
    Some(Octets::copy(KeyPair::generate(size).ok()?.as_der().ok()?.as_ref()))
}

fn sign_data(hash: Hash, salt: Option<u16>, key: Octets, data: Octets) -> Option<Octets> {
    let padding = match (hash, salt) {
        (Hash::Sha1, _) => return None,
        (Hash::Sha256, None) => &signature::RSA_PKCS1_SHA256,
        (Hash::Sha384, None) => &signature::RSA_PKCS1_SHA384,
        (Hash::Sha512, None) => &signature::RSA_PKCS1_SHA512,
        (Hash::Sha256, Some(_)) => &signature::RSA_PSS_SHA256,
        (Hash::Sha384, Some(_)) => &signature::RSA_PSS_SHA384,
        (Hash::Sha512, Some(_)) => &signature::RSA_PSS_SHA512,
    };
    let padding = padding.copy_with_pss_salt_length(convert_salt(salt));
    let key = KeyPair::from_pkcs8(&key).ok()?;
    let mut output = vec![0; key.public_modulus_len()];
    key.sign_digest(&padding, &hash.digest(&data), &mut output).ok()?;
    Some(Octets(output))
}

fn verify_data(
    hash: Hash,
    salt: Option<u16>,
    key: Octets,
    data: Octets,
    signature: Octets,
) -> Option<bool> {
    let padding = match (hash, salt) {
        (Hash::Sha1, None) => &signature::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY,
        (Hash::Sha256, None) => &signature::RSA_PKCS1_2048_8192_SHA256,
        (Hash::Sha384, None) => &signature::RSA_PKCS1_2048_8192_SHA384,
        (Hash::Sha512, None) => &signature::RSA_PKCS1_2048_8192_SHA512,
        (Hash::Sha1, Some(_)) => return None,
        (Hash::Sha256, Some(_)) => &signature::RSA_PSS_2048_8192_SHA256,
        (Hash::Sha384, Some(_)) => &signature::RSA_PSS_2048_8192_SHA384,
        (Hash::Sha512, Some(_)) => &signature::RSA_PSS_2048_8192_SHA512,
    };
    let padding = padding.copy_with_pss_salt_length(convert_salt(salt));
    Some(padding.verify_sig(&key, &data, &signature).is_ok())
}

fn convert_salt(length: Option<u16>) -> RsaPssSaltLength {
    length.map(RsaPssSaltLength::Custom).unwrap_or_default()
}

fn find_oaep(hash: Hash) -> &'static OaepAlgorithm {
    match hash {
        Hash::Sha1 => &rsa::OAEP_SHA1_MGF1SHA1,
        Hash::Sha256 => &rsa::OAEP_SHA256_MGF1SHA256,
        Hash::Sha384 => &rsa::OAEP_SHA384_MGF1SHA384,
        Hash::Sha512 => &rsa::OAEP_SHA512_MGF1SHA512,
    }
}

fn encrypt_data(hash: Hash, key: Octets, data: Octets, label: Option<Octets>) -> Option<Octets> {
    let key = OaepPublicEncryptingKey::new(PublicEncryptingKey::from_der(&key).ok()?).ok()?;
    let mut output = vec![0; key.ciphertext_size()];
    key.encrypt(find_oaep(hash), &data, &mut output, label.as_deref()).ok().map(Octets::copy)
}

fn decrypt_data(hash: Hash, key: Octets, data: Octets, label: Option<Octets>) -> Option<Octets> {
    let key = OaepPrivateDecryptingKey::new(PrivateDecryptingKey::from_pkcs8(&key).ok()?).ok()?;
    let mut output = vec![0; key.min_output_size()];
    key.decrypt(find_oaep(hash), &data, &mut output, label.as_deref()).ok().map(Octets::copy)
}
