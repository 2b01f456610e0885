//! Builds the settings of a bucket from its URL, and from the environment variables or the login of
//! the provider's tools, for commands that have no config file.

use std::collections::BTreeMap;
use std::path::Path;

use proto::input_file::InputLimit;
use proto_types::Code;
use storage_bucket::BucketSettings;

use super::bucket_login::{self, CloudLogin};
use crate::{Error, Result};

/// Names a PEM file with the CA of an S3 endpoint, as in the AWS CLI.
pub(super) const CA_VARIABLE: &str = "AWS_CA_BUNDLE";

/// The Azure CLI's variables, and their names in `object_store`.
const AZURE_ALIASES: [(&str, &str); 2] = [
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
];

/// Returns the validated settings for `url` from the environment of this process, and the login
/// that they use.
pub(super) fn resolve(url: &str) -> Result<(BucketSettings, Option<CloudLogin>)> {
    let text = |value: std::ffi::OsString| value.into_string().ok().filter(|it| !it.is_empty());
    let all = std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?)));
    resolve_from(url, all.collect())
}

fn resolve_from(
    url: &str,
    mut variables: BTreeMap<String, String>,
) -> Result<(BucketSettings, Option<CloudLogin>)> {
    for (alias, name) in AZURE_ALIASES {
        if let Some(value) = variables.remove(alias) {
            variables.entry(name.to_owned()).or_insert(value);
        }
    }
    let own = [CA_VARIABLE, "AZURE_CONFIG_DIR", "AWS_CONTAINER_AUTHORIZATION_TOKEN"];
    let is_option = |name: &str| !own.contains(&name);
    let options = variables.clone().into_iter().filter(|(name, _)| is_option(name));
    let options = BucketSettings::options_from_env(url, options);
    let mut settings = BucketSettings { url: url.to_owned(), options, ..BucketSettings::default() };
    let login = bucket_login::apply(&mut settings, &mut variables)?;
    // The providers' tools also accept such an endpoint, and backups are encrypted and signed.
    settings.allow_http =
        settings.options.iter().any(|(name, it)| is_address(name) && it.starts_with("http://"));
    if let Some(path) = variables.get(CA_VARIABLE).filter(|_| url.starts_with("s3:")).map(Path::new)
    {
        let pem = InputLimit::PEM.read(path).map_err(|error| Error::io("read", path, &error));
        settings.ca_pem = Some(pem.map_err(|error| error.during(CA_VARIABLE))?.to_vec());
    }
    settings.check().map_err(|error| invalid(&error))?;
    Ok((settings, login))
}

/// Returns the settings that new coordinators get from the environment. Refuses a personal login,
/// and warns of credentials that expire or may be missing on their hosts.
#[cfg(feature = "server")]
pub(crate) fn for_coordinators(
    url: &str,
    observer: &dyn crate::Observer,
) -> Result<BucketSettings> {
    let (settings, login) = resolve(url)?;
    if let Some(CloudLogin { name, .. }) = login {
        let message = format!("the new coordinators cannot access the bucket with your {name}");
        return Err(Error::new(Code::InvalidConfig, message).with_remedy(
            "export the coordinators' own credentials; or pass --settings with a file that has \
             their [bucket] section (docs/buckets.md#credentials)",
        ));
    }
    if !settings.names_account() {
        observer.warn(
            "the coordinators get no bucket credentials, so each host needs a cloud identity",
        );
    }
    for (name, value) in &settings.options {
        if name.ends_with("_TOKEN") || name.ends_with("_SAS_KEY") {
            observer.warn(&format!(
                "the coordinators get this shell's temporary bucket credentials ({name}); replace \
                 settings/bucket.credentials on each of them before those expire"
            ));
        } else if name.ends_with("_CLI") || name.ends_with("_URI") || Path::new(value).is_file() {
            observer.warn(&format!(
                "the coordinators get {name}, but not the credentials that it refers to; make those \
                 available to the service on each host"
            ));
        }
    }
    Ok(settings)
}

/// Returns the endpoint that the environment sets for the bucket at `url`.
#[cfg(feature = "server")]
pub(crate) fn endpoint(url: &str) -> Option<String> {
    endpoint_in(resolve(url).ok()?.0.options)
}

