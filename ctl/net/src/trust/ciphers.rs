// SPDX-License-Identifier: GPL-2.0
//! The choice of the TLS cipher suite: AES-GCM if both hosts have instructions for it, and otherwise ChaCha20-Poly1305,
//! which is several times as fast in software.

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::CryptoProvider;
use rustls::CipherSuite;

/// Returns whether this CPU accelerates both halves of AES-GCM.
pub(crate) fn has_fast_aes() -> bool {
    is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq")
}

/// Returns the provider with its cipher suites in this host's order of preference. A server without `fast_aes` has to
/// enforce that order; one with it follows the client's.
pub(crate) fn provider(fast_aes: bool) -> CryptoProvider {
    let mut provider = default_provider();
    provider.cipher_suites.sort_by_key(|suite| {
        (suite.suite() == CipherSuite::TLS13_CHACHA20_POLY1305_SHA256) == fast_aes
    });
    provider
}
