//! Finds the user's login of the AWS CLI, gcloud or the Azure CLI. It only reads their files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use proto::input_file::InputLimit;
use proto_types::Code;
use storage_bucket::{BucketSettings, PROFILE_VARIABLES};

use super::bucket_env::{CA_VARIABLE, is_location};
use crate::shell::quoted;
use crate::{Error, Result};

type Variables = BTreeMap<String, String>;

/// Profile settings for credentials that only the AWS CLI can obtain.
const AWS_CLI_SETTINGS: [&str; 5] =
    ["sso_session", "sso_start_url", "role_arn", "credential_process", "login_session"];

const AWS_CLI_CREDENTIALS: &str = "aws configure export-credentials --format process";
const GCLOUD_DEFAULT_TOKEN: &str = "gcloud auth application-default print-access-token";
const GOOGLE_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

/// A personal login that supplies a bucket's credentials.
#[derive(Debug)]
pub(super) struct CloudLogin {
    pub(super) name: String,
    /// The step that renews it.
    pub(super) renewal: String,
}

/// Makes `settings` use the user's login, if there is one and they name no account.
pub(super) fn apply(
    settings: &mut BucketSettings,
    variables: &mut Variables,
) -> Result<Option<CloudLogin>> {
    settings.options.retain(|name, _| !PROFILE_VARIABLES.contains(&name.as_str()));
    let command = match settings.url.split_once("://") {
        Some(("gs", _)) if needs_gcloud(settings)? => {
            settings.options.remove(GOOGLE_FILE);
            settings.token_command = Some(GCLOUD_DEFAULT_TOKEN);
            let (name, renewal) = (
                GOOGLE_FILE.to_owned(),
                "check that file, and that gcloud is installed".to_owned(),
            );
            return Ok(Some(CloudLogin { name, renewal }));
        }
        _ if settings.names_account() => None,
        Some(("gs", _)) => use_gcloud(settings, variables),
        Some(("s3", _)) => return use_aws_profile(settings, variables),
        // Any other option selects a managed identity.
        Some(("az", _))
            if settings.options.keys().all(|name| is_location(name) || is_tenant(name)) =>
        {
            let directory = locate(variables, "AZURE_CONFIG_DIR", ".azure");
            read(directory.map(|it| it.join("azureProfile.json")))?.contains("\"user\"").then(
                || {
                    settings.options.insert("AZURE_USE_AZURE_CLI".to_owned(), "true".to_owned());
                    "az login"
                },
            )
        }
        _ => None,
    };
    Ok(command.map(|it| CloudLogin { name: format!("`{it}`"), renewal: "run it again".to_owned() }))
}

/// Returns whether an Azure variable only names the directory, which other tools often need.
fn is_tenant(variable: &str) -> bool {
    variable.ends_with("TENANT_ID") || variable.contains("AUTHORITY")
}

/// Returns whether the only Google credentials are a file of a type that `object_store` cannot read.
fn needs_gcloud(settings: &BucketSettings) -> Result<bool> {
    let mut others = settings.clone();
    let file = read(others.options.remove(GOOGLE_FILE).map(PathBuf::from))?;
    let file = serde_json::from_str::<serde_json::Value>(&file);
    Ok(!others.names_account()
        && file.is_ok_and(|it| it["type"].is_string() && !is_readable_type(&it)))
}

fn is_readable_type(file: &serde_json::Value) -> bool {
    matches!(file["type"].as_str(), Some("authorized_user" | "service_account"))
}

/// Returns the path in `variable`, or else the `default` in the home directory.
fn locate(variables: &Variables, variable: &str, default: &str) -> Option<PathBuf> {
    let in_home = || Some(Path::new(variables.get("HOME")?).join(default));
    variables.get(variable).map(PathBuf::from).or_else(in_home)
}

/// Reads a config file. A missing one is empty.
fn read(path: Option<PathBuf>) -> Result<String> {
    let Some(path) = path.filter(|path| path.is_file()) else { return Ok(String::new()) };
    let text =
        InputLimit::CONFIG.read_text(&path).map_err(|error| Error::io("read", &path, &error))?;
    Ok(text.to_string())
}

