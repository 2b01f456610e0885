//! Checks that an error below the CLI declares the flags in its message, so that the SDK can leave
//! them out. Remedies need no declaration.

use proto::cli_flags;

/// The code that precedes the string literal of an error's message.
const MESSAGE_STARTS: [&str; 4] = ["Error::new(", "Error::usage(", "refusal(", "let message ="];

/// Returns the messages in a function that name a flag.
fn messages_with_flags(function: &str) -> impl Iterator<Item = &str> {
    let starts = MESSAGE_STARTS.into_iter().flat_map(move |start| function.split(start).skip(1));
    let messages = starts.filter_map(|code| {
        let (arguments, literal) = code.split_once('"')?;
        // At most the error's code comes first.
        let arguments = arguments.replace("code()", "");
        let is_message = arguments.matches(',').count() <= 1 && !arguments.contains([')', ';']);
        literal.split('"').next().filter(|_| is_message)
    });
    messages.filter(|message| cli_flags::find(message).next().is_some())
}

#[test]
fn tidy_errors_declare_the_flags_in_their_messages() {
    let exempt = ["cli/", "ui/", "tests/", "benches/"];
    let (mut checked, mut undeclared) = (0, Vec::new());
    for (path, text) in super::workspace_sources() {
        if exempt.iter().any(|it| path.starts_with(it)) || path.contains("tests") {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        // The coordinator declares the flags of all refusals when it converts them.
        let is_declared = code.contains(".with_flags") || path.ends_with("refusal.rs");
        let derived = code.split("#[error(").skip(1).map(str::trim_start);
        let derived = derived.filter_map(|it| it.strip_prefix('"')?.split('"').next());
        let derived = derived.filter(|it| !is_declared && cli_flags::find(it).next().is_some());
        undeclared.extend(derived.map(|message| format!("{path}: {message:?}")));
        for function in code.split("fn ") {
            let messages: Vec<&str> = messages_with_flags(function).collect();
            checked += messages.len();
            if messages.len() > function.matches(".with_flags").count() {
                undeclared.push(format!("{path}: {messages:?}"));
            }
        }
    }
    assert!(checked > 20, "found only {checked} messages with flags: update this test");
    assert!(undeclared.is_empty(), "call `with_flags` or `with_flags_in`: {undeclared:#?}");
}

/// Code that compares parts of a message changes its behavior when someone rewords that message.
#[test]
fn tidy_restores_do_not_search_their_own_messages() {
    let texts =
        ["reason", "note", "warning", "remedy", "cli_message()", "cli_remedy()", "it.message"];
    let searches = [
        "contains",
        "starts_with",
        "ends_with",
        "split_once",
        "strip_prefix",
        "replace",
        "trim_start_matches",
    ];
    let mut found = Vec::new();
    for (path, text) in super::workspace_sources() {
        let is_concerned = ["restore", "undo", "fleet_recovery"].iter().any(|it| path.contains(it));
        // Findings are stored as text, and those of automatic restores fill in placeholders.
        let has_findings = path.starts_with("coordinator/") || path.ends_with("findings.rs");
        if !is_concerned || path.contains("tests") || has_findings {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code: String = code.split_whitespace().collect();
        let calls =
            texts.iter().flat_map(|text| searches.map(|search| format!("{text}.{search}(")));
        found
            .extend(calls.filter(|call| code.contains(call)).map(|call| format!("{path}: {call}")));
    }
    assert!(found.is_empty(), "decide by a `FailureReason` or another typed field: {found:#?}");
}
