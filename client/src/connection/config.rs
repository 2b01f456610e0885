//! Loads a user's client configuration directory. It contains `operator.toml` (coordinators and
//! certificate), the newest backups seen, which reveal a rollback (invariant K3), and
//! `coordinators.met`, which caches the coordinators that `status` and `node` have discovered.
//! `last-bucket.toml` caches the address of the fleet's bucket.
//!
//! ```toml
//! coordinators = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]
//! pins = "pins.json"          # optional
//! [tls]
//! ca = "ca.pem"
//! certificate = "operator.pem"
//! key = "operator.key"
//! ```

use std::path::{Path, PathBuf};

use backup::text::escape;
use jiff::tz::TimeZone;
use proto::authority::certificates_of;
use proto::identity::{Principal, Role};
use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto::v1;
use proto_types::{Code, LogTime, check_address, is_sso_user_name};
use serde::{Deserialize, Serialize};

use crate::connection::port_forward::{PortForwardConfig, is_pod_address};
use crate::datetime;
use crate::error::{Error, Result, SSO_LOGIN_REMEDY};
use crate::files::config;
use crate::shell::quoted;

/// Name of the config file in the operator directory.
pub const FILE: &str = "operator.toml";

/// Name of the file that caches discovered coordinators.
const DISCOVERED_COORDINATORS_FILE: &str = "coordinators.met";

const LAST_BUCKET_FILE: &str = "last-bucket.toml";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserToml {
    coordinators: Vec<String>,
    #[serde(default = "default_pins")]
    pins: PathBuf,
    tls: TlsFiles,
}

fn default_pins() -> PathBuf {
    PathBuf::from("pins.json")
}

/// A user's configuration for connecting to a fleet.
#[derive(Debug, Clone)]
pub struct Config {
    /// `host:port` of each coordinator.
    pub coordinators: Vec<String>,
    /// Path of the file with the latest seen heads and the pinned signing keys.
    pub pins: PathBuf,
    /// The user's TLS files.
    pub tls: TlsFiles,
    /// Path of the cache of coordinators that are not in the config.
    pub met: PathBuf,
    /// The cluster through which in-cluster addresses are reached, if `login` has recorded one.
    pub port_forward: Option<PortForwardConfig>,
}

/// The bucket that the coordinators last reported, for reading backups while they are down.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBucket {
    url: String,
    endpoint: String,
    region: String,
    account: String,
}

impl LastBucket {
    /// Reads the address that is saved in an operator directory, if there is one.
    pub fn load(directory: &Path) -> Option<Self> {
        config::read(&directory.join(LAST_BUCKET_FILE)).ok()
    }

    /// Saves or forgets the address. Failures are ignored, because the directory may be read-only.
    pub(crate) fn save(directory: &Path, address: Option<v1::BucketAddress>) {
        let path = directory.join(LAST_BUCKET_FILE);
        let Some(v1::BucketAddress { url, endpoint, region, account }) = address else {
            return drop(std::fs::remove_file(path));
        };
        let bucket = Self { url, endpoint, region, account };
        if Self::load(directory).as_ref() != Some(&bucket)
            && let Ok(text) = toml::to_string(&bucket)
        {
            let _ = proto::atomic_file::write_atomically(&path, text.as_bytes());
        }
    }

    /// Returns `args` with `--from` and the bucket's URL.
    pub fn add_flag(&self, args: &[String]) -> Vec<String> {
        let end = args.iter().position(|arg| arg == "--").unwrap_or(args.len());
        [&args[..end], &["--from".to_owned(), self.url.clone()], &args[end..]].concat()
    }

    /// Returns the shell command that runs `strongroom` with `args` on the bucket, or `None` if it
    /// cannot be printed safely. The coordinators choose only values, never a variable's name.
    pub fn command(&self, args: &[String]) -> Option<String> {
        let Self { url, endpoint, region, account } = self;
        let variables = match url.split_once("://")?.0 {
            "s3" => vec![("AWS_ENDPOINT_URL", endpoint), ("AWS_REGION", region)],
            "gs" => vec![("GOOGLE_BASE_URL", endpoint)],
            "az" => {
                vec![("AZURE_STORAGE_ENDPOINT", endpoint), ("AZURE_STORAGE_ACCOUNT_NAME", account)]
            }
            "file" => Vec::new(),
            _ => return None,
        };
        let set = variables.into_iter().filter(|(_, value)| !value.is_empty());
        let mut words: Vec<_> = set.map(|(name, it)| format!("{name}={}", quoted(it))).collect();
        words.push("strongroom".to_owned());
        words.extend(self.add_flag(args).iter().map(|arg| quoted(arg)));
        Some(words.join(" ")).filter(|line| !line.contains(char::is_control))
    }
}

/// The user whom a certificate identifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserIdentity {
    pub name: String,
    pub role: Role,
    /// The certificate's expiry time.
    pub expires: LogTime,
}

impl UserIdentity {
    /// Returns whether the user logged in through SSO.
    pub fn is_sso(&self) -> bool {
        is_sso_user_name(&self.name)
    }

