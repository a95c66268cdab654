//! The crypto provider for rustls.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// The provider is passed explicitly: a process-wide default would panic as soon as a dependency
/// adds a second crypto library.
///
/// By default the library prefers P-384 to X25519. Clients that send an X25519 key share, as
/// OpenSSL does, would then need another round trip, and a handshake would take several times the
/// CPU time.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..aws_lc_rs::default_provider() })
}
