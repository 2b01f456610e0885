//! Builds the findings about controllers. Coordinators can read findings, so they use the
//! controller's configured label and never name an object (invariant K1).

use backup::source::findings::{raise, raise_as};
use proto::v1;
use proto_types::{FindingKind, Sequence, Severity};

use super::health::ControllerIssue;
use super::high_availability::Weakness;
use crate::finding_kinds as kinds;

const TO_CLUSTER: &str = "--to-kubernetes";

/// The finding kinds that are resolved automatically when their cause is gone.
pub(crate) const KINDS: [&FindingKind; 10] = [
    &kinds::CONTROLLER_MISSING,
    &kinds::CONTROLLER_STOPPED,
    &kinds::CONTROLLER_EMPTY,
    &kinds::CONTROLLER_RESTORE_FAILED,
    &kinds::CONTROLLER_FEW_REPLICAS,
    &kinds::CONTROLLER_ON_ONE_NODE,
    &kinds::CONTROLLER_NOT_SPREAD,
    &kinds::CONTROLLER_NO_VOLUME,
    &kinds::CONTROLLER_NO_INIT_CONFIG,
    &kinds::CONTROLLER_KEY_SECRET_NOT_KEPT,
];

/// Builds the finding for a controller that is down or empty. `flag` is the `restore` flag for a
/// controller with internal state.
pub(crate) fn for_issue(
    issue: ControllerIssue,
    subject: &str,
    is_automatic: bool,
    flag: Option<&str>,
) -> v1::Finding {
    match issue {
        ControllerIssue::Missing => raise(
            &kinds::CONTROLLER_MISSING,
            subject,
            "the Deployment or StatefulSet named in agent.toml does not exist in the cluster",
        ),
        ControllerIssue::Stopped => raise(
            &kinds::CONTROLLER_STOPPED,
            subject,
            "no replica has been ready for at least 15 s, although replicas are desired",
        ),
        ControllerIssue::Empty(backup) => {
            let message = match flag {
                Some(_) => {
                    format!(
                        "the controller is running again, but its configuration is missing; backup \
                        {backup} contains it"
                    )
                }
                None => {
                    format!(
                        "the controller is running again, but its objects are missing; backup {backup} \
                        contains them"
                    )
                }
            };
            let mut finding =
                with_command(flag, Some(backup), raise(&kinds::CONTROLLER_EMPTY, subject, message));
            if is_automatic {
                finding.remedy =
                    "the agent restores them automatically; no action is needed unless this \
                     finding stays open"
                        .to_owned();
            }
            finding
        }
    }
}

/// Builds the finding for a case that an agent without persisted state leaves to the user. `backup`
/// contains objects that newer backups lack; `None` means that a restore was interrupted.
pub(crate) fn needs_decision(
    subject: &str,
    backup: Option<Sequence>,
    flag: Option<&str>,
) -> v1::Finding {
    let message = match backup {
        Some(backup) => format!(
            "the controller's objects are in backup {backup} but not in newer backups; the agent \
             has no record of that period and cannot tell whether the deletion was intended"
        ),
        None => {
            "a previous agent restored only some of the controller's objects; this agent has no \
            record of that restore and will not resume it"
                .to_owned()
        }
    };
    with_command(flag, backup, raise(&kinds::CONTROLLER_IN_DOUBT, subject, message))
}

/// Substitutes this controller's `restore` flag and the backup in the suggested fix.
fn with_command(
    flag: Option<&str>,
    backup: Option<Sequence>,
    mut finding: v1::Finding,
) -> v1::Finding {
    let remedy = finding.remedy.replace(TO_CLUSTER, flag.unwrap_or(TO_CLUSTER));
    let number = backup.map_or("NUMBER".to_owned(), |backup| backup.to_string());
    finding.remedy = remedy.replace("NUMBER", &number);
    finding
}

/// Builds the finding for an automatic restore of internal state. A user must clear it.
pub(crate) fn state_restored(subject: &str, mismatches: usize, from: Sequence) -> v1::Finding {
    let (severity, result) = match mismatches {
        0 => (Severity::Warning, "and verified that it matches".to_owned()),
        mismatches => {
            (Severity::Critical, format!("but {mismatches} items differ from the backup"))
        }
    };
    let message = format!(
        "the controller restarted empty: the agent restored its configuration from backup {from}, \
         {result}"
    );
    raise_as(&kinds::CONTROLLER_RESTORED, severity, subject, message)
}

