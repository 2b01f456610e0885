//! Recovers onto plain machines: writes the first coordinator's directory on this host, and creates
//! join tokens for the others.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use backup::text::escape;
use coordinator::config::{RECOVERING_FILE, SettingsFile, SharedFleetSettings};
use coordinator_core::RecordedMember;
use proto::atomic_file::write_atomically;
use proto_types::{Code, FleetId, NodeId};
use serde::{Deserialize, Serialize};
use storage_bucket::BucketSettings;

use super::target::{RecoveryTarget, TargetAddresses};
use crate::connection::bucket_env;
use crate::connection::port_forward::is_pod_address;
use crate::files::{config, private};
use crate::server::bootstrap::{FirstNode, FleetHandoff, initialize_recovering};
use crate::server::coordinator_files::{CONFIG, TLS, advertised_address};
use crate::server::init::{find_initialized, load_settings};
use crate::shell::quoted;
use crate::{Client, Error, Result, Session};

/// The file, next to the coordinator's config, that lists the coordinators to invite.
const MEMBERS_FILE: &str = "lost-coordinators.toml";
const PROVIDER_DOMAINS: [&str; 3] = [".amazonaws.com", ".googleapis.com", ".core.windows.net"];
const JOIN_TOKEN_TTL_SECONDS: u64 = 2 * 60 * 60;

/// The first coordinator's place on this host.
#[derive(Debug, Clone, Default)]
pub struct MachineOptions {
    /// Directory for the coordinator's files.
    pub dir: PathBuf,
    /// `host:port` for gRPC.
    pub listen: String,
    /// `host:port` at which others reach the coordinator.
    pub advertise: Option<String>,
    /// `host:port` for `/metrics`.
    pub metrics_listen: Option<String>,
    /// Data directory. Defaults to a directory next to the config.
    pub data_dir: Option<PathBuf>,
    /// File with config sections that all coordinators share. If it has no `[bucket]`, that section
    /// is built from the URL and the environment.
    pub settings: Option<PathBuf>,
    /// The command with which the user starts the coordinator.
    pub start_command: String,
}

/// A set of machines, of which this host is the first.
pub struct MachineTarget {
    options: MachineOptions,
    address: String,
    settings: SharedFleetSettings,
    session: Session,
    join_commands: Mutex<Vec<String>>,
}

#[derive(Serialize, Deserialize)]
struct LostCoordinators {
    coordinators: Vec<LostCoordinator>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct LostCoordinator {
    name: String,
    address: String,
}

impl From<&RecordedMember> for LostCoordinator {
    fn from(member: &RecordedMember) -> Self {
        Self { name: member.name.clone(), address: member.address.clone() }
    }
}

impl MachineTarget {
    /// Validates the options for a fleet whose bucket is at `url`. Writes nothing.
    pub fn new(mut options: MachineOptions, url: &str, session: &Session) -> Result<Self> {
        let address = advertised_address(&options.listen, options.advertise.as_deref())?;
        let absolute =
            |path: &Path| std::path::absolute(path).map_err(|error| Error::io("use", path, &error));
        options.data_dir = options.data_dir.as_deref().map(absolute).transpose()?;
        options.dir = absolute(&options.dir)?;
        let given = load_settings(options.settings.as_deref(), session)?;
        let mut settings = given.with_auto_promotion(true);
        if let Some(section) = settings.section("bucket") {
            require_same_bucket(
                section,
                settings.files(),
                url,
                bucket_env::endpoint(url).as_deref(),
            )?;
        } else {
            let bucket = bucket_env::for_coordinators(url, session.observer())?;
            settings = with_bucket(&settings, &bucket)?;
        }
        let (session, join_commands) = (session.clone(), Mutex::default());
        Ok(Self { options, address, settings, session, join_commands })
    }

