//! Access to the seal key of an auto-unsealed Vault: a transit engine, OpenBao's static key, or a
//! command that calls a key management service (KMS).

mod stanza;
mod transit;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use backup::source::{SettingsFingerprint, SourceTable};
use backup::text::escape;
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD};
use proto::input_file::{self, InputLimit};
use proto_types::Code;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use vault_format::vault::{SealError, SealKey, SealWrappedValue, VaultSealConfig};
use zeroize::Zeroizing;

use self::transit::TransitSeal;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A seal encrypts only keys and checksums.
const OUTPUT_BYTES_MAX: usize = 16 << 10;
const COMMAND_REMEDY: &str = "check the command's credentials and its error output. It must read \
     the ciphertext from standard input, and print the plaintext as raw bytes or base64";

type Plaintext = Zeroizing<Vec<u8>>;

/// The configured way to use a seal key.
#[derive(Debug, Clone)]
pub enum SealAccess {
    /// A Vault server configuration with a `seal "transit"` stanza.
    Config {
        file: PathBuf,
        /// Whether `VAULT_ADDR`, `VAULT_TOKEN` and the like describe the transit Vault. In a
        /// restore, they describe the target instead.
        uses_client_variables: bool,
    },
    /// The key files of OpenBao's static seal. After a rotation, a snapshot may need two.
    Keys(Vec<PathBuf>),
    /// A program and its arguments, which decrypt standard input to standard output.
    Command(Vec<String>),
}

/// The value of `seal_key`.
#[derive(serde::Deserialize)]
#[serde(untagged, expecting = "expected a file or a list of files")]
pub(crate) enum SealKeyFiles {
    One(PathBuf),
    Several(Vec<PathBuf>),
}

enum LoadedSealKey {
    Transit(Box<TransitSeal>),
    Static(Vec<Plaintext>),
    Command(Vec<String>),
}

impl SealAccess {
    /// Validates the seal settings of a source, reporting problems to `table`.
    pub(crate) fn checked(
        config: Option<PathBuf>,
        keys: Option<SealKeyFiles>,
        command: Option<Vec<String>>,
        table: &mut SourceTable<'_>,
    ) -> Option<Self> {
        if command.as_ref().is_some_and(Vec::is_empty) {
            table.problem("seal_command", "set this to a program and its arguments");
        }
        let keys = keys.map(|keys| match keys {
            SealKeyFiles::One(file) => vec![file],
            SealKeyFiles::Several(files) => files,
        });
        if keys.as_ref().is_some_and(Vec::is_empty) {
            table.problem("seal_key", "set this to a file, or to a list of files");
        }
        let keys = keys.map(|files| files.iter().map(|file| table.base.join(file)).collect());
        let config = config
            .map(|file| Self::Config { file: table.base.join(file), uses_client_variables: true });
        let mut given =
            config.into_iter().chain(keys.map(Self::Keys)).chain(command.map(Self::Command));
        let first = given.next();
        if let Some(second) = given.next() {
            let name = if matches!(second, Self::Keys(_)) { "seal_key" } else { "seal_command" };
            table.problem(name, "set only one of `seal_config`, `seal_key` and `seal_command`");
        }
        first
    }

    /// Records the settings on which a backup depends.
    pub(crate) fn record_settings(&self, settings_hash: &mut SettingsFingerprint) {
        match self {
            Self::Config { file, .. } => settings_hash.add("seal_config", file),
            Self::Keys(files) => files.iter().for_each(|file| settings_hash.add("seal_key", file)),
            Self::Command(args) => {
                args.iter().for_each(|arg| settings_hash.add("seal_command", arg));
            }
        }
    }

    /// Reads the configured files. No service is contacted until a snapshot is decrypted.
    pub fn load(&self) -> Result<Arc<dyn SealKey>, SealError> {
        Ok(Arc::new(match self {
            Self::Config { file, uses_client_variables } => {
                LoadedSealKey::Transit(Box::new(TransitSeal::read(file, *uses_client_variables)?))
            }
            Self::Keys(files) => LoadedSealKey::Static(
                files.iter().map(|file| read_static_key(file)).collect::<Result<_, _>>()?,
            ),
            Self::Command(args) => LoadedSealKey::Command(args.clone()),
        }))
    }
}

fn read_static_key(file: &Path) -> Result<Plaintext, SealError> {
    let failed = |code, cause: &dyn std::fmt::Display| {
        let message = format!("cannot read the seal key from {}: {cause}", escape::path(file));
        SealError::new(code, message, "use the file that `current_key` names in the seal stanza")
    };
    let bytes = InputLimit::CREDENTIAL.read(file);
    let bytes = bytes.map_err(|error| failed(input_file::error_code(&error), &error))?;
    let text = bytes.trim_ascii();
    let readings =
        [Some(bytes.to_vec()), hex::decode(text).ok(), BASE64_STANDARD.decode(text).ok()];
    let key = readings.into_iter().flatten().map(Zeroizing::new).find(|key| key.len() == 32);
    key.ok_or_else(|| failed(Code::KeyTooShort, &"expected 32 bytes: raw, in hex or in base64"))
}

