//! Tests for backing up the output of a command.

use std::path::Path;

use backup::source::list_all;

use super::*;

fn source(directory: &Path, command: &[&str]) -> CommandSource {
    let config = CommandConfig {
        command: command.iter().map(|part| (*part).to_owned()).collect(),
        file: "shop.dump".to_owned(),
        min_bytes: 3,
        timeout_seconds: 120,
        is_key: false,
        directory: directory.to_owned(),
    };
    let (name, runtime) = ("db".to_owned(), Handle::current());
    let (directory, traces) = (directory.join("spool"), ProcessCleanup::default());
    CommandSource { name, config, directory, runtime, traces, failure: OnceLock::new() }
}

fn read(source: &CommandSource) -> Result<Vec<u8>, ReadError> {
    let (entries, _) = list_all(source).unwrap();
    assert_eq!(entries[0].path, b"shop.dump");
    let mut reading = source.read(&entries[0])?;
    let mut found = Vec::new();
    while let Some(PieceData::Bytes(piece)) = reading.next_piece()? {
        found.extend_from_slice(&piece);
    }
    reading.finish()?;
    Ok(found)
}

#[tokio::test]
async fn command_output_requires_success_and_minimum_size() {
    tokio::task::spawn_blocking(outputs).await.unwrap();
}

fn outputs() {
    let temp = tempfile::tempdir().unwrap();
    std::fs::write(temp.path().join("here"), "a file beside the config").unwrap();
    for (command, expected) in [
        (&["printf", "%s", "a b"][..], Ok("a b")),
        (&["cat", "here"], Ok("a file beside the config")),
        // Arguments are not expanded by a shell.
        (&["printf", "%s", "$HOME *"], Ok("$HOME *")),
        (&["sh", "-c", "printf abc > {output}; echo noise"], Ok("abc")),
        (&["sh", "-c", "printf abcdef; exit 3"], Err(())),
        (&["sh", "-c", "printf abcdef > {output}; exit 3"], Err(())),
        (&["sh", "-c", "printf abcdef; kill -9 $$"], Err(())),
        // The form that the manual recommends for pipelines.
        (&["bash", "-o", "pipefail", "-c", "(printf abcdef; exit 3) | cat"], Err(())),
        (&["printf", "ab"], Err(())),
        (&["true", "{output}"], Err(())),
        (&["mkfifo", "{output}"], Err(())),
        (&["no-such-program"], Err(())),
        // Commands that hang, write forever or leave background processes running.
        (&["sh", "-c", "printf abc; sleep 60"], Err(())),
        (&["sh", "-c", "printf abc > {output}; sleep 60"], Err(())),
        (&["sh", "-c", "printf abc > {output}; sleep 60 &"], Err(())),
        (&["sh", "-c", "exec yes"], Err(())),
    ] {
        let mut source = source(temp.path(), command);
        if command.iter().any(|part| part.contains("sleep") || part.contains("yes")) {
            source.config.timeout_seconds = 1;
        }
        let found = read(&source);
        let expected = expected.map(|text| text.as_bytes().to_vec());
        assert_eq!(found, expected.map_err(|()| INCOMPLETE), "{command:?}");
        assert_eq!(std::fs::read_dir(temp.path().join("spool")).unwrap().count(), 0, "{command:?}");
    }
    // The spool path is relative if the agent was started with a relative path.
    let up: PathBuf = std::env::current_dir().unwrap().iter().skip(1).map(|_| "..").collect();
    let spool = up.join(temp.path().strip_prefix("/").unwrap()).join("spool");
    let writes = source(temp.path(), &["cp", "here", "{output}"]);
    let found = read(&CommandSource { directory: spool, ..writes });
    assert_eq!(found.unwrap(), b"a file beside the config");
}
