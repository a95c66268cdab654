//! What can be wrong with certificates, keys and authorities.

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
        /// Why not.
        source: io::Error,
    },
    /// Other accounts can read a key.
    #[error("other accounts can read the key {path}: chmod 600 {path}")]
    Exposed {
        /// The file.
        path: PathBuf,
    },
    /// What is wrong with the content of a file.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// What.
        source: Box<TlsError>,
    },
    /// Clients refuse the certificate, since its time is over.
    #[error("the certificate expired on {0}")]
    Expired(String),
    /// Clients refuse the certificate, since its time has not come.
    #[error("the certificate is not valid before {0}: is the clock of this machine right?")]
    NotYetValid(String),
    /// The secrets of session tickets cannot be read.
    #[error("not a valid file of session ticket keys")]
    Secrets,
    /// A file cannot be written.
    #[error("cannot write {path}: {source}")]
    Write {
        /// The file.
        path: PathBuf,
        /// Why not.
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
        /// The number of its `BEGIN` line, from 1.
        line: usize,
        /// What is wrong with it.
        problem: String,
    },
    /// A PEM file has only blocks of another type.
    #[error("no {wanted}: the file has `BEGIN {found}` instead")]
    OtherBlock {
        /// What the file should have.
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
        /// Its number, from 1.
        number: usize,
        /// What the parser says.
        reason: String,
    },
    /// The certificate belongs to another key.
    #[error("the private key belongs to another certificate")]
    OtherKey,
    /// The certificate has no names.
    #[error("the certificate names no host (it has no subject alternative names)")]
    NoNames,
    /// A name that no certificate can have.
    #[error("not a host name: {0}")]
    Name(String),
    /// No authority is known.
    #[error("no root certificates: neither in the system nor in a file")]
    NoRoots,
    /// rustls refuses it.
    #[error("{0}")]
    Tls(#[from] rustls::Error),
    /// The authority cannot make a certificate.
    #[error("cannot create a certificate: {0}")]
    Make(#[from] rcgen::Error),
    /// No certificate can be checked with these authorities.
    #[error("cannot verify certificates with these CAs: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// Why a value cannot be sealed or opened. Contains no secret.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The file cannot be read, or other accounts can read it.
    #[error(transparent)]
    File(#[from] TlsError),
    /// The file has no usable secret.
    #[error("{path}: {rule}")]
    Secret {
        /// The file.
        path: PathBuf,
        /// The rule that it breaks.
        rule: String,
    },
    /// Another secret sealed the value.
    #[error(
        "{name} was encrypted by a node with a different encryption_key_file: its key has the \
         fingerprint {found}, and {path} has {own}; give all nodes the same file"
    )]
    Other {
        /// The name of the value.
        name: String,
        /// The fingerprint of the secret that sealed it.
        found: String,
        /// The file of this node.
        path: PathBuf,
        /// The fingerprints of its secrets.
        own: String,
    },
    /// The value was changed, or belongs to another name.
    #[error("{name} is damaged: it cannot be decrypted with its key")]
    Damaged {
        /// The name of the value.
        name: String,
    },
    /// A sealed text of a site cannot be opened.
    #[error(
        "{place} of site {site} was encrypted for another setting or site, or was modified: write \
         the secret in plain text"
    )]
    Misplaced {
        /// The site.
        site: String,
        /// The secret in it.
        place: String,
    },
    /// This node cannot open the secrets of sites.
    #[error(
        "site {site} has encrypted secrets, and this node has no encryption_key_file: use the file \
         of the control replicas"
    )]
    NoFile {
        /// The site.
        site: String,
    },
    /// The system has no random numbers.
    #[error("no random numbers to encrypt {name}")]
    NoRandom {
        /// The name of the value.
        name: String,
    },
}
