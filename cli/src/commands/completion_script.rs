//! The scripts that `strongroom completion` prints to register dynamic completion with a shell.

use clap::ValueEnum;
use clap_complete::env::{EnvCompleter, Fish, Zsh};

/// Environment variable that names the shell requesting completions.
pub(crate) const COMPLETE_ENV_VAR: &str = "STRONGROOM_COMPLETE";
const PROGRAM: &str = "strongroom";

/// Custom bash script. The one from `clap_complete` uses bash's word splitting, which also splits
/// at `=` and at the `@` in a backup ID.
const BASH: &str = r#"_strongroom() {
    mapfile -t COMPREPLY < <(STRONGROOM_COMPLETE=bash strongroom -- "${COMP_LINE:0:COMP_POINT}" "$2" 2>/dev/null)
    # An empty line alone: a path, which bash completes itself.
    if [[ ${#COMPREPLY[@]} == 1 && -z ${COMPREPLY[0]} ]]; then
        COMPREPLY=()
        compopt -o default
    fi
}
complete -o nosort -F _strongroom strongroom
"#;
/// When autoloaded from `fpath`, the script runs on the first Tab and must also complete that
/// request.
const ZSH_LOADED: &str =
    "if [[ $funcstack[1] == _strongroom ]]; then _clap_dynamic_completer_strongroom; fi\n";

/// A shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    /// Version 4.4 or later.
    Bash,
    /// After `compinit`.
    Zsh,
    /// Version 3 or later.
    Fish,
}

/// Returns the completion script for `shell`.
pub(crate) fn script(shell: Shell) -> String {
    let of = |shell: &dyn EnvCompleter| {
        let mut text = Vec::new();
        // Writing to a `Vec` cannot fail.
        let _ = shell.write_registration(COMPLETE_ENV_VAR, PROGRAM, PROGRAM, PROGRAM, &mut text);
        String::from_utf8_lossy(&text).into_owned()
    };
    match shell {
        Shell::Bash => BASH.to_owned(),
        Shell::Zsh => of(&Zsh) + ZSH_LOADED,
        Shell::Fish => of(&Fish),
    }
}
