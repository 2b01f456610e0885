//! What people are told of controllers, as findings of the fleet. Coordinators read them: they name
//! the controller by its label in the config, and no object (invariant K1). Pure.

use proto::v1;
use proto_types::{FindingKind, Sequence, Severity};

use super::posture::Weakness;
use super::standing::Trouble;
use crate::findings::{raise, raise_as};
use crate::kubernetes::finding_kinds as kinds;

const TO_CLUSTER: &str = "--to-kubernetes";

/// Findings about one controller that are over when its trouble is.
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

/// What is said of a controller that does not run, or runs without its objects. `option`: that of `restore` for one
/// with a state of its own.
pub(crate) fn of_trouble(
    trouble: Trouble,
    subject: &str,
    restores: bool,
    option: Option<&str>,
) -> v1::Finding {
    match trouble {
        Trouble::Missing => raise(
            &kinds::CONTROLLER_MISSING,
            subject,
            "the Deployment or StatefulSet that the agent's config names is not in the cluster",
        ),
        Trouble::Stopped => raise(
            &kinds::CONTROLLER_STOPPED,
            subject,
            "replicas are desired and none was ready for 15 s and more",
        ),
        Trouble::Empty(point) => {
            let message = match option {
                Some(_) => {
                    format!("it runs again, and its configuration is gone; point {point} holds it")
                }
                None => {
                    format!("it runs again, and its objects are gone; point {point} holds them")
                }
            };
            let mut finding = by(option, raise(&kinds::CONTROLLER_EMPTY, subject, message));
            if restores {
                finding.remedy =
                    "the agent restores them by itself; nothing is to be done unless this stays"
                        .to_owned();
            }
            finding
        }
    }
}

/// What an agent without notes leaves to a person. `point` holds objects that newer ones lack; none: a restore was
/// broken off.
pub(crate) fn in_doubt(
    subject: &str,
    point: Option<Sequence>,
    option: Option<&str>,
) -> v1::Finding {
    let message = match point {
        Some(point) => format!(
            "point {point} holds its objects, and newer ones do not; the agent has no notes of that time, and does \
             not know whether somebody meant that"
        ),
        None => "an agent before this one had restored only a part of its objects; this one has no notes of that, \
                 and does not go on"
            .to_owned(),
    };
    by(option, raise(&kinds::CONTROLLER_IN_DOUBT, subject, message))
}

/// With the option of `restore` that is right for this controller.
fn by(option: Option<&str>, mut finding: v1::Finding) -> v1::Finding {
    finding.remedy = finding.remedy.replace(TO_CLUSTER, option.unwrap_or(TO_CLUSTER));
    finding
}

/// What is said of a state of its own that the agent restored by itself. A person clears it.
pub(crate) fn state_restored(subject: &str, unlike: usize, from: Sequence) -> v1::Finding {
    let (severity, result) = match unlike {
        0 => (Severity::Warning, "and found it equal".to_owned()),
        unlike => (Severity::Critical, format!("and {unlike} items are not as that has them")),
    };
    let message = format!(
        "it came back empty: the agent restored its configuration from point {from}, {result}"
    );
    raise_as(&kinds::CONTROLLER_RESTORED, severity, subject, message)
}

/// What is said of a restore that the agent did by itself. A person clears it.
pub(crate) fn restored(
    subject: &str,
    objects: usize,
    unlike: usize,
    from: Sequence,
    safety: Sequence,
) -> v1::Finding {
    let changed = match unlike {
        0 => String::new(),
        unlike => format!(", and {unlike} are not as it has them"),
    };
    let message = format!(
        "it came back without its objects: the agent restored {objects} from point {from}{changed}; what \
         was there before is in point {safety}"
    );
    raise(&kinds::CONTROLLER_RESTORED, subject, message)
}

/// What is said of one that was broken off, and is not tried any more.
pub(crate) fn given_up(
    subject: &str,
    from: Sequence,
    safety: Sequence,
    option: Option<&str>,
) -> v1::Finding {
    let message = format!(
        "it came back without its objects, and the agent could not restore all of them from point {from}: \
         nobody knows which are missing; what was there before is in point {safety}"
    );
    let mut finding = raise_as(&kinds::CONTROLLER_RESTORED, Severity::Critical, subject, message);
    finding.remedy =
        "`strongroom restore --to-kubernetes --point` with that point brings back what is missing; then \
         `strongroom finding clear`"
            .to_owned();
    by(option, finding)
}

/// What is said of one that could not be done, or not whole. Its reason may name objects: a file beside the
/// agent's keys has it.
pub(crate) fn not_restored(
    subject: &str,
    from: Sequence,
    code: &str,
    option: Option<&str>,
) -> v1::Finding {
    let message = format!("its objects could not all be restored from point {from}: {code}");
    by(option, raise(&kinds::CONTROLLER_RESTORE_FAILED, subject, message))
}

/// What is said of a weakness.
pub(crate) fn of_weakness(weakness: Weakness, subject: &str) -> v1::Finding {
    let (kind, message) = match weakness {
        Weakness::FewReplicas => (
            &kinds::CONTROLLER_FEW_REPLICAS,
            "fewer than three replicas are desired: its state does not outlive a node",
        ),
        Weakness::OneNode => (&kinds::CONTROLLER_ON_ONE_NODE, "all its replicas run on one node"),
        Weakness::NotSpread => {
            (&kinds::CONTROLLER_NOT_SPREAD, "nothing keeps its replicas on different nodes")
        }
        Weakness::NoVolume => (
            &kinds::CONTROLLER_NO_VOLUME,
            "it has no persistent volume: when all replicas stop, its own state is gone",
        ),
        Weakness::NoInitConfig => (
            &kinds::CONTROLLER_NO_INIT_CONFIG,
            "the ConfigMap that it is set up from is not there, or not among what is backed up",
        ),
        Weakness::KeySecretNotKept => (
            &kinds::CONTROLLER_KEY_SECRET_NOT_KEPT,
            "the Secret that opens its data is in no recovery point: without it a backup of that \
             data cannot be opened",
        ),
    };
    raise(kind, subject, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_findings_of_controllers_are_whole_and_their_kinds_are_known() {
        let mut found = Vec::new();
        for trouble in [Trouble::Missing, Trouble::Stopped, Trouble::Empty(Sequence::new(7))] {
            found.push(of_trouble(trouble, "nv", false, None));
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
            found.push(of_weakness(weakness, "nv"));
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
