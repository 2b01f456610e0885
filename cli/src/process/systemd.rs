//! Suggests the command that starts a newly configured server, using its `deploy/systemd` unit
//! where that applies.

use std::path::Path;

use ::backup::text::escape;

/// Parent of the coordinator and agent directories that the systemd units use.
const HOME: &str = "/var/lib/strongroom";

/// A server that has a systemd unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerUnit {
    /// `strongroom-coordinator`
    Coordinator,
    /// `strongroom-agent`
    Agent,
}

impl ServerUnit {
    const fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Agent => "agent",
        }
    }

    /// Returns the directory that the server's unit uses.
    pub fn directory(self) -> String {
        format!("{HOME}/{}", self.name())
    }

    /// Returns the command that starts the server with `config`.
    pub fn start_command(self, config: &Path) -> String {
        // The same check as sd_booted(3).
        self.start_command_for(config, Path::new("/run/systemd/system").is_dir())
    }

    fn start_command_for(self, config: &Path, has_systemd: bool) -> String {
        let name = self.name();
        if has_systemd && config.parent() == Some(Path::new(&self.directory())) {
            format!("systemctl enable --now strongroom-{name}")
        } else {
            format!("strongroom {name} run --config {}", escape::path(config))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_config_in_the_unit_directory_uses_systemctl() {
        let theirs = Path::new("/var/lib/strongroom/agent/agent.toml");
        let command = |config, systemd| ServerUnit::Agent.start_command_for(config, systemd);
        assert_eq!(command(theirs, true), "systemctl enable --now strongroom-agent");
        let by_hand = "strongroom agent run --config /var/lib/strongroom/agent/agent.toml";
        assert_eq!(command(theirs, false), by_hand);
        let elsewhere = command(Path::new("here/agent.toml"), true);
        assert_eq!(elsewhere, "strongroom agent run --config here/agent.toml");
    }
}