/// Returns the store's endpoint in these options, and not that of a credential provider.
#[cfg(feature = "server")]
pub(crate) fn endpoint_in(options: BTreeMap<String, String>) -> Option<String> {
    let is_other =
        |name: &str| ["METADATA", "STS", "MSI", "IDENTITY"].iter().any(|it| name.contains(it));
    // `AWS_ENDPOINT_URL_S3` takes precedence, and sorts last.
    let mut options = options.into_iter().map(|(name, value)| (name.to_uppercase(), value));
    options.rfind(|(name, _)| is_address(name) && !is_other(name)).map(|(_, address)| address)
}

fn is_address(variable: &str) -> bool {
    variable.contains("ENDPOINT") || variable.ends_with("BASE_URL")
}

/// Returns whether a variable only locates the bucket.
pub(super) fn is_location(variable: &str) -> bool {
    is_address(variable) || variable.ends_with("REGION") || variable.ends_with("ACCOUNT_NAME")
}

/// Returns the error for settings that cannot be used.
pub(super) fn invalid(cause: &dyn std::error::Error) -> Error {
    Error::new(Code::InvalidConfig, format!("cannot open the bucket: {cause}"))
}

/// Returns the remedy for a failed request.
pub(super) fn remedy(settings: &BucketSettings, login: Option<CloudLogin>) -> String {
    let (log_in, credentials, address) = match settings.url.split_once("://") {
        Some(("s3", _)) => (
            "set AWS_PROFILE",
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            "AWS_REGION, and for another store than AWS, AWS_ENDPOINT_URL and AWS_CA_BUNDLE",
        ),
        Some(("gs", _)) => {
            ("run `gcloud auth login`", "GOOGLE_SERVICE_ACCOUNT", "the bucket's name")
        }
        Some(("az", _)) => {
            ("run `az login`", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCOUNT_NAME")
        }
        _ => return "check that the directory is mounted, and that you can read it".to_owned(),
    };
    match login {
        Some(CloudLogin { name, renewal }) => format!(
            "the credentials come from your {name}; if they have expired, {renewal}. Also check {address}"
        ),
        None if settings.options.keys().all(|name| is_location(name)) => format!(
            "the environment has no credentials, so this machine's cloud identity was tried: \
             {log_in}, or set {credentials}. Also check {address}"
        ),
        None if settings.url.starts_with("az:") && !settings.names_account() => format!(
            "this machine's managed identity was tried. To use your own login, unset AZURE_CLIENT_ID \
             and any other variable that selects an identity, and {log_in}. Also check {address}"
        ),
        None => format!("check {credentials}. Also check {address}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only builds settings, so that no store or credential provider is contacted.
    fn from(url: &str, variables: &[(&str, &str)]) -> Result<BucketSettings> {
        let variables = variables.iter().map(|(a, b)| (a.to_string(), b.to_string()));
        Ok(resolve_from(url, variables.collect())?.0)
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
        let remedy_with =
            |variables: &[(&str, &str)]| remedy(&from("s3://b", variables).unwrap(), None);
        assert!(remedy_with(&[("AWS_REGION", "a")]).contains("no credentials"));
        let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
        assert!(!remedy_with(&keys).contains("no credentials"));
        let profile = from("s3://b", &[("AWS_PROFILE", "a")]).unwrap_err();
        assert_eq!(profile.code(), Code::InvalidConfig);
        assert!(profile.remedy().unwrap().contains("list-profiles"));
    }

    #[test]
    fn variables_take_precedence_over_the_profile() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let config = "[default]\nregion = one\n[profile \"a b\"] # SSO\nsso_session = s\n\
                      services = own\n[services own]\ns3 =\n  endpoint_url = https://s3\n\
                      sts =\n  endpoint_url = https://sts\n";
        std::fs::write(&file, config).unwrap();
        let (config, sso) =
            (("AWS_CONFIG_FILE", file.path().to_str().unwrap()), ("AWS_PROFILE", "a b"));
        for (variables, values, runs_cli) in [
            (&[config][..], "one", false),
            (&[config, ("AWS_DEFAULT_REGION", "two")], "two", false),
            (&[config, sso], "https://s3", true),
            (
                &[config, sso, ("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")],
                "ab",
                false,
            ),
        ] {
            let settings = from("s3://b", variables).unwrap();
            assert_eq!(settings.token_command.is_some(), runs_cli, "{variables:?}");
            assert_eq!(settings.options.into_values().collect::<String>(), values);
        }
    }
}
