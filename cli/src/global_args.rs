//! The flags that every command accepts, and the output and log formats that they select.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// Help heading for the global options, shown below each command's own options.
const COMMON_OPTIONS_HEADING: &str = "Common options";

/// The variable that sets `--user-dir`.
pub(crate) const USER_DIR_VARIABLE: &str = "STRONGROOM_USER_DIR";

/// Flags shared by all commands.
#[derive(Debug, Args)]
pub struct GlobalArgs {
    /// Directory with your credentials and settings
    /// [default: ~/.config/strongroom]
    #[arg(
        id = "operator_dir",
        long = "user-dir",
        global = true,
        help_heading = COMMON_OPTIONS_HEADING,
        env = USER_DIR_VARIABLE,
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
