//! Explains TLS errors about a certificate's validity period. The period is checked against the
//! local clock, so a wrong clock is the usual cause.

use std::error::Error;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

/// Finds the TLS error among the causes of an error.
pub fn find_tls_error<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e rustls::Error> {
    // `source` of an I/O error skips the error that it wraps.
    let cause = |error: &&'e (dyn Error + 'static)| match error.downcast_ref::<std::io::Error>() {
        Some(io) => io.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => (*error).source(),
    };
    std::iter::successors(Some(error), cause).find_map(|error| error.downcast_ref())
}

/// Explains an error that was caused by an expired or not yet valid certificate; `None` for any other error.
/// `certificate` names it, as in "the coordinator's certificate".
pub fn explain(error: &(dyn Error + 'static), certificate: &str) -> Option<String> {
    let rustls::Error::InvalidCertificate(error) = find_tls_error(error)? else { return None };
    match error {
        CertificateError::NotValidYetContext { time, not_before } => Some(format!(
            "the local clock is probably behind: it shows {}, and {certificate} is not valid until {}. \
             Correct this machine's clock",
            utc(*time),
            utc(*not_before)
        )),
        CertificateError::ExpiredContext { time, not_after } => Some(format!(
            "{certificate} has expired, or the local clock is ahead: it shows {}, and the certificate was \
             valid until {}. Correct this machine's clock, or renew the certificate",
            utc(*time),
            utc(*not_after)
        )),
        _ => None,
    }
}

fn utc(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX);
    time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}
