//! Tests hidden prompts, line wrapping and color on a pseudo-terminal created by util-linux's
//! `script`.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use crate::shares::{ShareFixture, agent_fixture};

/// A process that runs on its own pseudo-terminal.
struct Terminal {
    child: Child,
    seen: String,
}

impl Terminal {
    fn start(command: &mut Command) -> Self {
        command.env("NO_COLOR", "1");
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { child, seen: String::new() }
    }

    /// Reads until the terminal shows `wanted`, and returns the output since the previous call.
    fn read_until(&mut self, wanted: &str) -> String {
        let mut byte = [0];
        while !self.seen.ends_with(wanted) {
            let read = self.child.stdout.as_mut().unwrap().read(&mut byte).unwrap();
            assert_eq!(read, 1, "{wanted:?} was not shown, but {:?}", self.seen);
            self.seen.push(char::from(byte[0]));
        }
        std::mem::take(&mut self.seen)
    }

    fn type_line(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().unwrap();
        input.write_all(format!("{line}\n").as_bytes()).unwrap();
        input.flush().unwrap();
    }
}

/// Starts `key verify` on a terminal, where it prompts for shares to decrypt a backup.
fn verify(holders: &ShareFixture) -> Terminal {
    start(holders, "key verify --file point.srx --shares")
}

fn start(holders: &ShareFixture, arguments: &str) -> Terminal {
    let line = format!("'{}' {arguments}", env!("CARGO_BIN_EXE_strongroom"));
    Terminal::start(
        Command::new("script")
            .args(["-qec", &line, "/dev/null"])
            .current_dir(holders.directory())
            .env_remove("STRONGROOM_OUTPUT"),
    )
}

fn assert_shares_not_echoed(holders: &ShareFixture, shown: &str) {
    // The request before the first prompt is random, and could contain a group by chance.
    let shown = shown[shown.find("share 1").unwrap()..].to_lowercase();
    for share in [1, 4, 5].map(|index| holders.text(index)) {
        for group in share.split(' ').skip(1) {
            assert!(!shown.contains(group), "{group} of a share was shown: {shown}");
        }
    }
}

#[test]
fn shares_prompt_hides_input_and_retries_typos() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let mut terminal = verify(&holders);
    let mut all = terminal.read_until("share 1 (not shown): ");
    terminal.type_line(&format!("{}q", holders.text(1)));
    let slip = terminal.read_until("share 1 (not shown): ");
    assert!(slip.contains("type it again"), "{slip}");
    all += &slip;
    terminal.type_line(&holders.text(1));
    all += &terminal.read_until("share 2 of 3 (not shown): ");
    terminal.type_line(&holders.text(1).to_uppercase());
    let slip = terminal.read_until("share 2 of 3 (not shown): ");
    assert!(slip.contains("was provided twice"), "{slip}");
    all += &slip;
    terminal.type_line(&holders.text(4).replace(' ', ""));
    all += &terminal.read_until("share 3 of 3 (not shown): ");
    terminal.type_line(&holders.text(5));
    all += &terminal.read_until("agent keys`)");
    assert!(all.contains("The shares of set"), "{all}");
    assert_shares_not_echoed(&holders, &all);
    drop(terminal.child.stdin.take());
    assert!(terminal.child.wait().unwrap().success());
}

#[test]
fn shares_pasted_together_are_not_echoed() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let mut terminal = verify(&holders);
    let mut all = terminal.read_until("share 1 (not shown): ");
    terminal.type_line(&[1, 4, 5].map(|index| holders.text(index)).join("\n"));
    all += &terminal.read_until("agent keys`)");
    assert!(all.contains("The shares of set"), "{all}");
    assert_shares_not_echoed(&holders, &all);
    drop(terminal.child.stdin.take());
    assert!(terminal.child.wait().unwrap().success());
}

/// Answers a request as the holder of a share, and returns the screen after the code.
fn answer(holders: &ShareFixture, share: u8, request: &str, code: &str) -> String {
    let mut terminal = start(holders, &format!("key answer --request {request} share-{share}"));
    let question = terminal.read_until("reads to you: ");
    assert!(question.contains("full share") && !question.contains(code), "{question}");
    // A wrong code is asked for once more.
    terminal.type_line(&format!("{code}\n{code}"));
    std::io::read_to_string(terminal.child.stdout.take().unwrap()).unwrap()
}