    /// Returns `UNAUTHENTICATED`, with the steps to log in again, if the certificate has expired.
    pub fn require_unexpired(&self, now: LogTime, zone: &TimeZone) -> Result<()> {
        if now <= self.expires {
            return Ok(());
        }
        let what = if self.is_sso() { "SSO session" } else { "certificate" };
        let message = format!("your {what} expired on {}", datetime::local(self.expires, zone));
        Err(Error::new(Code::Unauthenticated, message)
            .with_remedy(login_remedy(&self.name, self.role, None)))
    }
}

/// Returns the steps with which a user replaces a certificate that is no longer accepted. `login` is
/// the result of [`Config::recovery_login`].
pub fn login_remedy(name: &str, role: Role, login: Option<String>) -> String {
    if is_sso_user_name(name) {
        return SSO_LOGIN_REMEDY.to_owned();
    }
    let ask = format!(
        "ask an admin for a token from `strongroom user add {name} --role {} --again`, then run \
         `strongroom login TOKEN`",
        role.as_str()
    );
    match login {
        _ if role != Role::Admin => ask,
        Some(login) => format!("{ask}. If no admin is left, run `{login}`"),
        None => format!(
            "{ask}. If no admin is left, run `strongroom login --namespace NAMESPACE --shares` for a \
             Helm release, or `strongroom user recover {name} --config FILE --dir NEW_DIR --shares` on \
             a coordinator's host"
        ),
    }
}

/// Replaces the list of coordinators in the `operator.toml` of `directory`.
pub(crate) fn save_coordinators(directory: &Path, coordinators: Vec<String>) -> Result<()> {
    let path = directory.join(FILE);
    let mut table: toml::Table = config::read(&path)?;
    table.insert("coordinators".to_owned(), coordinators.into());
    Ok(proto::atomic_file::write_atomically(&path, table.to_string().as_bytes())?)
}

impl Config {
    /// Reads `operator.toml` in `directory`.
    pub fn load(directory: &Path) -> Result<Self> {
        let path = directory.join(FILE);
        if !path.exists() {
            return Err(Error::new(
                Code::InvalidConfig,
                format!("{} not found", escape::path(&path)),
            )
            .with_remedy(
                "pass the directory that contains operator.toml with --user-dir DIR or \
                 STRONGROOM_USER_DIR; `strongroom login` creates one",
            ));
        }
        let file: UserToml = config::read(&path)?;
        if file.coordinators.is_empty() {
            return Err(Error::new(
                Code::InvalidConfig,
                format!("{}: coordinators is empty", escape::path(&path)),
            )
            .with_remedy("list the HOST:PORT of every coordinator"));
        }
        if let Some(error) = file.coordinators.iter().find_map(|text| check_address(text).err()) {
            let text = format!("{}: coordinators: {error}", escape::path(&path));
            return Err(Error::new(Code::InvalidConfig, text));
        }
        Ok(Self {
            coordinators: file.coordinators,
            pins: directory.join(file.pins),
            tls: file.tls.relative_to(directory),
            met: directory.join(DISCOVERED_COORDINATORS_FILE),
            port_forward: PortForwardConfig::load(directory)?,
        })
    }

    /// Returns the command that logs in with the shares, if the addresses identify a Helm release.
    /// `args` select this directory.
    pub fn recovery_login(&self, args: &[String]) -> Option<String> {
        let mut labels = self.coordinators.iter().find(|it| is_pod_address(it))?.split('.');
        let ((name, _), namespace) = (labels.next()?.rsplit_once('-')?, labels.next()?);
        let mut words = vec!["strongroom", "login", "--namespace", namespace];
        if name != "strongroom" {
            words.extend(["--name", name]);
        }
        words.extend(self.port_forward.iter().flat_map(|it| ["--context", it.context.as_str()]));
        words.extend(args.iter().map(String::as_str).chain(["--shares"]));
        Some(words.into_iter().map(quoted).collect::<Vec<_>>().join(" "))
    }

    /// Reads the user's certificate.
    pub fn user(&self) -> Result<UserIdentity> {
        let tls = self.tls.load()?;
        match tls.identity().party.clone() {
            Principal::User { name, role } => {
                Ok(UserIdentity { name, role, expires: tls.certificate_metadata().ends })
            }
            other => {
                Err(Error::usage(format!("the certificate belongs to {other}, not to a user")))
            }
        }
    }

    /// Returns the certificates above the coordinators' intermediate CA in this user's chain.
    pub fn chain_above(&self) -> Result<Vec<Vec<u8>>> {
        let path = &self.tls.certificate;
        let chain = InputLimit::PEM.read(path).map_err(|error| Error::io("read", path, &error))?;
        Ok(certificates_of(&chain)?.iter().skip(2).map(|der| der.to_vec()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_command_quotes_or_omits_unsafe_text() {
        let command = |url: &str, region: &str| {
            let [url, region, endpoint, account] = [url, region, "", ""].map(str::to_owned);
            LastBucket { url, endpoint, region, account }
                .command(&["find", "--", "a"].map(str::to_owned))
        };
        let expected = r#"AWS_REGION="a'; b" strongroom find --from 's3://b/$(c)' -- a"#;
        assert_eq!(command("s3://b/$(c)", "a'; b").unwrap(), expected);
        assert_eq!(command("s3://b", "a\nb"), None);
        assert_eq!(command("--to=s3://b", ""), None);
    }
}
