//! Handshake signature verification for custom rustls certificate verifiers.

/// Implements the signature methods of a `ServerCertVerifier` or `ClientCertVerifier` in the same
/// way as rustls's own verifiers, with the algorithms of the `ring` provider.
///
/// The signature proves that the peer has the private key of its certificate. Every verifier needs
/// this check, however it decides to trust the certificate.
#[macro_export]
macro_rules! verify_handshake_signatures {
    () => {
        $crate::verify_handshake_signatures!(verify_tls12_signature);
        $crate::verify_handshake_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            let provider = rustls::crypto::ring::default_provider();
            provider.signature_verification_algorithms.supported_schemes()
        }
    };
    ($verify:ident) => {
        fn $verify(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let provider = rustls::crypto::ring::default_provider();
            let algorithms = &provider.signature_verification_algorithms;
            rustls::crypto::$verify(message, certificate, signature, algorithms)
        }
    };
}