#[test]
fn shares_of_remote_holders_open_only_for_their_request() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let (mut terminal, mut other) = (verify(&holders), verify(&holders));
    let [(request, code), (other_request, other_code)] = [&mut terminal, &mut other].map(|it| {
        let shown = it.read_until("share 1 (not shown): ");
        let after =
            |text: &str| shown.split(text).nth(1).unwrap().lines().next().unwrap().to_owned();
        (after("--request ").replace(" SHARE_FILE", ""), after("do not send it: "))
    });
    let line_of = |screen: String| {
        screen.lines().find(|line| line.starts_with("sranswer1")).map(str::to_owned).ok_or(screen)
    };
    // Someone has replaced the request in the chat, but the holder gets the code by voice.
    let refused = line_of(answer(&holders, 1, &other_request, &code)).unwrap_err();
    assert!(refused.contains("does not belong") && !refused.contains(&other_code), "{refused}");

    let first = line_of(answer(&holders, 1, &request, &code)).unwrap();
    other.type_line(&first);
    other.read_until("answers another request");
    other.child.kill().unwrap();
    other.child.wait().unwrap();
    terminal.type_line(&first[..first.len() - 8]);
    terminal.read_until("incomplete");
    // Neither a share of another set nor a stray Enter loses the request.
    terminal.type_line(&ShareFixture::of(&agent_fixture("recovery.key")).text(2));
    terminal.type_line("");
    terminal.read_until("press Ctrl-D");
    terminal.type_line(&"\nThanks\n".repeat(6));
    terminal.type_line(&format!("Bob 03:12 `{first}`"));
    terminal.read_until("the set that has more shares");
    // A mail program has wrapped and quoted this answer.
    let fourth = line_of(answer(&holders, 4, &request, &code.replace(' ', "-"))).unwrap();
    for line in fourth.trim().as_bytes().chunks(70) {
        terminal.type_line(&format!("> {}\n", str::from_utf8(line).unwrap()));
    }
    terminal.read_until("share 3 of 3 (not shown): ");
    // The output of `age -d` is a whole share file.
    terminal.type_line(&std::fs::read_to_string(holders.directory().join("share-5")).unwrap());
    let shown = terminal.read_until("agent keys`)");
    assert!(shown.contains("The shares of set") && !shown.contains("again"), "{shown}");
    drop(terminal.child.stdin.take());
    assert!(terminal.child.wait().unwrap().success());
}

#[test]
fn vault_unseal_prompt_hides_input_and_retries_typos() {
    let fixtures =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../sources/vault/format/tests/fixtures/vault");
    let init = std::fs::read(format!("{fixtures}/shares-1.21.4.json")).unwrap();
    let init: serde_json::Value = serde_json::from_slice(&init).unwrap();
    let keys =
        [&init["unseal_keys_hex"][2], &init["unseal_keys_b64"][0]].map(|key| key.as_str().unwrap());
    let get =
        format!("'{}' vault get vault-1.21.4.snap secret/app/db", env!("CARGO_BIN_EXE_strongroom"));
    let mut script = Command::new("script");
    script.args(["-qec", &get, "/dev/null"]).current_dir(fixtures).env_remove("STRONGROOM_OUTPUT");
    let mut terminal = Terminal::start(&mut script);
    let mut shown = terminal.read_until("unseal key 1 of 2 (hidden): ");
    assert!(shown.contains("requires 2 of 3 unseal keys"), "{shown}");
    for (typed, answer) in [
        (&keys[0][..40], "try again"),
        (keys[0], "2 of 2"),
        (keys[0], "already entered"),
        (keys[1], "example-3"),
    ] {
        terminal.type_line(typed);
        shown += &terminal.read_until(answer);
    }
    assert!(terminal.child.wait().unwrap().success());
    assert!(keys.iter().all(|key| !shown.contains(&key[..16])), "{shown}");
}

#[test]
fn tables_and_help_wrap_only_on_a_terminal() {
    for args in ["explain", "restore --help"] {
        let line = format!("stty cols 90; '{}' {args}", env!("CARGO_BIN_EXE_strongroom"));
        let mut script = Command::new("script");
        script
            .args(["-qec", &line, "/dev/null"])
            .env_clear()
            .env("NO_COLOR", "1")
            .stdin(Stdio::null());
        let shown = String::from_utf8(script.env("PATH", "/usr/bin:/bin").output().unwrap().stdout)
            .unwrap();
        let piped = crate::run(args.split(' ')).stdout;
        let widest = |text: &str| text.lines().map(|line| line.chars().count()).max().unwrap();
        assert!(widest(&piped) > 100, "{piped}");
        // The usage and the examples are commands, which are never wrapped.
        let lines = shown.lines().take_while(|line| *line != "Examples:");
        let rest: Vec<&str> = lines.filter(|line| !line.starts_with("Usage")).collect();
        let mut examples = piped.lines().skip_while(|line| *line != "Examples:");
        assert!(examples.all(|line| shown.contains(line)), "{shown}");
        assert!(widest(&rest.join("\n")) <= 90, "{shown}");
        let there: std::collections::BTreeSet<&str> = shown.split_whitespace().collect();
        let lost: Vec<_> = piped.split_whitespace().filter(|word| !there.contains(word)).collect();
        assert!(lost.is_empty(), "{lost:?}: {shown}");
    }
}

#[test]
fn color_requires_a_terminal_that_allows_it() {
    let shown = |setting: &str, args: &str| {
        let line = format!("{setting} '{}' {args}", env!("CARGO_BIN_EXE_strongroom"));
        let mut script = Command::new("script");
        script.args(["-qec", &line, "/dev/null"]).env_clear().env("PATH", "/usr/bin:/bin");
        String::from_utf8(script.stdin(Stdio::null()).output().unwrap().stdout).unwrap()
    };
    for (args, colored) in
        [("--help", "Usage:"), ("explain", "critical"), ("explain nonsense", "help:")]
    {
        let text = shown("TERM=xterm", args);
        assert!(text.contains(&format!("m{colored}\u{1b}[0m")), "{text:?}");
        let piped = crate::run(args.split(' '));
        for text in
            [shown("NO_COLOR=1", args), shown("TERM=dumb", args), piped.stdout + &piped.stderr]
        {
            assert!(text.contains(colored) && !text.contains('\u{1b}'), "{text:?}");
        }
    }
    assert!(!shown("TERM=xterm", "explain -o yaml").contains('\u{1b}'));
}
