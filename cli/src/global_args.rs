//! The flags that every command accepts, and the output and log formats that they select.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// Help heading for the global options, shown below each command's own options.
const COMMON_OPTIONS_HEADING: &str = "Common options";

/// The variable that sets `--user-dir`, and its name in earlier releases.
pub(crate) const USER_DIR_VARIABLES: [&str; 2] = ["STRONGROOM_USER_DIR", "STRONGROOM_OPERATOR_DIR"];

fn directory_in(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Returns the name of the variable from which `--user-dir` is read.
pub(crate) fn user_dir_variable() -> &'static str {
    let set = USER_DIR_VARIABLES.into_iter().find(|name| directory_in(name).is_some());
    set.unwrap_or(USER_DIR_VARIABLES[0])
}

/// Returns an error message if the two variables name different directories, which can belong to different fleets.
pub(crate) fn user_dir_conflict() -> Option<String> {
    let [new, old] = USER_DIR_VARIABLES;
    let resolve = |name| directory_in(name).map(|path| path.canonicalize().unwrap_or(path));
    let (one, other) = (resolve(new)?, resolve(old)?);
    (one != other).then(|| {
        let (one, other) = (one.display(), other.display());
        format!("{new} is {one}, but its earlier name {old} is {other}; unset the one that you do not want")
    })
}

/// Flags shared by all commands.
#[derive(Debug, Args)]
pub struct GlobalArgs {
    /// Directory with your credentials and settings
    /// [default: ~/.config/strongroom]
    #[arg(id = "operator_dir", 
        long = "user-dir",
        alias = "operator-dir",
        global = true,
        help_heading = COMMON_OPTIONS_HEADING,
        env = user_dir_variable(),
        value_name = "DIR"
    )]
    pub user_dir: Option<PathBuf>,
    /// Output format: table, wide, json or yaml
    #[arg(
        short,
        long,
        global = true,
        help_heading = COMMON_OPTIONS_HEADING,
        env = "STRONGROOM_OUTPUT",
        value_enum,
        hide_possible_values = true,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub output: Format,
    /// Format of the log on standard error: text or json
    #[arg(
        long,
        global = true,
        help_heading = COMMON_OPTIONS_HEADING,
        env = "STRONGROOM_LOG",
        value_enum,
        hide_possible_values = true,
        default_value = "text",
        value_name = "FORMAT"
    )]
    pub log: LogFormat,
    /// Log level or filter, such as info,openraft=warn [default: info for a running
    /// coordinator or agent, otherwise error]
    #[arg(
        long,
        global = true,
        help_heading = COMMON_OPTIONS_HEADING,
        env = "STRONGROOM_LOG_LEVEL",
        value_name = "FILTER"
    )]
    pub log_level: Option<String>,
}

/// Output format of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For people.
    Table,
    /// Tables with additional columns.
    Wide,
    /// For programs; stable.
    Json,
    /// The same data as JSON.
    Yaml,
    /// A printable page; only for `report`.
    Html,
}

impl Format {
    /// Returns `true` for JSON and YAML.
    pub const fn is_structured(self) -> bool {
        matches!(self, Self::Json | Self::Yaml)
    }
}

/// Log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object per line.
    Json,
}
