//! Reads recovery key shares from the terminal or a pipe. Terminal input is hidden, and each share
//! is validated immediately so that typos can be corrected. The prompt also accepts the answers of
//! holders in other places. Piped input has one share per line.

use std::fs::File;
use std::io::{ErrorKind, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use backup::text::escape::plain;
use bundle::{MAX_SHARES, RecoveryShare, check_next};
use clap::Args;
use client::files::age_file::is_age_file;
use client::files::keys::damaged_share;
use client::files::share_request::{PastedLine, ShareRequester};
use client::keyring::recovery::{LoadedRecoveryKey, ProvidedShare, combine_error};
use client::{Error, Result, Session};
use proto::input_file;
use proto::input_file::InputLimit;
use proto_types::{Code, KeyFingerprint, file_text};
use rustix::termios::{
    LocalModes, OptionalActions, QueueSelector, Termios, tcflush, tcgetattr, tcsetattr,
};
use zeroize::Zeroizing;

use crate::terminal::identity::IdentityArgs;

/// Number of consecutive invalid entries after which the prompt gives up.
pub(crate) const MAX_INVALID_ENTRIES: u32 = 5;
/// A longer line of an incomplete answer is probably followed by another.
const WRAPPED_LINE_BYTES_MIN: usize = 60;
/// The time in which the rest of a paste arrives.
const PASTE_PAUSE: std::time::Duration = std::time::Duration::from_millis(300);
/// Exceeds the size of the largest share set, including comments.
const INPUT_LIMIT: InputLimit = InputLimit::new(64 << 10, "a list of shares");

/// Adds to the `given` shares: prompts until the threshold is reached, or reads from a pipe. Fails
/// on invalid or conflicting shares in a pipe. A prompt accepts only shares of `key`, if that is set.
pub(crate) fn read_shares(
    given: Vec<ProvidedShare>,
    wanted: Option<usize>,
    key: Option<KeyFingerprint>,
) -> Result<Vec<ProvidedShare>> {
    if std::io::stdin().is_terminal() {
        prompt_for_shares(given, wanted, key)
    } else {
        read_lines(given)
    }
}

/// Reads exactly one share.
pub(crate) fn read_one_share() -> Result<ProvidedShare> {
    let mut given = read_shares(Vec::new(), Some(1), None)?.into_iter();
    match (given.next(), given.next()) {
        (Some(share), None) => Ok(share),
        (None, _) => Err(Error::new(Code::KeyMissing, "no share was given")
            .with_remedy("pass a share file, or one share on standard input")),
        (Some(_), Some(_)) => Err(Error::usage(
            "this command checks one share at a time, but \
            several were given",
        )),
    }
}

/// Disables terminal echo until dropped. This also hides text that is typed or pasted before or
/// between prompts.
pub(crate) struct NoEchoGuard {
    terminal: File,
    before: Termios,
}

impl NoEchoGuard {
    pub(crate) fn begin() -> std::io::Result<Self> {
        let terminal = File::options().read(true).write(true).open("/dev/tty")?;
        let before = tcgetattr(&terminal)?;
        let mut unseen = before.clone();
        unseen.local_modes.remove(LocalModes::ECHO | LocalModes::ECHONL);
        tcsetattr(&terminal, OptionalActions::Now, &unseen)?;
        Ok(Self { terminal, before })
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        // Ignore the error if the terminal is gone.
        let _ = tcsetattr(&self.terminal, OptionalActions::Now, &self.before);
    }
}

/// Prompts for shares on the terminal. While a request is open, only Ctrl-D or Ctrl-C ends the input,
/// so that no pasted text discards the answers.
fn prompt_for_shares(
    mut given: Vec<ProvidedShare>,
    wanted: Option<usize>,
    key: Option<KeyFingerprint>,
) -> Result<Vec<ProvidedShare>> {
    let unseen = NoEchoGuard::begin().map_err(|error| unreadable("the terminal", &error))?;
    let mut slips = 0;
    let mut requester = ShareRequester::generate();
    let request = requester.request();
    // The text before the next prompt. A holder's own share needs no request.
    let mut slip = match wanted {
        Some(_) => String::new(),
        None => format!(
            "Enter the shares. A holder in another place instead runs this command there, and sends you \
             the answer:\n  strongroom key answer --request {request} SHARE_FILE\n\
             It asks for this code. Read it to them in a call, and do not send it: {}\n",
            request.code()
        ),
    };
    // Whether the next line probably belongs to the same paste, and so needs no prompt.
    let (mut is_continued, mut is_in_comment) = (false, false);
    // The shares of another set, in case the first ones were the wrong ones.
    let mut others: Vec<ProvidedShare> = Vec::new();
    loop {
        let needed = given.first().map(|first| usize::from(first.share.set().threshold()));
        let needed = wanted.or(needed);
        if needed.is_some_and(|needed| given.len() >= needed) {
            // The rest of a paste must not answer the next question, or reach the shell's history.
            std::thread::sleep(PASTE_PAUSE);
            let _ = tcflush(&unseen.terminal, QueueSelector::IFlush);
            return Ok(given);
        }
        let number = given.len() + 1;
        let prompt = match needed {
            Some(1) => "share (not shown): ".to_owned(),
            Some(needed) => format!("share {number} of {needed} (not shown): "),
            None => format!("share {number} (not shown): "),
        };
        let prompt = if std::mem::take(&mut is_continued) {
            String::new()
        } else {
            std::mem::take(&mut slip) + &prompt
        };
        let typed = match rpassword::prompt_password(prompt) {
            Ok(typed) => Zeroizing::new(typed),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(given),
            Err(error) => return Err(unreadable("the terminal", &error)),
        };
        // A share file starts with comments.
        is_in_comment =
            typed.trim_start().starts_with('#') || is_in_comment && typed.trim().is_empty();
        is_continued = is_in_comment;
        if is_in_comment {
            continue;
        } else if typed.trim().is_empty() {
            if wanted.is_some() {
                return Ok(given);
            }
            "to give up, and discard the request and its answers, press Ctrl-D\n"
                .clone_into(&mut slip);
            continue;
        }
        let text = match requester.read_line(&typed) {
            PastedLine::Share(text) => text,
            // A share can follow an answer that was cut short.
            PastedLine::Incomplete { .. } if has_share(&typed) => typed,
            PastedLine::Incomplete { is_start } => {
                is_continued = !is_start && typed.len() > WRAPPED_LINE_BYTES_MIN;
                "the answer is incomplete so far; paste the rest, or all of it again\n"
                    .clone_into(&mut slip);
                continue;
            }
            PastedLine::OtherRequest => {
                "this answers another request, and the holder has to answer the one above\n"
                    .clone_into(&mut slip);
                continue;
            }
            PastedLine::Other if typed.starts_with('>') && !has_share(&typed) => {
                continue;
            }
            PastedLine::Other => typed,
        };
        slip.clear();
        let parse = |before: &[ProvidedShare]| {
            let share = parse_next_share(
                text.trim_start_matches(['>', ' ']),
                format!("share {number} as typed"),
                before,
            )?;
            match key.filter(|key| !share.share.set().is_of(*key)) {
                Some(key) => Err(Error::new(
                    Code::WrongKey,
                    format!("this is not a share of the key {}", key.short()),
                )),
                None => Ok(share),
            }
        };
        if let (Some(first), Ok(share)) = (given.first(), parse(&others))
            && first.share.set() != share.share.set()
        {
            let sets = [share.share.set(), first.share.set()].map(ToString::to_string);
            others.push(share);
            let is_majority = others.len() > given.len();
            if is_majority {
                std::mem::swap(&mut given, &mut others);
            }
            let kept = &sets[usize::from(!is_majority)];
            slip = format!(
                "this share belongs to set {}, and the earlier ones to set {}. Continuing with the set that has more shares: {kept}\n",
                sets[0], sets[1]
            );
            continue;
        }
        match parse(&given) {
            Ok(share) => {
                slips = 0;
                given.push(share);
            }
            Err(error) => {
                slips += 1;
                if slips == MAX_INVALID_ENTRIES && wanted.is_some() {
                    return Err(error);
                }
                slip = format!("{}; type it again\n", plain(error.cli_message()));
            }
        }
    }
}

fn has_share(line: &str) -> bool {
    line.to_lowercase().contains("srshare1")
}

fn parse_next_share(text: &str, place: String, given: &[ProvidedShare]) -> Result<ProvidedShare> {
    let share = RecoveryShare::from_text(text).map_err(|error| damaged_share(&place, &error))?;
    let before: Vec<&RecoveryShare> = given.iter().map(|given| &given.share).collect();
    if let Err(error) = check_next(&before, &share) {
        let places = given.iter().map(|given| given.place.as_str()).chain([place.as_str()]);
        return Err(combine_error(&error, &places.collect::<Vec<_>>()));
    }
    Ok(ProvidedShare { share, place })
}

/// Reads one share per line. Blank lines and comments are ignored, so that share files can be piped
/// in.
fn read_lines(mut given: Vec<ProvidedShare>) -> Result<Vec<ProvidedShare>> {
    let text = read_input()?;
    if is_age_file(&text) {
        return Err(Error::usage("standard input contains an encrypted age file")
            .with_remedy("pass each encrypted share as a file, or pipe the output of `age -d`"));
    }
    let text = file_text(&text).map(Zeroizing::new).ok_or_else(|| {
        Error::new(Code::Damaged, "standard input is not text; pass one share per line")
    })?;
    for (number, line) in text.lines().enumerate() {
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        let place = format!("line {} of standard input", number + 1);
        if given.len() >= usize::from(MAX_SHARES) {
            return Err(Error::usage(format!("{place}: too many shares")));
        }
        given.push(parse_next_share(line, place, &given)?);
    }
    Ok(given)
}

/// Reads standard input without the standard library's buffer, which would keep a copy.
fn read_input() -> Result<Zeroizing<Vec<u8>>> {
    let failed = |error: &std::io::Error| unreadable("standard input", error);
    let input = std::io::stdin().as_fd().try_clone_to_owned().map_err(|error| failed(&error))?;
    INPUT_LIMIT.read_file(input.into()).map_err(|error| match input_file::is_too_large(&error) {
        true => Error::usage(format!("cannot read standard input: {error}")),
        false => failed(&error),
    })
}

fn unreadable(what: &str, error: &std::io::Error) -> Error {
    Error::new(Code::LocalIo, format!("cannot read shares from {what}: {error}"))
        .with_remedy("pass the shares as files with --share")
}

/// Shares of the recovery key.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ShareArgs {
    /// File with one share of the recovery key, encrypted with age or not. Repeat the flag for
    /// each share
    #[arg(long, value_name = "FILE")]
    pub share: Vec<PathBuf>,
    /// Prompt for the shares with hidden input, and print a request for holders in other places. Reads
    /// one share per line if standard input is not a terminal. With --share, asks only for the missing
    /// shares
    #[arg(long)]
    pub shares: bool,
    #[command(flatten)]
    pub identity: IdentityArgs,
}

impl ShareArgs {
    /// Returns whether share files were passed or prompting was requested.
    pub(crate) fn are_given(&self) -> bool {
        self.shares || !self.share.is_empty()
    }

    /// Reads the recovery key from the seed `file`, or else reconstructs it from these shares.
    /// Returns `None` if neither was given.
    pub(crate) fn load_key(
        &self,
        file: Option<&Path>,
        session: &Session,
    ) -> Result<Option<LoadedRecoveryKey>> {
        if let Some(path) = file {
            return LoadedRecoveryKey::from_file(path).map(Some);
        }
        if !self.are_given() {
            return Ok(None);
        }
        let files =
            self.share.iter().map(|path| ProvidedShare::decrypt(path, session.identities()));
        let mut shares = files.collect::<Result<Vec<_>>>()?;
        if self.shares {
            shares = read_shares(shares, None, None)?;
        }
        LoadedRecoveryKey::from_shares(&shares).map(Some)
    }
}
