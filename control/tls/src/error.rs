//! Errors of certificates, keys and CAs.

use std::io;
use std::path::PathBuf;

/// Why a certificate, a key or a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Other users can read a key file.
    #[error("other accounts can read the key {path}: chmod 600 {path}")]
    Exposed {
        /// The file.
        path: PathBuf,
    },
    /// The content of a file is invalid.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: Box<TlsError>,
    },
    /// The certificate has expired.
    #[error("the certificate expired on {0}")]
    Expired(String),
    /// The certificate of the issuing CA has expired.
    #[error("the certificate of the issuing CA expired on {0}")]
    IssuerExpired(String),
    /// The certificate is not valid yet.
    #[error("the certificate is not valid before {0}: is the clock of this machine right?")]
    NotYetValid(String),
    /// The file with the session ticket keys is invalid.
    #[error("not a valid file of session ticket keys")]
    TicketKeys,
    /// A file cannot be written.
    #[error("cannot write {path}: {source}")]
    Write {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// There is no certificate in the text.
    #[error("no certificate: a PEM file has a line `-----BEGIN CERTIFICATE-----`")]
    NoCertificate,
    /// There is no private key in the text.
    #[error("no private key: a PEM file has a line like `-----BEGIN PRIVATE KEY-----`")]
    NoKey,
    /// The key needs a password.
    #[error(
        "the private key is encrypted: save it without a password (openssl pkey -in KEY -out NEW)"
    )]
    Encrypted,
    /// A PEM block is damaged.
    #[error("line {line}: {problem}")]
    Pem {
        /// The line number of the block's `BEGIN` line, from 1.
        line: usize,
        /// A description of the damage.
        problem: String,
    },
    /// A PEM file has only blocks of another type.
    #[error("no {wanted}: the file has `BEGIN {found}` instead")]
    WrongBlock {
        /// The expected kind of block.
        wanted: &'static str,
        /// The label of its first block.
        found: String,
    },
    /// The file is binary.
    #[error(
        "the file is DER or PKCS #12, not PEM: convert it with `openssl x509 -inform der`, \
         `openssl pkey -inform der` or `openssl pkcs12 -nodes`"
    )]
    Binary,
    /// A certificate is damaged.
    #[error("certificate {number} of the chain is not readable: {reason}")]
    Certificate {
        /// The certificate's position in the chain, from 1.
        number: usize,
        /// The parser's message.
        reason: String,
    },
    /// The certificate belongs to another key.
    #[error("the private key belongs to another certificate")]
    KeyMismatch,
    /// The certificate has no names.
    #[error("the certificate names no host (it has no subject alternative names)")]
    NoNames,
    /// A name that no certificate can have.
    #[error("not a host name: {0}")]
    Name(String),
    /// There are no root certificates.
    #[error("no root certificates: neither in the system nor in a file")]
    NoRoots,
    /// An error from rustls.
    #[error("{0}")]
    Tls(#[from] rustls::Error),
    /// The CA cannot issue a certificate.
    #[error("cannot create a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    /// No verifier can be built from these CAs.
    #[error("cannot verify certificates with these CAs: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// Why a value cannot be encrypted or decrypted. Contains no secret.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    /// The file cannot be read, or other accounts can read it.
    #[error(transparent)]
    File(#[from] TlsError),
    /// The file has no usable key.
    #[error("{path}: {rule}")]
    InvalidKeyFile {
        /// The file.
        path: PathBuf,
        /// The rule that it breaks.
        rule: String,
    },
    /// The value was encrypted with another key.
    #[error(
        "{name} was encrypted by a node with a different encryption_key_file: its key has the \
         fingerprint {found}, and {path} has {own}; give all nodes the same file"
    )]
    UnknownKey {
        /// The name of the value.
        name: String,
        /// The fingerprint of the key that encrypted it.
        found: String,
        /// The file of this node.
        path: PathBuf,
        /// The fingerprints of this node's keys.
        own: String,
    },
    /// The value was changed, or belongs to another name.
    #[error("{name} is damaged: it cannot be decrypted with its key")]
    Corrupt {
        /// The name of the value.
        name: String,
    },
    /// An encrypted secret of a site cannot be decrypted at this setting.
    #[error(
        "{place} of site {site} was encrypted for another setting or site, or was modified: write \
         the secret in plain text"
    )]
    Misplaced {
        /// The site.
        site: String,
        /// The setting that contains the secret.
        place: String,
    },
    /// This node has no key file to decrypt the secrets of sites.
    #[error(
        "site {site} has encrypted secrets, and this node has no encryption_key_file: use the file \
         of the control replicas"
    )]
    NoKeyFile {
        /// The site.
        site: String,
    },
    /// The system's random number generator failed.
    #[error("no random numbers to encrypt {name}")]
    NoRandom {
        /// The name of the value.
        name: String,
    },
}
