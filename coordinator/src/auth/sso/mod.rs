//! Verifies the ID tokens of the OIDC provider. Only `provider` performs I/O.

mod id_token;
#[cfg(test)]
mod id_token_tests;
pub(crate) mod provider;
mod ring_crypto;