    /// Returns the commands that join the other machines. They contain secret tokens.
    pub fn join_commands(&self) -> Vec<String> {
        self.join_commands.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the setting `snapshots.to`.
    pub fn snapshots_url(&self) -> Option<&str> {
        self.settings.section("snapshots")?.get("to")?.as_str()
    }

    /// Describes the settings that neither the bucket nor the user supplies, as lines of the plan.
    pub fn lost_settings(&self) -> Vec<String> {
        let config =
            self.merged_config(config::read(&self.options.dir.join(CONFIG)).unwrap_or_default());
        let (mut off, reset) = SharedFleetSettings::absent_sections(&config);
        let bucket = |key: &str| config.get("bucket")?.get(key);
        let is_s3 =
            bucket("url").and_then(toml::Value::as_str).is_some_and(|it| it.starts_with("s3:"));
        off.extend((is_s3 && bucket("lock_days").is_none()).then(|| "bucket.lock_days".to_owned()));
        let mut lines = Vec::new();
        for (label, sections) in [("off", off), ("defaults", reset)] {
            if !sections.is_empty() {
                lines.push(format!("{label:<10}{}", sections.join(", ")));
            }
        }
        if !lines.is_empty() {
            let advice =
                "the bucket does not store these; to keep them, add them to --settings FILE";
            lines.insert(0, format!("settings  {advice}"));
        }
        if !config.contains_key("metrics_listen") {
            lines.push("metrics   off; to serve them, pass --metrics-listen".to_owned());
        }
        let own =
            ["external_address", "upgrade"].into_iter().filter(|key| !config.contains_key(*key));
        let own = own.collect::<Vec<_>>().join(", ");
        if !own.is_empty() {
            lines.push(format!("unset     {own}; if you used them, edit each new {CONFIG}"));
        }
        lines
    }

    /// Returns an earlier run's config with this run's settings.
    fn merged_config(&self, mut config: toml::Table) -> toml::Table {
        config.extend(self.settings.table().clone());
        let metrics = self.options.metrics_listen.clone();
        config.extend(metrics.map(|address| ("metrics_listen".to_owned(), address.into())));
        config
    }

    fn read_fleet(&self) -> Result<Option<FleetId>> {
        let directory = &self.options.dir;
        let Some(config) = find_initialized(directory, None)? else { return Ok(None) };
        let address = config.members.get(&config.node_id).map(|member| member.address.as_str());
        let problem = if !directory.join(TLS).join(RECOVERING_FILE).exists() {
            "that no recovery has created".to_owned()
        } else if address != Some(self.address.as_str()) {
            format!("whose address is {}", address.unwrap_or_default())
        } else {
            return Ok(Some(config.fleet.id));
        };
        let message = format!("{} belongs to a coordinator {problem}", escape::path(directory));
        Err(Error::new(Code::AlreadyExists, message)
            .with_remedy("pass an empty directory, or move this one away"))
    }

    fn write_files(&self, fleet: &FleetHandoff, node: NodeId) -> Result<()> {
        let options = &self.options;
        if let Some(data) = &options.data_dir
            && std::fs::read_dir(data).is_ok_and(|entries| {
                entries.flatten().any(|entry| entry.file_name() != "lost+found")
            })
        {
            let message = format!("the data directory {} is not empty", escape::path(data));
            return Err(Error::new(Code::AlreadyExists, message)
                .with_remedy("pass an empty directory, or move this one away"));
        }
        let node = FirstNode {
            id: node.get(),
            name: format!("coordinator-{}", node.get()),
            listen: options.listen.clone(),
            address: self.address.clone(),
            metrics_listen: options.metrics_listen.clone(),
            data_dir: options.data_dir.clone(),
            operator: String::new(),
            writes_operator_files: false,
            settings: self.settings.clone(),
            policy: None,
        };
        initialize_recovering(fleet, &node, &options.dir, self.session.env())
    }
}

impl RecoveryTarget for MachineTarget {
    async fn installed_fleet(&self) -> Result<Option<FleetId>> {
        self.read_fleet()
    }

    async fn install(&self, fleet: &FleetHandoff, node: NodeId) -> Result<()> {
        self.write_files(fleet, node)
    }

    fn update_settings(&self) -> Result<()> {
        let directory = &self.options.dir;
        // The coordinator reloads its credentials while the recovery retries the claim.
        for file in self.settings.files() {
            let path = directory.join(&file.path);
            private::make_directory(path.parent().unwrap_or(directory))?;
            write_atomically(&path, &file.content)?;
        }
        let path = directory.join(CONFIG);
        let installed: toml::Table = config::read(&path)?;
        let merged = self.merged_config(installed.clone());
        if merged == installed {
            return Ok(());
        }
        write_atomically(&path, merged.to_string().as_bytes())?;
        let message = format!("the new settings in {} need a restart", escape::path(&path));
        Err(Error::new(Code::Conflict, message).with_remedy("restart the coordinator").resumable())
    }

