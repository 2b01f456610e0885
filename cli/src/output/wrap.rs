//! Wraps text between words. A word or a `code span` that is too long overflows, so that it can still be copied.

/// A line that names one of these outside backticks may be a command to copy.
const PROGRAMS: [&str; 5] = ["strongroom", "kubectl", "systemctl", "helm", "curl"];
/// Units that stay on the same line as their number.
const UNITS: [&str; 8] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "ms", "s"];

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
            && !words(sentence).any(|word| PROGRAMS.contains(&word));
        let label = &line[..line.len() - sentence.len()];
        if is_prose {
            hanging(label, sentence, label.len().max(2), columns)
        } else {
            line.to_owned()
        }
    };
    text.split('\n').map(wrap).collect::<Vec<_>>().join("\n")
}

/// Returns `label` and `text`, with every further line indented by `indent` spaces.
pub(super) fn hanging(label: &str, text: &str, indent: usize, columns: usize) -> String {
    let mut wrapped = label.to_owned();
    let mut used = label.chars().count();
    for (line_number, line) in text.split('\n').enumerate() {
        for (word_number, word) in words(line).enumerate() {
            let length = word.chars().count();
            if word_number > 0 && (word.is_empty() || used + 1 + length <= columns) {
                wrapped.push(' ');
                used += 1;
            } else if word_number > 0 || line_number > 0 {
                wrapped.push('\n');
                wrapped.push_str(&" ".repeat(indent));
                used = indent;
            }
            wrapped.push_str(word);
            used += length;
        }
    }
    wrapped
}

/// Splits at spaces outside backticks, except between a number and its unit.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let (mut in_code, mut end) = (false, 0);
    line.split(move |c: char| {
        let start = end;
        end += c.len_utf8();
        in_code ^= c == '`';
        c == ' ' && !in_code && !is_quantity(&line[..start], &line[end..])
    })
}

/// Returns whether `before` ends with a number and `after` starts with a unit.
fn is_quantity(before: &str, after: &str) -> bool {
    let unit = after.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
    before.ends_with(|c: char| c.is_ascii_digit()) && UNITS.contains(&unit)
}

#[cfg(test)]
mod tests {
    use super::prose;

    #[test]
    fn prose_wraps_between_words() {
        assert_eq!(prose("  2 to create, 0 skipped", 16), "  2 to create, 0\n  skipped");
        assert_eq!(prose("by the agent's clock\n", 16), "by the agent's\n  clock\n");
        assert_eq!(
            prose("  help: run `strongroom node scrub` again", 16),
            "  help: run\n        `strongroom node scrub`\n        again"
        );
    }

    #[test]
    fn a_number_stays_with_its_unit() {
        assert_eq!(
            prose("  2 new, 0 refused; 0 B to write", 21),
            "  2 new, 0 refused;\n  0 B to write"
        );
        assert_eq!(prose("café 1.5 MiB, 2 Backups", 9), "café\n  1.5 MiB,\n  2\n  Backups");
    }

    #[test]
    fn commands_tables_and_data_are_not_wrapped() {
        let text = "next: strongroom restore a@1 --to out\nNAME  LAST BACKUP\n  key: a long value\n# a comment\n";
        assert_eq!(prose(text, 8), text);
    }
}
