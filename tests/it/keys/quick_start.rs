//! Tests that the first steps with a fleet leave no key on disk unnoticed.

use std::path::Path;

use bundle::PersonalKeyFile;
use proto::identity::Role;
use proto_types::Code;
use serde_json::Value;
use tests::cli::dialog::Dialog;
use tests::{Agent, BootstrappedFleet, Cli, Fleet, text};

use crate::access::enroll::loopback;
use crate::keys::personal::User;

fn personal_key(directory: &Path) -> PersonalKeyFile {
    let text = std::fs::read_to_string(directory.join("personal.key")).unwrap();
    PersonalKeyFile::from_text(&text).unwrap()
}

#[tests::second_tier]
async fn shares_are_piped_only_as_json() {
    let directory = tempfile::tempdir().unwrap();
    let files = || std::fs::read_dir(directory.path()).unwrap().count();
    let run = async |arguments: &[&str]| {
        let mut command = Cli::without_user().table_command(arguments);
        command.current_dir(directory.path());
        Cli::finish(command).await
    };
    let refused = run(&["key", "init"]).await;
    assert_eq!((refused.exit, refused.stdout.as_str(), files()), (2, "", 0), "{refused:?}");
    assert!(refused.stderr.contains("-o json") && refused.stderr.contains("--out DIR"));

    let piped = run(&["key", "init", "-o", "json"]).await.success().json();
    assert_eq!((piped["shares"].as_array().unwrap().len(), files()), (5, 1));
    let written = run(&["key", "init", "--out", "keys"]).await.success();
    assert!(written.stdout.contains("Distribute them"), "{written:?}");
}

#[tests::second_tier]
async fn login_offers_to_encrypt_a_signers_new_key() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let files =
        [1, 2, 3, 4, 5].map(|it| fleet.directory().join(format!("keys/share-{it}-of-5.txt")));
    let shares = files.each_ref().map(|file| std::fs::read_to_string(file).unwrap()).concat();
    let invite = async |name: &str| {
        let invited = fleet.json(0, &["user", "add", name, "--role", "admin"]).await;
        let directory = fleet.directory().join(name);
        (Cli::with_user_dir(&directory), directory, tests::agent::text(&invited, "token"))
    };
    let paste_shares = async |cli: &Cli, token: &str| {
        let mut dialog = Dialog::start(&cli.table_command(&["login", token, "--shares"]));
        dialog.expect("share 1 (not shown): ").await;
        // The two shares that are not needed must not become the passphrase.
        dialog.type_line(&shares).await;
        dialog.expect("(empty for none): ").await;
        dialog
    };

    let (cli, directory, token) = invite("ann").await;
    let mut dialog = paste_shares(&cli, &token).await;
    for (line, next) in
        [("horse", "repeat it: "), ("hrose", "(empty for none): "), ("horse", "repeat it: ")]
    {
        dialog.type_line(line).await;
        dialog.expect(next).await;
    }
    dialog.type_line("horse").await;
    let screen = dialog.agree().await.success().stdout;
    assert!(!screen.contains("warning") && !screen.contains("horse"), "{screen}");
    let root = cli.json(&["fleet", "authority", "status"]).await["root"].take();
    assert!(screen.contains(&format!("CA fingerprint {}", root.as_str().unwrap())), "{screen}");
    let PersonalKeyFile::Encrypted(key) = personal_key(&directory) else { panic!("{screen}") };
    let key = key.decrypt("horse").expect("the passphrase decrypts the key");
    // An existing key is kept, and needs no passphrase to become a signer's.
    let flags = files[..3].iter().flat_map(|file| ["--share", text(file)]);
    let flags: Vec<&str> = flags.collect();
    let again = cli.json(&[&["login"][..], &flags].concat()).await;
    assert_eq!(again["signers"][0]["fingerprint"], key.public().fingerprint().to_string());
    assert_eq!((&again["ca_fingerprint"], &again["warnings"]), (&root, &Value::Null));

    let (cli, directory, token) = invite("bob").await;
    let mut dialog = paste_shares(&cli, &token).await;
    dialog.type_line("").await;
    let screen = dialog.agree().await.success().stdout;
    assert!(matches!(personal_key(&directory), PersonalKeyFile::Plain(_)), "{screen}");

    // The other commands that create a key make the same offer.
    let init = [&["access", "init"][..], &flags].concat();
    for (name, command) in [("dora", &["access", "fingerprint"][..]), ("emil", &init)] {
        let (cli, directory, token) = invite(name).await;
        cli.json(&["login", token.as_str()]).await;
        let mut dialog = Dialog::start(&cli.table_command(command));
        for prompt in ["(empty for none): ", "repeat it: "] {
            dialog.expect(prompt).await;
            dialog.type_line("horse").await;
        }
        let screen = dialog.agree().await.success().stdout;
        assert!(matches!(personal_key(&directory), PersonalKeyFile::Encrypted(_)), "{screen}");
    }

    // Without a terminal, the warning's command encrypts the key.
    let (cli, directory, token) = invite("cleo").await;
    let scripted = cli.json(&[&["login", token.as_str()][..], &flags].concat()).await;
    assert!(scripted["warnings"].to_string().contains("`strongroom access passphrase`"));
    let mut dialog = Dialog::start(&cli.table_command(&["access", "passphrase"]));
    for prompt in ["new passphrase: ", "repeat it: "] {
        dialog.expect(prompt).await;
        dialog.type_line("horse").await;
    }
    let screen = dialog.agree().await.success().stdout;
    assert!(matches!(personal_key(&directory), PersonalKeyFile::Encrypted(_)), "{screen}");
}

#[tests::simulated]
async fn colleague_tests_a_grant_without_writing_keys() {
    let fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    for name in ["notes", "tls.key"] {
        std::fs::write(source.join(name), name).unwrap();
    }
    let agent = Agent::enroll(&fleet, "harbour", &source, &["*.key"]).await;
    agent.backup().await;
    let (admin, alice) =
        (User::first_signer(&fleet).await, User::new(&fleet, "alice", Role::Viewer).await);

    let verify = "backup verify harbour --decrypt";
    assert_eq!(alice.json("backup verify harbour").await["decrypted"], false);
    alice.run(verify).await.assert_refused("no grant", Code::WrongKey, &["no grant"]);
    admin.json(&alice.grant("--cluster harbour")).await;
    let verified = alice.json(verify).await;
    assert!(verified["decrypted"] == true && verified["blobs_opened"] == 2, "{verified}");
    assert_eq!(alice.json("backup verify --all --decrypt").await["decrypted"], true);

    // A restore names the keys, but only if it writes them.
    let restore = format!("restore harbour --to {}", text(&fleet.scratch("out")));
    for (flags, is_written) in [("--include notes", false), ("", true), ("", false)] {
        let warnings = alice.json(&format!("{restore} {flags}")).await["warnings"].to_string();
        let warning = "1 key file without encryption (tls.key)";
        assert_eq!(warnings.contains(warning), is_written, "{warnings}");
    }
}
