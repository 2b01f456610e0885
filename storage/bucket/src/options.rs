//! Parsing and validation of bucket credentials and options, which are named like the environment
//! variables of the providers' tools.
//!
//! If the options specify no account, the machine's default credentials are used. Ignoring an
//! unrecognized name could therefore change the account that writes the backups.

use std::collections::BTreeMap;
use std::str::FromStr;

use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;

use super::open::{BucketSettings, BucketSettingsError, Scheme, settings_error, split_url};

/// As in the AWS tools, `when_required` disables checksums. `object_store` does not recognize this
/// variable.
const CHECKSUM_VARIABLE: &str = "AWS_REQUEST_CHECKSUM_CALCULATION";
/// Variables with which the AWS tools select an account from files that coordinators do not read.
pub const PROFILE_VARIABLES: [&str; 4] =
    ["AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"];
/// Written by `aws configure export-credentials`. It is accepted and has no effect.
const EXPIRATION_VARIABLE: &str = "AWS_CREDENTIAL_EXPIRATION";
/// Set by EKS. It is accepted and has no effect, because the regional STS endpoint is the default.
const STS_VARIABLE: &str = "AWS_STS_REGIONAL_ENDPOINTS";

impl BucketSettings {
    /// Parses a credentials file as a shell or systemd would: `NAME=VALUE` lines, blank lines and
    /// `#` comments.
    ///
    /// # Errors
    /// Reports the number of an invalid line but not its text, which may be a secret. Also fails if
    /// no store recognizes any of the names, because the machine's default credentials would then
    /// be used.
    pub fn read_options(text: &str) -> Result<BTreeMap<String, String>, BucketSettingsError> {
        let mut options = BTreeMap::new();
        for (at, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let parts = line.split_once('=').and_then(|(name, value)| {
                let name = name.trim();
                let name = name.strip_prefix("export ").unwrap_or(name).trim_start();
                Some((name, read_value(value.trim())?))
            });
            let (name, value) = parts.ok_or_else(|| {
                settings_error(format!(
                    "credentials: line {} is not in the form NAME=VALUE",
                    at + 1
                ))
            })?;
            options.insert(name.to_owned(), value.to_owned());
        }
        if options.is_empty() || options.keys().any(|name| is_recognized_by_any_store(name)) {
            return Ok(options);
        }
        Err(settings_error(format!(
            "credentials: none of the variables is recognized ({}); use names such as \
             AWS_ACCESS_KEY_ID, GOOGLE_SERVICE_ACCOUNT or AZURE_STORAGE_ACCOUNT_KEY",
            display_names(options.keys())
        )))
    }

    /// Returns the files that the options refer to and that are read only when the bucket is
    /// opened, which are Google's key files. The other providers' token files are reread
    /// automatically.
    pub fn key_files(&self) -> impl Iterator<Item = &std::path::Path> {
        let google = self.options.iter().filter(|(name, _)| {
            name.get(..7).is_some_and(|begin| begin.eq_ignore_ascii_case("google_"))
        });
        google.map(|(_, value)| std::path::Path::new(value)).filter(|path| path.is_absolute())
    }

    /// Selects the options for this URL's store from environment variables. Unrecognized variables
    /// with the provider's prefix may belong to other programs, so they are logged and dropped,
    /// unless they select an account.
    pub fn options_from_env(
        url: &str,
        variables: impl Iterator<Item = (String, String)>,
    ) -> BTreeMap<String, String> {
        let (scheme, prefix) = match split_url(url) {
            Ok((scheme @ Scheme::S3, ..)) => (scheme, "AWS_"),
            Ok((scheme @ Scheme::Gcs, ..)) => (scheme, "GOOGLE_"),
            Ok((scheme @ Scheme::Azure, ..)) => (scheme, "AZURE_"),
            Ok((Scheme::File, ..)) | Err(_) => return BTreeMap::new(),
        };
        let (options, others): (BTreeMap<_, _>, BTreeMap<_, _>) = variables
            .filter(|(name, value)| name.starts_with(prefix) && !value.is_empty())
            .partition(|(name, _)| {
                is_effective(scheme, name) || PROFILE_VARIABLES.contains(&name.as_str())
            });
        if !others.is_empty() {
            warn_ignored(url, &display_names(others.keys()));
        }
        options
    }

