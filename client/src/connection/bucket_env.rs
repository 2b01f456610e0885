//! Builds the settings of a bucket from its URL and the environment variables of the provider's
//! tools, for commands that have no config file.

use std::collections::BTreeMap;
use std::path::Path;

use proto::input_file::InputLimit;
use proto_types::Code;
use storage_bucket::BucketSettings;

use crate::{Error, Result};

/// Names a PEM file with the CA of an S3 endpoint, as in the AWS CLI.
const CA_VARIABLE: &str = "AWS_CA_BUNDLE";

/// Returns the validated settings for `url`, from the environment of this process.
pub(crate) fn settings(url: &str) -> Result<BucketSettings> {
    let text = |value: std::ffi::OsString| value.into_string().ok();
    let all = std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?)));
    settings_from(url, all.collect())
}

fn settings_from(url: &str, mut variables: BTreeMap<String, String>) -> Result<BucketSettings> {
    let ca = variables.remove(CA_VARIABLE).filter(|it| !it.is_empty() && url.starts_with("s3:"));
    let read = |path: String| {
        let pem = InputLimit::PEM.read(Path::new(&path));
        pem.map_err(|error| Error::io("read", Path::new(&path), &error).during(CA_VARIABLE))
    };
    let options = BucketSettings::options_from_env(url, variables.into_iter());
    let settings = BucketSettings {
        url: url.to_owned(),
        // The providers' tools also accept such an endpoint, and backups are encrypted and signed.
        allow_http: options.iter().any(|(name, it)| is_address(name) && it.starts_with("http://")),
        ca_pem: ca.map(read).transpose()?.map(|pem| pem.to_vec()),
        options,
        ..BucketSettings::default()
    };
    match settings.check() {
        Ok(()) => Ok(settings),
        Err(error) => Err(invalid(&settings, &error)),
    }
}

/// Returns the endpoint that the environment sets for the bucket at `url`.
#[cfg(feature = "server")]
pub(crate) fn endpoint(url: &str) -> Option<String> {
    let mut options = settings(url).ok()?.options.into_iter();
    options.find(|(name, _)| is_address(name)).map(|(_, address)| address)
}

fn is_address(variable: &str) -> bool {
    variable.contains("ENDPOINT") || variable.ends_with("BASE_URL")
}

/// Returns the error for settings that cannot be used.
pub(crate) fn invalid(settings: &BucketSettings, cause: &dyn std::error::Error) -> Error {
    let error = Error::new(Code::InvalidConfig, format!("cannot open the bucket: {cause}"));
    match settings.options.contains_key("AWS_PROFILE") {
        true => error.with_remedy(
            "to use a profile, first run `eval \"$(aws configure export-credentials --format env)\"`",
        ),
        false => error,
    }
}

/// Returns the remedy for a failed request.
pub(crate) fn remedy(settings: &BucketSettings) -> String {
    let (credentials, address) = match settings.url.split_once("://") {
        Some(("s3", _)) => (
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            "AWS_REGION, and for another store than AWS, AWS_ENDPOINT_URL and AWS_CA_BUNDLE",
        ),
        Some(("gs", _)) => ("GOOGLE_SERVICE_ACCOUNT", "the bucket's name"),
        Some(("az", _)) => ("AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCOUNT_NAME"),
        _ => return "check that the directory is mounted, and that you can read it".to_owned(),
    };
    let is_location = |name: &String| {
        is_address(name) || name.ends_with("REGION") || name.ends_with("ACCOUNT_NAME")
    };
    match settings.options.keys().all(is_location) {
        true => format!(
            "the environment has no credentials, so this machine's cloud identity was tried: set \
             {credentials}. Also check {address}"
        ),
        false => format!("check {credentials}. Also check {address}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only builds settings, so that no store or credential provider is contacted.
    fn from(url: &str, variables: &[(&str, &str)]) -> Result<BucketSettings> {
        settings_from(url, variables.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect())
    }

    #[test]
    fn only_an_http_endpoint_allows_http() {
        for (url, name, value, expected) in [
            ("s3://b", "AWS_ENDPOINT_URL", "http://127.0.0.1:9", true),
            ("s3://b", "AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9", true),
            ("s3://b", "AWS_ENDPOINT_URL", "https://127.0.0.1:9", false),
            ("gs://b", "AWS_ENDPOINT_URL", "http://127.0.0.1:9", false),
            ("gs://b", "GOOGLE_BASE_URL", "http://127.0.0.1:9", true),
            ("az://b", "AZURE_STORAGE_ENDPOINT", "http://127.0.0.1:9", true),
        ] {
            assert_eq!(from(url, &[(name, value)]).unwrap().allow_http, expected, "{url} {name}");
        }
    }

    #[test]
    fn the_ca_file_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "pem").unwrap();
        let settings = from("s3://b", &[(CA_VARIABLE, file.path().to_str().unwrap())]).unwrap();
        assert_eq!(settings.ca_pem.as_deref(), Some(&b"pem"[..]));
        let missing = from("s3://b", &[(CA_VARIABLE, "/nonexistent.pem")]).unwrap_err();
        assert!(missing.message().contains(CA_VARIABLE), "{missing}");
    }

    #[test]
    fn missing_credentials_and_profiles_are_named() {
        let remedy_with = |variables: &[(&str, &str)]| remedy(&from("s3://b", variables).unwrap());
        assert!(remedy_with(&[("AWS_REGION", "a")]).contains("no credentials"));
        let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
        assert!(!remedy_with(&keys).contains("no credentials"));
        let profile = from("s3://b", &[("AWS_PROFILE", "a")]).unwrap_err();
        assert_eq!(profile.code(), Code::InvalidConfig);
        assert!(profile.remedy().unwrap().contains("export-credentials"));
    }
}
