//! Derives the text of an error for programs from its text for the command line, so that each
//! error is written once.

const SHORT_FLAGS: [(&str, &str); 3] = [("-n", "namespace"), ("-l", "selector"), ("-o", "output")];
/// The separators after which a remedy is still complete.
const SEPARATORS: [&str; 4] = ["; ", ". ", ", or ", "\n"];

/// Returns the flags in `text` with their offsets. It skips quoted values, and the flags of
/// `kubectl` and `helm` commands.
pub fn find(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.match_indices('-').filter_map(move |(at, _)| {
        let (before, rest) = text.split_at(at);
        let word = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next()?;
        let is_long = word.strip_prefix("--").is_some_and(|it| it.starts_with(char::is_lowercase));
        let is_flag = (is_long || SHORT_FLAGS.iter().any(|(short, _)| *short == word))
            && (before.is_empty() || before.ends_with([' ', '`', '(']));
        let command = before.rsplit_once('`').map_or("", |(_, command)| command);
        let is_foreign = command.starts_with("kubectl ") || command.starts_with("helm ");
        let is_quoted = before.matches('"').count() % 2 == 1;
        (is_flag && !is_foreign && !is_quoted).then_some((at, word))
    })
}

fn last_separator(text: &str) -> Option<usize> {
    SEPARATORS.iter().filter_map(|separator| text.rfind(separator)).max()
}

/// Returns the steps of a remedy that precede the first step with a flag.
pub fn steps_without_flags(remedy: &str) -> Option<&str> {
    match find(remedy).next() {
        Some((at, _)) => last_separator(&remedy[..at]).map(|end| &remedy[..end]),
        None => Some(remedy),
    }
}

/// Returns a message without flags, and the options that it is about. A flag in the first clause is
/// the error's subject, and becomes the option's name. A flag in a later clause is advice, so the
/// message ends before that clause.
pub(crate) fn rewrite(message: &str) -> (String, Vec<String>) {
    let (mut text, mut options, mut copied) = (String::new(), Vec::new(), 0);
    for (at, flag) in find(message) {
        let before = &message[copied..at];
        if let Some(end) = last_separator(before).max(before.rfind(": ")) {
            return (text + &before[..end], options);
        }
        let short = SHORT_FLAGS.iter().find(|(short, _)| *short == flag);
        let option = short.map_or(&flag[2..], |(_, name)| *name).replace('-', "_");
        text += &format!("{before}`{option}`");
        options.push(option);
        copied = at + flag.len();
    }
    (text + &message[copied..], options)
}