    /// Returns the options that `object_store` recognizes for this kind of store.
    pub(super) fn recognized_options<K: FromStr>(&self) -> impl Iterator<Item = (K, &String)> {
        self.options.iter().filter_map(|(name, value)| Some((key(name)?, value)))
    }

    /// Returns `true` if S3 writes should get the default checksum, because no option selects an
    /// algorithm or disables it.
    pub(super) fn wants_checksums(&self) -> Result<bool, BucketSettingsError> {
        let is_named =
            self.recognized_options().any(|(key, _)| matches!(key, AmazonS3ConfigKey::Checksum));
        let setting =
            self.options.iter().find(|(name, _)| name.eq_ignore_ascii_case(CHECKSUM_VARIABLE));
        match setting.map(|(_, value)| value.to_ascii_lowercase()).as_deref() {
            None | Some("when_supported") => Ok(!is_named),
            Some("when_required") => Ok(false),
            Some(_) => Err(settings_error(format!(
                "credentials: {CHECKSUM_VARIABLE} must be when_supported or when_required"
            ))),
        }
    }

    /// Rejects ineffective options if the remaining ones specify no account. If an account is
    /// specified, they are only logged. Options for other stores are not logged, because one file
    /// may serve two stores. Needs no network access.
    pub(super) fn require_recognized(&self, scheme: Scheme) -> Result<(), BucketSettingsError> {
        let has_account = self.names_account();
        let example = match scheme {
            Scheme::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            Scheme::Gcs => "GOOGLE_SERVICE_ACCOUNT",
            Scheme::Azure => "AZURE_STORAGE_ACCOUNT_KEY",
            Scheme::File => return Ok(()),
        };
        let is_unrecognized = |name: &&String| {
            if has_account {
                !is_recognized_by_any_store(name)
            } else {
                !is_effective(scheme, name) || (scheme == Scheme::S3 && is_partial_credential(name))
            }
        };
        let names = display_names(self.options.keys().filter(is_unrecognized));
        if names.is_empty() {
            return Ok(());
        }
        if has_account {
            warn_ignored(&self.url, &names);
            return Ok(());
        }
        Err(settings_error(format!(
            "credentials: unrecognized variables for {}: {names}; the remaining ones specify no \
             account, so this machine's default credentials would be used. Set {example}, or \
             remove the unrecognized variables to use the default credentials",
            self.url
        )))
    }

    /// Returns whether the options select an account, so that the machine's identity is not used.
    pub fn names_account(&self) -> bool {
        match split_url(&self.url) {
            Ok((Scheme::S3, ..)) => self.names_aws_account(),
            Ok((Scheme::Gcs, ..)) => self.names_google_account(),
            Ok((Scheme::Azure, ..)) => self.names_azure_account(),
            Ok((Scheme::File, ..)) | Err(_) => true,
        }
    }

    fn names_aws_account(&self) -> bool {
        use AmazonS3ConfigKey as Key;
        let has = |wanted: &Key| self.recognized_options::<Key>().any(|(key, _)| key == *wanted);
        let ways: [&[Key]; 5] = [
            &[Key::AccessKeyId, Key::SecretAccessKey],
            &[Key::WebIdentityTokenFile, Key::RoleArn],
            &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
            &[Key::ContainerCredentialsRelativeUri],
            &[Key::SkipSignature],
        ];
        ways.iter().any(|way| way.iter().all(has))
    }

    fn names_google_account(&self) -> bool {
        use GoogleConfigKey as Key;
        self.recognized_options().any(|(key, _)| {
            matches!(
                key,
                Key::ServiceAccount
                    | Key::ServiceAccountKey
                    | Key::ApplicationCredentials
                    | Key::BearerToken
                    | Key::SkipSignature
            )
        })
    }

    fn names_azure_account(&self) -> bool {
        use AzureConfigKey as Key;
        self.recognized_options().any(|(key, _)| {
            matches!(
                key,
                Key::AccessKey
                    | Key::SasKey
                    | Key::Token
                    | Key::ClientSecret
                    | Key::FederatedTokenFile
                    | Key::FabricSessionToken
                    | Key::UseAzureCli
                    | Key::UseEmulator
                    | Key::SkipSignature
            )
        })
    }
}