    fn save_members(&self, old: &[RecordedMember]) -> Result<()> {
        let lost = LostCoordinators { coordinators: old.iter().map(Into::into).collect() };
        let text = toml::to_string(&lost)
            .map_err(|error| Error::new(Code::Internal, format!("{MEMBERS_FILE}: {error}")))?;
        let text = format!("# Only `strongroom fleet recover` reads this file.\n{text}");
        let path = self.options.dir.join(MEMBERS_FILE);
        Ok(write_atomically(&path, text.as_bytes())?)
    }

    fn start_command(&self) -> Option<String> {
        Some(self.options.start_command.clone())
    }

    async fn addresses(&self) -> Result<TargetAddresses> {
        let first = self.address.clone();
        Ok(TargetAddresses { all: vec![first.clone()], first, port_forward: None })
    }

    async fn invite_others(&self, admin: &Client, old: &[RecordedMember]) -> Result<usize> {
        let path = self.options.dir.join(MEMBERS_FILE);
        let lost: Vec<LostCoordinator> = match path.exists() {
            true => config::read::<LostCoordinators>(&path)?.coordinators,
            false => old.iter().map(Into::into).collect(),
        };
        let others = others_than(&self.address, lost);
        let nodes = admin.brief_status(false).await?.nodes;
        let (directory, mut commands) =
            (quoted(&self.options.dir.display().to_string()), Vec::new());
        let is_missing = |it: &&LostCoordinator| {
            !it.address.is_empty()
                && nodes.iter().all(|node| node.address != it.address && node.name != it.name)
        };
        // The user may have added coordinators at other addresses instead.
        let missing = (1 + others.len()).saturating_sub(nodes.len());
        for LostCoordinator { name, address } in others.iter().filter(is_missing).take(missing) {
            let token = admin.create_join_token(name, address, JOIN_TOKEN_TTL_SECONDS).await?.token;
            let address = quoted(address);
            let command =
                format!("strongroom coordinator join {token} --dir {directory} --listen {address}");
            admin.observer().note(&format!("on the host of {address}, run: {command}"));
            commands.push(command);
        }
        if missing > 0 {
            admin.observer().note(
                "for a host with another address, run `strongroom node token NAME --address \
                 HOST:PORT` instead",
            );
        }
        *self.join_commands.lock().unwrap_or_else(PoisonError::into_inner) = commands;
        Ok(1 + others.len())
    }
}

/// Fails unless a `[bucket]` section names the bucket at `url` and `endpoint`. The new coordinator
/// claims the section's bucket, which stops the backups of any fleet that uses it.
fn require_same_bucket(
    section: &toml::Table,
    files: &[SettingsFile],
    url: &str,
    endpoint: Option<&str>,
) -> Result<()> {
    let value = |key: &str| section.get(key).and_then(toml::Value::as_str);
    let normalized = |url: &str| {
        let directory = url.strip_prefix("file://").and_then(|it| std::fs::canonicalize(it).ok());
        directory.unwrap_or_else(|| url.trim_end_matches('/').into())
    };
    // Without a credentials file, the coordinator's environment can set the endpoint too.
    let file = files.iter().find(|it| Some(it.path.as_str()) == value("credentials"));
    let options = file
        .and_then(|it| BucketSettings::read_options(&proto_types::file_text(&it.content)?).ok());
    let in_file = options.map(bucket_env::endpoint_in);
    let default = "the provider's default endpoint";
    let own = value("endpoint").or(in_file.as_ref().map(|it| it.as_deref().unwrap_or(default)));
    // The providers' own endpoints share one set of bucket names.
    let is_custom =
        |it: &str| it != default && !PROVIDER_DOMAINS.iter().any(|domain| it.contains(domain));
    let endpoints = own.zip(endpoint.or(Some(default)));
    let endpoints = endpoints
        .filter(|(own, read)| !url.starts_with("file:") && (is_custom(own) || is_custom(read)));
    let pairs = [value("url").zip(Some(url)), endpoints];
    let mut pairs = pairs.into_iter().flatten();
    let Some((named, read)) = pairs.find(|(named, read)| normalized(named) != normalized(read))
    else {
        return Ok(());
    };
    let message =
        format!("[bucket] in the --settings file names {named}, but the recovery reads {read}");
    Err(Error::usage(escape::plain(&message)).with_flags().with_remedy(
        "correct or remove that section; the new coordinators must use the bucket in --from, or the one in --into if you pass that",
    ))
}

/// Returns the lost machines without the one that the coordinator at `address` replaces.
fn others_than(address: &str, mut lost: Vec<LostCoordinator>) -> Vec<LostCoordinator> {
    lost.retain(|it| !is_pod_address(&it.address));
    if !lost.is_empty() {
        let find = |address: &str| lost.iter().position(|it| it.address == address);
        let replaced = find(address).or_else(|| find("")).unwrap_or(0);
        lost.remove(replaced);
    }
    lost
}

/// Adds a `[bucket]` section, with files for its credentials and CA.
fn with_bucket(
    settings: &SharedFleetSettings,
    bucket: &BucketSettings,
) -> Result<SharedFleetSettings> {
    let lines = bucket.options.iter().map(|(name, value)| format!("{name}='{value}'\n"));
    let credentials: String = lines.collect();
    if !BucketSettings::read_options(&credentials).is_ok_and(|read| read == bucket.options) {
        return Err(Error::new(
            Code::InvalidConfig,
            "cannot write the bucket's environment variables to a credentials file",
        )
        .with_remedy("pass a file that has a [bucket] section with --settings"));
    }
    let mut section = toml::Table::new();
    section.insert("url".to_owned(), bucket.url.clone().into());
    if bucket.allow_http {
        section.insert("allow_http".to_owned(), true.into());
    }
    let credentials = (!credentials.is_empty()).then(|| credentials.into_bytes());
    let mut files = settings.files().to_vec();
    for (key, content) in [("credentials", credentials), ("ca", bucket.ca_pem.clone())] {
        let Some(content) = content else { continue };
        let path = format!("settings/bucket.{key}");
        section.insert(key.to_owned(), path.clone().into());
        files.push(SettingsFile { path, content });
    }
    let text = format!("{}\n[bucket]\n{section}", settings.text());
    Ok(SharedFleetSettings::received(&text, files)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_another_store_are_refused() {
        let copy = Some("https://copy");
        for (section, credentials, read, is_same) in [
            ("credentials = 'file'", "AWS_REGION=a", copy, false),
            ("credentials = 'file'", "AWS_ENDPOINT_URL=https://original", copy, false),
            ("credentials = 'file'", "AWS_ENDPOINT_URL=https://copy/", copy, true),
            ("credentials = 'file'", "AWS_METADATA_ENDPOINT=http://127.0.0.1:9", None, true),
            ("endpoint = 'https://original'", "", None, false),
            ("endpoint = 'https://s3.eu-west-1.amazonaws.com'", "", None, true),
        ] {
            let files = [SettingsFile { path: "file".to_owned(), content: credentials.into() }];
            let checked = require_same_bucket(&section.parse().unwrap(), &files, "s3://b", read);
            assert_eq!(checked.is_ok(), is_same, "{section} {credentials}");
        }
    }

    #[test]
    fn first_coordinator_replaces_one_lost_machine() {
        let lost = |addresses: &[&str]| -> Vec<LostCoordinator> {
            let named =
                |it: &&str| LostCoordinator { name: String::new(), address: it.to_string() };
            addresses.iter().map(named).collect()
        };
        let all = ["a:1", "b:1", "c:1"];
        assert_eq!(others_than("b:1", lost(&all)), lost(&["a:1", "c:1"]));
        assert_eq!(others_than("new:1", lost(&all)), lost(&["b:1", "c:1"]));
        assert_eq!(others_than("a:1", lost(&["b:1", ""])), lost(&["b:1"]));
        assert!(others_than("a:1", lost(&["sr-0.ns.svc:7401", "sr-1.ns.svc:7401"])).is_empty());
    }

    #[test]
    fn bucket_section_keeps_credentials_in_a_file() {
        let bucket = |secret: &str| BucketSettings {
            url: "s3://b/p".to_owned(),
            allow_http: true,
            options: [("AWS_SECRET_ACCESS_KEY".to_owned(), secret.to_owned())].into(),
            ..BucketSettings::default()
        };
        let (base, given) =
            (SharedFleetSettings::default().with_auto_promotion(true), bucket("a'b #c"));
        let settings = with_bucket(&base, &given).unwrap();
        assert_eq!(settings.sections().len(), 2);
        assert!(settings.text().contains("allow_http = true") && !settings.text().contains("a'b"));
        let [file] = settings.files() else { panic!("{settings:?}") };
        let read = BucketSettings::read_options(str::from_utf8(&file.content).unwrap());
        assert_eq!(read.unwrap(), given.options);
        assert!(with_bucket(&base, &bucket("two\nlines")).is_err());
    }
}