/// Returns the command that created the login. Application default credentials take precedence.
fn use_gcloud(settings: &mut BucketSettings, variables: &Variables) -> Option<&'static str> {
    let directory = locate(variables, "CLOUDSDK_CONFIG", ".config/gcloud")?;
    let defaults = read(Some(directory.join("application_default_credentials.json"))).ok()?;
    if let Ok(defaults) = serde_json::from_str::<serde_json::Value>(&defaults) {
        // `object_store` reads these types from the default directory, without gcloud.
        if variables.contains_key("CLOUDSDK_CONFIG") || !is_readable_type(&defaults) {
            settings.token_command = Some(GCLOUD_DEFAULT_TOKEN);
        }
        return Some("gcloud auth application-default login");
    }
    directory.join("credentials.db").exists().then(|| {
        settings.token_command = Some("gcloud auth print-access-token");
        "gcloud auth login"
    })
}

fn use_aws_profile(
    settings: &mut BucketSettings,
    variables: &mut Variables,
) -> Result<Option<CloudLogin>> {
    let selected = variables.get("AWS_PROFILE").or(variables.get("AWS_DEFAULT_PROFILE")).cloned();
    let name = selected.as_deref().unwrap_or("default");
    let config = read(locate(variables, "AWS_CONFIG_FILE", ".aws/config"))?;
    let keys = read(locate(variables, "AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"))?;
    let mut profile = aws_section(&config, &format!("profile {name}"));
    if name == "default" {
        profile.extend(aws_section(&config, name));
    }
    profile.extend(aws_section(&keys, name));
    if profile.is_empty() && selected.is_some() {
        let message = format!("cannot open the bucket: the AWS profile {name:?} does not exist");
        return Err(Error::new(Code::InvalidConfig, message)
            .with_remedy("set AWS_PROFILE to a name from `aws configure list-profiles`"));
    }
    let services =
        profile.get("services").map(|it| aws_section(&config, &format!("services {it}")));
    let endpoint = services.as_ref().and_then(|it| it.get("s3.endpoint_url"));
    let options = &mut settings.options;
    for (variable, value, overrides) in [
        ("AWS_REGION", profile.get("region"), ["AWS_DEFAULT_REGION"].as_slice()),
        (
            "AWS_ENDPOINT_URL",
            endpoint.or(profile.get("endpoint_url")),
            &["AWS_ENDPOINT", "AWS_ENDPOINT_URL_S3"],
        ),
    ] {
        if let Some(value) = value.filter(|_| overrides.iter().all(|it| !options.contains_key(*it)))
        {
            options.entry(variable.to_owned()).or_insert(value.clone());
        }
    }
    if let Some(path) = profile.get("ca_bundle") {
        variables.entry(CA_VARIABLE.to_owned()).or_insert(path.clone());
    }
    let flag = format!("--profile {}", quoted(name));
    // `object_store` reads a container's token only from a file, but CloudShell passes it directly.
    let is_container = options.remove("AWS_CONTAINER_CREDENTIALS_FULL_URI").is_some();
    let renewal = if AWS_CLI_SETTINGS.iter().any(|key| profile.contains_key(*key)) {
        settings.token_command = Some(AWS_CLI_CREDENTIALS);
        format!("log in again with AWS CLI 2.9 or later, for example with `aws sso login {flag}`")
    } else if profile.contains_key("aws_access_key_id")
        && !options.contains_key("AWS_ACCESS_KEY_ID")
    {
        for key in ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"] {
            options.remove(&key.to_uppercase());
            options.extend(profile.get(key).map(|value| (key.to_uppercase(), value.clone())));
        }
        format!("run `aws configure {flag}`")
    } else if is_container {
        settings.token_command = Some(AWS_CLI_CREDENTIALS);
        let renewal = "restart the shell, which needs AWS CLI 2.9 or later".to_owned();
        return Ok(Some(CloudLogin { name: "container's AWS credentials".to_owned(), renewal }));
    } else {
        return Ok(None);
    };
    Ok(Some(CloudLogin { name: format!("AWS profile {name:?}"), renewal }))
}

/// Returns one section of an AWS config file. A nested setting is named like `s3.endpoint_url`.
fn aws_section(text: &str, name: &str) -> Variables {
    let (mut found, mut is_inside, mut parent) = (Variables::new(), false, None);
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let indent = line.len() - line.trim_start().len();
        if let Some((header, _)) = line.trim().strip_prefix('[').and_then(|it| it.split_once(']')) {
            is_inside = header.replace(['"', '\''], "").split_whitespace().eq(name.split(' '));
            parent = None;
        } else if let Some((key, value)) = line.split_once(['=', ':']).filter(|_| is_inside) {
            let mut key = key.trim().to_lowercase();
            match &parent {
                Some((outer, group)) if indent > *outer => key = format!("{group}.{key}"),
                _ => parent = Some((indent, key.clone())),
            }
            if !value.trim().is_empty() {
                found.insert(key, value.trim().to_owned());
            }
        }
    }
    found
}
