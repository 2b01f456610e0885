//! Asks for confirmations and passphrases on the terminal.

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal, Read, Write};

use client::{Error, Result};
use proto_types::Code;
use zeroize::Zeroizing;

use crate::output::Screen;
use crate::terminal::share_entry::NoEchoGuard;

/// Supplies the passphrase of the personal key without a prompt.
const PASSPHRASE_VARIABLE: &str = "STRONGROOM_PASSPHRASE";
/// Maximum length of a line that is read from standard input.
const LINE_BYTES_MAX: u64 = 4096;

pub(crate) fn is_interactive() -> bool {
    std::io::stdin().is_terminal()
}

fn unreadable(error: std::io::Error) -> Error {
    Error::new(Code::LocalIo, format!("cannot read the input: {error}"))
}

fn read_line() -> Result<Zeroizing<String>> {
    read_line_from(std::io::stdin().lock())
}

fn read_line_from(input: impl BufRead) -> Result<Zeroizing<String>> {
    let mut line = Zeroizing::new(String::with_capacity(LINE_BYTES_MAX as usize));
    input.take(LINE_BYTES_MAX).read_line(&mut line).map_err(unreadable)?;
    if line.is_empty() || line.len() as u64 == LINE_BYTES_MAX {
        return Err(Error::usage("expected one line on standard input"));
    }
    let length = line.trim_end_matches(['\r', '\n']).len();
    line.truncate(length);
    Ok(line)
}

/// Returns whether a person can answer a prompt. A program that captures the output cannot.
pub(crate) fn can_ask(screen: &Screen) -> bool {
    screen.captured().is_none() && is_interactive()
}

/// Returns whether the user must still be asked about `action`, given their `--yes` flag. Fails if
/// nobody can be asked: a missing terminal is never consent.
pub(crate) fn must_ask(screen: &Screen, yes: bool, action: &str) -> Result<bool> {
    if yes || can_ask(screen) {
        return Ok(!yes);
    }
    let message =
        format!("{action} needs confirmation, and there is no terminal; nothing was changed");
    Err(Error::usage(message).with_remedy("to confirm it, run the command again with --yes"))
}

/// Fails unless the user has passed `--yes`, or answers `question` with yes. Call it before the first
/// change, and only if there is something to confirm.
pub(crate) fn require_consent(
    screen: &Screen,
    yes: bool,
    action: &str,
    question: &str,
) -> Result<()> {
    if must_ask(screen, yes, action)? { confirm(question) } else { Ok(()) }
}

/// Fails unless the user answers yes. It is for offers and checks that `--yes` does not answer, and
/// that the caller declines unless [`can_ask`]. For all others, use [`require_consent`].
pub(crate) fn confirm(question: &str) -> Result<()> {
    write!(std::io::stderr(), "{question} [y/N] ").map_err(unreadable)?;
    match read_line().map(|answer| answer.trim().to_lowercase()).as_deref() {
        Ok("y" | "yes") => Ok(()),
        _ => {
            Err(Error::usage("not confirmed; nothing was changed")
                .with_remedy("answer y to continue"))
        }
    }
}

/// Lists the options, and returns the index of the one that the user picks. The caller checks
/// [`is_interactive`].
pub(crate) fn choose(question: &str, options: &[String]) -> Result<usize> {
    let lines = options.iter().zip(1..).map(|(option, number)| format!("  {number}. {option}\n"));
    let (lines, last) = (lines.collect::<String>(), options.len());
    write!(std::io::stderr(), "{question}\n{lines}Enter a number from 1 to {last}: ")
        .map_err(unreadable)?;
    let number = read_line().ok().and_then(|answer| answer.trim().parse::<usize>().ok());
    number.filter(|it| (1..=last).contains(it)).map(|it| it - 1).ok_or_else(|| {
        Error::usage("nothing was chosen; nothing was changed")
            .with_remedy(format!("enter a number from 1 to {last}"))
    })
}

/// Asks on the terminal, even if standard input is a pipe.
pub(crate) fn visible(prompt: &str) -> Result<Zeroizing<String>> {
    let mut terminal =
        File::options().read(true).write(true).open("/dev/tty").map_err(unreadable)?;
    write!(terminal, "{prompt}").map_err(unreadable)?;
    read_line_from(BufReader::new(terminal))
}

pub(super) fn hidden(prompt: &str) -> Result<Zeroizing<String>> {
    let _no_echo = NoEchoGuard::begin().map_err(unreadable)?;
    rpassword::prompt_password(prompt).map(Zeroizing::new).map_err(unreadable)
}

/// Reads all of standard input, or one line without echo if that is a terminal.
pub(crate) fn secret_text(prompt: &str) -> Result<Zeroizing<String>> {
    const BYTES_MAX: usize = 64 << 10;
    if is_interactive() {
        return hidden(prompt);
    }
    let mut bytes = Zeroizing::new(Vec::with_capacity(BYTES_MAX));
    std::io::stdin().take(BYTES_MAX as u64).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() == BYTES_MAX {
        return Err(Error::usage("expected less than 64 KiB on standard input"));
    }
    proto::input_file::decode(&bytes).map_err(unreadable)
}

/// Returns the passphrase from the environment, if it is set there.
pub(crate) fn passphrase_from_environment() -> Option<Zeroizing<String>> {
    std::env::var(PASSPHRASE_VARIABLE).ok().filter(|it| !it.is_empty()).map(Zeroizing::new)
}

/// Returns the passphrase of the personal key.
pub(crate) fn passphrase() -> Result<Zeroizing<String>> {
    match passphrase_from_environment() {
        Some(passphrase) => Ok(passphrase),
        None if is_interactive() => hidden("passphrase of your personal key: "),
        None => Err(Error::new(Code::KeyMissing, "your personal key needs its passphrase")
            .with_remedy(format!("run the command in a terminal, or set {PASSPHRASE_VARIABLE}"))),
    }
}

/// Offers a passphrase for a new personal key. Returns `None` if the user declines. The caller checks
/// [`is_interactive`].
pub(crate) fn offer_passphrase() -> Result<Option<Zeroizing<String>>> {
    let mut lead = "Your new personal key will decrypt backups.";
    loop {
        let passphrase = hidden(&format!("{lead}\npassphrase to encrypt it (empty for none): "))?;
        if passphrase.is_empty() {
            return Ok(None);
        } else if hidden("repeat it: ")? == passphrase {
            return Ok(Some(passphrase));
        }
        lead = "The passphrases differ.";
    }
}

/// Reads a new passphrase twice from the terminal, or once from standard input.
pub(crate) fn new_passphrase() -> Result<Zeroizing<String>> {
    let passphrase = if is_interactive() { hidden("new passphrase: ")? } else { read_line()? };
    if passphrase.is_empty() {
        return Err(
            Error::usage("the passphrase is empty").with_remedy("to remove it, pass --remove")
        );
    }
    if is_interactive() && hidden("repeat it: ")? != passphrase {
        return Err(Error::usage("the passphrases differ; nothing was changed"));
    }
    Ok(passphrase)
}
