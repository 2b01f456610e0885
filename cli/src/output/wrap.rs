//! Wraps text between words. A word or a `code span` that is too long overflows, so that it can still be copied.

use textwrap::core::Word;
use textwrap::{Options, WordSeparator, WordSplitter};

/// A line that names one of these outside backticks may be a command to copy.
pub(super) const PROGRAMS: [&str; 5] = ["strongroom", "kubectl", "systemctl", "helm", "curl"];

/// Wraps the lines of `text` that are prose. Tables, indented data and commands stay as they are.
pub(super) fn prose(text: &str, columns: usize) -> String {
    let wrap = |line: &str| {
        // An indented summary, such as "  28 to create, 0 to overwrite".
        let counts = line
            .strip_prefix("  ")
            .filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()) && rest.contains(", "));
        let sentence = line.strip_prefix("  help: ").or(counts).unwrap_or(line);
        let is_prose = sentence.starts_with(|c: char| c.is_alphanumeric() || c == '`')
            && !sentence.contains("  ")
            && !words(sentence).any(|word| PROGRAMS.contains(&word.word));
        let label = &line[..line.len() - sentence.len()];
        // textwrap trims trailing spaces, which a prompt needs.
        if is_prose && line.len() > columns {
            hanging(label, sentence, label.len().max(2), columns)
        } else {
            line.to_owned()
        }
    };
    text.split('\n').map(wrap).collect::<Vec<_>>().join("\n")
}

/// Returns `label` and `text`, with every further line indented by `indent` spaces.
pub(super) fn hanging(label: &str, text: &str, indent: usize, columns: usize) -> String {
    let indent = " ".repeat(indent);
    let options = Options::new(columns)
        .initial_indent(label)
        .subsequent_indent(&indent)
        .break_words(false)
        .word_splitter(WordSplitter::NoHyphenation)
        .word_separator(WordSeparator::Custom(words));
    textwrap::fill(text, options)
}

/// Splits at spaces outside backticks.
fn words(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut in_code = false;
    let ends_word = move |c: char| {
        in_code ^= c == '`';
        c == ' ' && !in_code
    };
    Box::new(line.split_inclusive(ends_word).map(Word::from))
}

#[cfg(test)]
mod tests {
    use super::prose;

    #[test]
    fn prose_wraps_between_words() {
        assert_eq!(prose("  2 to create, 0 skipped", 16), "  2 to create, 0\n  skipped");
        assert_eq!(prose("by the agent's clock\n", 16), "by the agent's\n  clock\n");
        assert_eq!(prose("see /a-long/file-name", 8), "see\n  /a-long/file-name");
        assert_eq!(
            prose("  help: run `strongroom node scrub` again", 16),
            "  help: run\n        `strongroom node scrub`\n        again"
        );
    }

    #[test]
    fn commands_tables_and_data_are_not_wrapped() {
        let text = "next: strongroom restore a@1 --to out\nNAME  LAST BACKUP\n  key: a long value\n# a comment\n";
        assert_eq!(prose(text, 8), text);
    }
}