fn key<K: FromStr>(name: &str) -> Option<K> {
    name.to_ascii_lowercase().parse().ok()
}

/// Returns `true` if the option has an effect on this store. Options for the `object_store` HTTP
/// client have none, because timeouts and TLS trust are set here and in the config.
fn is_effective(scheme: Scheme, name: &str) -> bool {
    match scheme {
        Scheme::S3 => {
            [CHECKSUM_VARIABLE, EXPIRATION_VARIABLE, STS_VARIABLE]
                .iter()
                .any(|own| name.eq_ignore_ascii_case(own))
                || !matches!(key(name), None | Some(AmazonS3ConfigKey::Client(_)))
        }
        Scheme::Gcs => !matches!(key(name), None | Some(GoogleConfigKey::Client(_))),
        Scheme::Azure => !matches!(key(name), None | Some(AzureConfigKey::Client(_))),
        Scheme::File => false,
    }
}

fn is_recognized_by_any_store(name: &str) -> bool {
    [Scheme::S3, Scheme::Gcs, Scheme::Azure].into_iter().any(|scheme| is_effective(scheme, name))
}

/// Returns `true` if an S3 option is effective only in combination with another.
fn is_partial_credential(name: &str) -> bool {
    use AmazonS3ConfigKey as Key;
    matches!(
        key(name),
        Some(
            Key::AccessKeyId
                | Key::SecretAccessKey
                | Key::Token
                | Key::WebIdentityTokenFile
                | Key::RoleArn
                | Key::ContainerCredentialsFullUri
                | Key::ContainerAuthorizationTokenFile
        )
    )
}

/// Formats option names for display. Text that does not look like a name is hidden, because a line
/// of a key may also contain `=`.
fn display_names<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let shown = names.map(|name| {
        let is_of = |letters: fn(&u8) -> bool| {
            name.bytes().all(|byte| letters(&byte) || byte.is_ascii_digit() || byte == b'_')
        };
        let is_name =
            name.contains('_') && (is_of(u8::is_ascii_uppercase) || is_of(u8::is_ascii_lowercase));
        if is_name { name.as_str() } else { "a line without a name" }
    });
    shown.collect::<Vec<_>>().join(", ")
}

fn warn_ignored(bucket: &str, names: &str) {
    tracing::warn!(
        event = "bucket_options_passed_over",
        bucket,
        names,
        "ignoring unrecognized options"
    );
}