/// Builds the finding for an automatic restore of objects. A user must clear it.
pub(crate) fn restored(
    subject: &str,
    objects: usize,
    mismatches: usize,
    from: Sequence,
    safety: Sequence,
) -> v1::Finding {
    let changed = match mismatches {
        0 => String::new(),
        mismatches => format!(", but {mismatches} differ from the backup"),
    };
    let message = format!(
        "the controller restarted without its objects: the agent restored {objects} from backup \
         {from}{changed}; the state before the restore is in backup {safety}"
    );
    raise(&kinds::CONTROLLER_RESTORED, subject, message)
}

/// Builds the finding for an interrupted restore that will not be retried.
pub(crate) fn given_up(
    subject: &str,
    from: Sequence,
    safety: Sequence,
    flag: Option<&str>,
) -> v1::Finding {
    let message = format!(
        "the controller restarted without its objects, and the agent could not restore all of \
         them from backup {from}: it is unknown which are missing; the state before the restore \
         is in backup {safety}"
    );
    let mut finding = raise_as(&kinds::CONTROLLER_RESTORED, Severity::Critical, subject, message);
    finding.remedy =
        "restore the missing objects from that backup with `strongroom restore --cluster NAME \
         --backup NUMBER --to-kubernetes`, then run `strongroom finding clear`"
            .to_owned();
    with_command(flag, Some(from), finding)
}

/// Builds the finding for a failed or partial restore. The detailed reason may name objects, so it
/// is written to a file in the agent's state directory instead.
pub(crate) fn not_restored(
    subject: &str,
    from: Sequence,
    code: &str,
    flag: Option<&str>,
) -> v1::Finding {
    let message =
        format!("cannot restore all of the controller's objects from backup {from}: {code}");
    with_command(flag, Some(from), raise(&kinds::CONTROLLER_RESTORE_FAILED, subject, message))
}

/// Builds the finding for a resilience weakness.
pub(crate) fn for_weakness(weakness: Weakness, subject: &str) -> v1::Finding {
    let (kind, message) = match weakness {
        Weakness::FewReplicas => (
            &kinds::CONTROLLER_FEW_REPLICAS,
            "fewer than three replicas are desired: its state will not survive a node failure",
        ),
        Weakness::OneNode => (&kinds::CONTROLLER_ON_ONE_NODE, "all replicas run on one node"),
        Weakness::NotSpread => {
            (&kinds::CONTROLLER_NOT_SPREAD, "no scheduling rule spreads the replicas across nodes")
        }
        Weakness::NoVolume => (
            &kinds::CONTROLLER_NO_VOLUME,
            "the controller has no persistent volume: its state is lost when all replicas stop",
        ),
        Weakness::NoInitConfig => (
            &kinds::CONTROLLER_NO_INIT_CONFIG,
            "the ConfigMap with the controller's initial configuration is missing or not backed up",
        ),
        Weakness::KeySecretNotKept => (
            &kinds::CONTROLLER_KEY_SECRET_NOT_KEPT,
            "the Secret that decrypts the controller's data is not in any backup: without it, a \
             backup of that data cannot be decrypted",
        ),
    };
    raise(kind, subject, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_findings_for_controllers_are_valid_and_registered() {
        let mut found = Vec::new();
        for issue in [
            ControllerIssue::Missing,
            ControllerIssue::Stopped,
            ControllerIssue::Empty(Sequence::new(7)),
        ] {
            found.push(for_issue(issue, "nv", false, None));
        }
        found.push(not_restored("nv", Sequence::new(7), "PARTIAL", None));
        for weakness in [
            Weakness::FewReplicas,
            Weakness::OneNode,
            Weakness::NotSpread,
            Weakness::NoVolume,
            Weakness::NoInitConfig,
            Weakness::KeySecretNotKept,
        ] {
            found.push(for_weakness(weakness, "nv"));
        }
        let names: Vec<&str> = found.iter().map(|finding| finding.kind.as_str()).collect();
        assert_eq!(names, KINDS.map(|kind| kind.name));
        found.extend([
            restored("nv", 3, 1, Sequence::new(7), Sequence::new(9)),
            given_up("nv", Sequence::new(7), Sequence::new(9), None),
            state_restored("nv", 1, Sequence::new(7)),
        ]);
        for finding in found {
            assert!((1..512).contains(&finding.message.len()), "{finding:?}");
            assert!((1..512).contains(&finding.remedy.len()), "{finding:?}");
        }
    }
}
