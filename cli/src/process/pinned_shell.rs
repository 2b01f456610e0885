//! Starts programs with a `KUBECONFIG` that the startup files of bash, zsh and fish cannot replace.
//!
//! Each shell runs the user's startup files, and then sets the variable and its prompt again. It
//! repeats that before every prompt, because tools such as direnv set variables in a prompt hook.

use std::ffi::OsString;
use std::path::Path;
use std::{env, fs, io};

use tokio::process::Command;

/// Variables that override the kubeconfig, and could send a client to a live cluster.
const OVERRIDING_VARIABLES: &str = "KUBERNETES_MASTER HELM_KUBEAPISERVER HELM_KUBECAFILE \
    HELM_KUBECONTEXT HELM_KUBETLS_SERVER_NAME HELM_KUBETOKEN";

const PIN: &str = r#"[ "${KUBECONFIG-}" = "$STRONGROOM_OPEN/kubeconfig" ] ||
    (KUBECONFIG=) 2>/dev/null || { echo 'error: a startup file made KUBECONFIG read-only' >&2; exit 1; }
[ "${KUBECONFIG-}" = "$STRONGROOM_OPEN/kubeconfig" ] || export KUBECONFIG="$STRONGROOM_OPEN/kubeconfig"
export KUBECACHEDIR="$STRONGROOM_OPEN/cache" BASH_ENV="$STRONGROOM_OPEN/bashenv"
unset {VARIABLES}
alias exec='exec ' bash='bash --rcfile "$STRONGROOM_OPEN/bashrc"' fish='fish -C _strongroom_pin'
case ${PS1-} in *"($STRONGROOM_BACKUP) "*) ;; *) PS1="($STRONGROOM_BACKUP) ${PS1-}" ;; esac
"#;
const SOURCE_PIN: &str = r#". "$STRONGROOM_OPEN/pin.sh""#;
/// The trap runs after the user sources a file, which may have replaced the prompt hook.
const BASH: &str = r#"[ ! -f ~/.bashrc ] || . ~/.bashrc
_strongroom_pin() {
    . "$STRONGROOM_OPEN/pin.sh"
    if [[ ${PROMPT_COMMAND[*]-} = *'. "$STRONGROOM_OPEN/pin.sh"' ]]; then
        :
    elif [ "${#PROMPT_COMMAND[@]}" -gt 1 ]; then
        PROMPT_COMMAND+=('. "$STRONGROOM_OPEN/pin.sh"')
    else
        PROMPT_COMMAND+=$'\n''. "$STRONGROOM_OPEN/pin.sh"'
    fi
}
_strongroom_pin
trap _strongroom_pin RETURN
"#;
/// Runs after the profile of `bash -lc`.
const BASH_ENV: &str = r#"! shopt -q login_shell || . "$STRONGROOM_OPEN/pin.sh""#;
/// Replaces each of zsh's startup files.
const ZSH: &str = r#"ZDOTDIR=${STRONGROOM_ZDOTDIR:-$HOME}
[[ ! -f $ZDOTDIR/{FILE} ]] || source "$ZDOTDIR/{FILE}"
export STRONGROOM_ZDOTDIR=${ZDOTDIR:-$HOME} ZDOTDIR=$STRONGROOM_OPEN
_strongroom_pin() { source "$STRONGROOM_OPEN/pin.sh"; }
_strongroom_pin
precmd_functions=(${precmd_functions:#_strongroom_pin} _strongroom_pin)
"#;
const FISH: &str = r#"function _strongroom_pin --on-event fish_prompt --on-event fish_preexec
    set -gx KUBECONFIG $STRONGROOM_OPEN/kubeconfig
    set -gx KUBECACHEDIR $STRONGROOM_OPEN/cache
    set -gx BASH_ENV $STRONGROOM_OPEN/bashenv
    for name in {VARIABLES}; set -q $name; and set -gu $name; end
    functions -q _strongroom_prompt; and return
    functions -c fish_prompt _strongroom_prompt
    function fish_prompt; echo -n "($STRONGROOM_BACKUP) "; _strongroom_prompt; end
end
function fish; command fish -C _strongroom_pin $argv; end
"#;

/// Builds the command for `words`, or for the user's shell if there are none. `directory` has the
/// file `kubeconfig`, and receives the startup files. The prompt starts with `label`.
pub(crate) fn command(words: &[OsString], directory: &Path, label: &str) -> io::Result<Command> {
    let write = |name: &str, text: &str| {
        fs::write(directory.join(name), text.replace("{VARIABLES}", OVERRIDING_VARIABLES))
    };
    write("pin.sh", PIN)?;
    write("bashrc", BASH)?;
    write("bashenv", BASH_ENV)?;
    for name in [".zshenv", ".zprofile", ".zshrc", ".zlogin"] {
        write(name, &ZSH.replace("{FILE}", name))?;
    }
    fs::create_dir_all(directory.join("fish/vendor_conf.d"))?;
    write("fish/vendor_conf.d/strongroom-open.fish", FISH)?;

    let variable = |name: &str| env::var_os(name).filter(|it| !it.is_empty());
    let program = words.first().cloned().or_else(|| variable("SHELL")).unwrap_or_default();
    let mut command = Command::new(&program);
    match Path::new(&program).file_name().and_then(|it| it.to_str()) {
        Some("bash") => _ = command.arg("--rcfile").arg(directory.join("bashrc")),
        Some("fish") => _ = command.args(["--init-command", "_strongroom_pin"]),
        Some("zsh") => {}
        // Other shells offer no way to run a command after their startup files.
        name if words.is_empty() || name == Some("sh") && words.len() == 1 => {
            command = Command::new("/bin/sh");
            command.env("ENV", directory.join("pin.sh"));
        }
        _ => {}
    }
    command.args(words.iter().skip(1));
    command.env("KUBECONFIG", directory.join("kubeconfig"));
    command.env("KUBECACHEDIR", directory.join("cache"));
    command.env("STRONGROOM_OPEN", directory).env("STRONGROOM_BACKUP", label);
    // These also reach a shell that another shell starts, as with `exec fish` in `.bashrc`.
    let own_files = variable("STRONGROOM_ZDOTDIR").or_else(|| variable("ZDOTDIR"));
    command.env("STRONGROOM_ZDOTDIR", own_files.unwrap_or_default()).env("ZDOTDIR", directory);
    let others = variable("XDG_DATA_DIRS").unwrap_or("/usr/local/share:/usr/share".into());
    command.env("XDG_DATA_DIRS", [directory.into(), others].join(&*OsString::from(":")));
    command.env("PROMPT_COMMAND", SOURCE_PIN).env("BASH_ENV", directory.join("bashenv"));
    for name in OVERRIDING_VARIABLES.split(' ') {
        command.env_remove(name);
    }
    Ok(command)
}