/// Parses a quoted or unquoted value, up to the end of the line or a comment. Returns `None` for an
/// unterminated quote.
fn read_value(text: &str) -> Option<&str> {
    let is_end = |behind: &str| {
        let comment = behind.trim_start();
        comment.is_empty() || (comment.starts_with('#') && comment.len() < behind.len())
    };
    if let Some(quoted) = text.strip_prefix(['"', '\'']) {
        let mut ends = quoted.match_indices(&text[..1]).map(|(at, _)| at);
        return ends.find(|at| is_end(&quoted[at + 1..])).map(|at| &quoted[..at]);
    }
    let mut ends = text.char_indices().map(|(at, _)| at);
    Some(ends.find(|at| is_end(&text[*at..])).map_or(text, |at| &text[..at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(url: &str) -> BucketSettings {
        BucketSettings { url: url.to_owned(), ..BucketSettings::default() }
    }

    fn named(names: &str) -> impl Iterator<Item = (String, String)> {
        names.split_whitespace().map(|name| (name.to_owned(), "hunter2".to_owned()))
    }

    /// Validates the options without building a store, so that no credential provider is contacted.
    fn validate(url: &str, options: BTreeMap<String, String>) -> Result<(), String> {
        let settings = BucketSettings { options, ..settings(url) };
        settings.check().map_err(|error| error.to_string())
    }

    #[test]
    fn options_falling_back_to_default_credentials_are_rejected() {
        for (url, names, expected) in [
            ("s3://b", "AWS_PROFILE AWS_REGION", ": AWS_PROFILE;"),
            (
                "s3://b",
                "AWS_ACESS_KEY_ID AWS_SECRET_KEY AWS_REGION",
                "AWS_ACESS_KEY_ID, AWS_SECRET",
            ),
            ("s3://b", "AWS_ROLE_ARN", ": AWS_ROLE_ARN;"),
            ("s3://b", "AWS_PROXY_URL", ": AWS_PROXY_URL;"),
            ("s3://b", "GOOGLE_SERVICE_ACCOUNT", "AWS_ACCESS_KEY_ID"),
            ("s3://b", "AWS_REGION hunter2/Kx", ": a line without a name;"),
            ("gs://b", "GOOGLE_CREDENTIALS", ": GOOGLE_CREDENTIALS;"),
            ("az://b", "AZURE_STORAGE_ACCOUNT_NAME AZURE_STORAGE_KEY", ": AZURE_STORAGE_KEY;"),
        ] {
            let error = validate(url, named(names).collect()).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{names}: {error}");
        }
        for (url, names) in [
            ("s3://b", ""),
            ("s3://b", "AWS_REGION"),
            (
                "s3://b",
                "AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_PROFILE GOOGLE_SERVICE_ACCOUNT",
            ),
            ("s3://b", "AWS_ROLE_ARN AWS_WEB_IDENTITY_TOKEN_FILE AWS_STS_REGIONAL_ENDPOINTS"),
            ("az://b", "AZURE_STORAGE_ACCOUNT_NAME AZURE_CLIENT_ID"),
            ("file:///b", "AWS_PROFILE"),
        ] {
            assert_eq!(validate(url, named(names).collect()), Ok(()), "{names}");
        }
    }

    #[test]
    fn options_from_environment_keep_store_and_profile_variables() {
        let others = "HOME AWS_PAGER AWS_EXECUTION_ENV GOOGLE_APPLICATION_CREDENTIALS AWS_REGION";
        let options = BucketSettings::options_from_env("s3://b", named(others));
        assert_eq!(options.keys().collect::<Vec<_>>(), ["AWS_REGION"]);
        let options = BucketSettings::options_from_env("s3://b", named("AWS_PROFILE AWS_REGION"));
        assert!(validate("s3://b", options).unwrap_err().contains("AWS_PROFILE"));
    }

    #[test]
    fn credentials_are_read_and_never_shown() {
        let text =
            "# of the backup user\nAWS_ACCESS_KEY_ID = me\n\nAWS_SECRET_ACCESS_KEY=\"s=3cret\"\n";
        let options = BucketSettings::read_options(text).unwrap();
        assert_eq!(options["AWS_SECRET_ACCESS_KEY"], "s=3cret");
        let settings = BucketSettings { options, ..settings("s3://b") };
        let shown = format!("{settings:?}");
        assert!(shown.contains("AWS_ACCESS_KEY_ID") && !shown.contains("3cret"), "{shown}");
        for line in [
            "AWS_ACCESS_KEY_ID=me",
            "AWS_ACCESS_KEY_ID='me'",
            "AWS_ACCESS_KEY_ID=me # of the backup user",
            "AWS_ACCESS_KEY_ID=\"me\"\t# it's not that of \"prod\"",
            "export AWS_ACCESS_KEY_ID=me\r",
        ] {
            let options = BucketSettings::read_options(line).unwrap();
            assert_eq!(
                options,
                BTreeMap::from([("AWS_ACCESS_KEY_ID".into(), "me".into())]),
                "{line}"
            );
        }
        let options = BucketSettings::read_options("AWS_SECRET_ACCESS_KEY=a#b'c\"").unwrap();
        assert_eq!(options["AWS_SECRET_ACCESS_KEY"], "a#b'c\"", "read verbatim");
        for (text, expected) in [
            ("AWS_ACCESS_KEY_ID='hunter2", "line 1"),
            ("AWS_ACCESS_KEY_ID='me'hunter2", "line 1"),
            ("AWS_ACESS_KEY_ID=hunter2", "AWS_ACESS_KEY_ID"),
        ] {
            let error = BucketSettings::read_options(text).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
        let error = BucketSettings::read_options("ok=1\nhunter2").unwrap_err().to_string();
        assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
    }
}