impl SealKey for LoadedSealKey {
    fn decrypt(
        &self,
        seal: &VaultSealConfig,
        value: &SealWrappedValue,
    ) -> Result<Option<Plaintext>, SealError> {
        match (self, seal.kind.as_str()) {
            (Self::Transit(transit), "transit") => {
                wait_for(transit.decrypt(value.kms_ciphertext())).map(Some)
            }
            (Self::Static(keys), "static") => {
                Ok(keys.iter().find_map(|key| value.decrypt_with(key)))
            }
            (Self::Command(args), kind) if kind != "static" => {
                let output = wait_for(run_command(args, seal, value))?;
                Ok(if value.is_envelope() { value.decrypt_with(&output) } else { Some(output) })
            }
            _ => Err(SealError::new(
                Code::InvalidArgument,
                "the seal setting is for another type of seal",
                seal.decryption_hint(),
            )),
        }
    }
}

/// Runs `work` to completion on its own thread, so that the caller may or may not be in a runtime.
fn wait_for(
    work: impl Future<Output = Result<Plaintext, SealError>> + Send,
) -> Result<Plaintext, SealError> {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| {
            SealError::new(Code::LocalIo, error, "check the limit on open files")
        })?;
        runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await }).map_err(|_| {
            let message = format!("no response from the key service for {} s", TIMEOUT.as_secs());
            SealError::new(Code::Unavailable, message, "check that the key service is reachable")
        })?
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Decrypts with the user's command. Errors omit its arguments and output, which may be secret.
async fn run_command(
    args: &[String],
    seal: &VaultSealConfig,
    value: &SealWrappedValue,
) -> Result<Plaintext, SealError> {
    let failed = |cause: &dyn std::fmt::Display| {
        let message = format!("the seal command failed: {cause}");
        SealError::new(Code::KeyMissing, message, COMMAND_REMEDY)
    };
    let (program, arguments) = args.split_first().ok_or_else(|| failed(&"it is empty"))?;
    let mut child = tokio::process::Command::new(program)
        .args(arguments)
        .env("STRONGROOM_SEAL_TYPE", &seal.kind)
        .env("STRONGROOM_SEAL_KEY_ID", value.key_id().unwrap_or_default())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| failed(&error))?;
    if let Some(mut input) = child.stdin.take() {
        // If the command exits without reading, its status is the better diagnosis.
        let _ = input.write_all(&command_input(&seal.kind, value.kms_ciphertext())).await;
    }
    let mut output = Zeroizing::new(Vec::with_capacity(2 * OUTPUT_BYTES_MAX));
    if let Some(printed) = child.stdout.take() {
        let read = printed.take(OUTPUT_BYTES_MAX as u64).read_to_end(&mut output).await;
        if read.map_err(|error| failed(&error))? == OUTPUT_BYTES_MAX {
            return Err(failed(&"its output is too long"));
        }
    }
    match child.wait().await.map_err(|error| failed(&error))? {
        status if !status.success() => Err(failed(&status)),
        _ if output.is_empty() => Err(failed(&"it printed nothing")),
        _ => Ok(decode_output(output)),
    }
}

/// Returns the raw bytes that the KMS encrypted. Older Azure Key Vault seals store them as
/// unpadded base64url.
fn command_input(kind: &str, stored: &[u8]) -> Vec<u8> {
    let decoded = BASE64_URL_SAFE_NO_PAD.decode(stored).ok();
    decoded.filter(|_| kind == "azurekeyvault").unwrap_or_else(|| stored.to_vec())
}

/// Decodes base64 or base64url, with or without padding. Other output is the plaintext itself: a
/// random key, a JSON array and a checksum list are not valid in either encoding.
fn decode_output(output: Plaintext) -> Plaintext {
    let mut text = output.clone();
    text.retain(|byte| !byte.is_ascii_whitespace());
    while text.last() == Some(&b'=') {
        text.pop();
    }
    let decoded = BASE64_STANDARD_NO_PAD.decode(&*text);
    decoded.or_else(|_| BASE64_URL_SAFE_NO_PAD.decode(&*text)).map_or(output, Zeroizing::new)
}

#[cfg(test)]
mod tests {
    use base64::prelude::BASE64_URL_SAFE;

    use super::*;

    /// Encodes to characters that differ between base64 and base64url.
    const KEY: [u8; 32] = [0xfb; 32];

    #[test]
    fn vault_seal_command_output_is_decoded_from_every_base64() {
        let decoded = |output: &[u8]| decode_output(Zeroizing::new(output.to_vec())).to_vec();
        for engine in
            [BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD]
        {
            assert_eq!(decoded(format!("{}\n", engine.encode(KEY)).as_bytes()), KEY);
        }
        for raw in [&KEY[..], &b"[\"a2V5\"]"[..], &b"00ff  meta.json\n"[..]] {
            assert_eq!(decoded(raw), raw);
        }
    }

    #[test]
    fn vault_seal_command_receives_raw_azure_keys() {
        let text = BASE64_URL_SAFE_NO_PAD.encode(KEY);
        assert_eq!(command_input("azurekeyvault", text.as_bytes()), KEY);
        assert_eq!(command_input("azurekeyvault", &KEY), KEY);
        assert_eq!(command_input("ocikms", text.as_bytes()), text.as_bytes());
    }
}
