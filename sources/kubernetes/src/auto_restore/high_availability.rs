//! Checks a controller's deployment against its vendor's high-availability recommendations, such as
//! replica count, spread across nodes and persistent storage.

use super::workload::WorkloadSummary;

/// Minimum number of replicas that survives a node failure.
const REPLICAS_MIN: u64 = 3;

/// Facts about a controller's environment. `None` means unknown or not configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ControllerEnvironment {
    /// The number of nodes that run its pods, and the number of those pods.
    pub(crate) nodes: Option<(usize, usize)>,
    /// Whether its initialization ConfigMap exists.
    pub(crate) init_config: Option<bool>,
    /// Whether any backup contains the Secret that decrypts its data.
    pub(crate) key_secret: Option<bool>,
    /// Whether the agent restores its internal state automatically, which substitutes for a volume.
    pub(crate) is_restored: bool,
}

/// A resilience weakness of a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Weakness {
    /// Fewer than three replicas are desired.
    FewReplicas,
    /// All of its pods run on one node.
    OneNode,
    /// No anti-affinity or topology spread constraint separates its pods.
    NotSpread,
    /// It has no persistent volume.
    NoVolume,
    /// Its initial configuration is missing.
    NoInitConfig,
    /// No backup contains the Secret that decrypts its data.
    KeySecretNotKept,
}

/// Returns a controller's weaknesses. The replica count is not checked if it is scaled to zero.
pub(crate) fn weaknesses(
    workload: &WorkloadSummary,
    around: ControllerEnvironment,
) -> Vec<Weakness> {
    let runs = workload.desired > 0;
    let one_node = around.nodes.is_some_and(|(nodes, pods)| nodes == 1 && pods > 1);
    [
        (runs && workload.desired < REPLICAS_MIN, Weakness::FewReplicas),
        (one_node, Weakness::OneNode),
        (!workload.spreads, Weakness::NotSpread),
        (!workload.has_volume && !around.is_restored, Weakness::NoVolume),
        (around.init_config == Some(false), Weakness::NoInitConfig),
        (around.key_secret == Some(false), Weakness::KeySecretNotKept),
    ]
    .into_iter()
    .filter_map(|(is_weak, weakness)| is_weak.then_some(weakness))
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_posture_is_checked_against_vendor_advice() {
        use Weakness as W;
        let good = WorkloadSummary {
            desired: 3,
            ready: 3,
            spreads: true,
            has_volume: true,
            selector: String::new(),
        };
        let all_good = ControllerEnvironment {
            nodes: Some((3, 3)),
            init_config: Some(true),
            key_secret: Some(true),
            is_restored: false,
        };
        let workload = |change: &dyn Fn(&mut WorkloadSummary)| {
            let mut changed = good.clone();
            change(&mut changed);
            changed
        };
        for (workload, around, expected) in [
            (good.clone(), all_good, vec![]),
            // Unknown facts are not reported as weaknesses.
            (good.clone(), ControllerEnvironment::default(), vec![]),
            (workload(&|w| w.desired = 2), all_good, vec![W::FewReplicas]),
            (workload(&|w| w.desired = 0), all_good, vec![]),
            (workload(&|w| w.spreads = false), all_good, vec![W::NotSpread]),
            (workload(&|w| w.has_volume = false), all_good, vec![W::NoVolume]),
            (
                workload(&|w| w.has_volume = false),
                ControllerEnvironment { is_restored: true, ..all_good },
                vec![],
            ),
            (
                good.clone(),
                ControllerEnvironment { nodes: Some((1, 3)), ..all_good },
                vec![W::OneNode],
            ),
            (good.clone(), ControllerEnvironment { nodes: Some((1, 1)), ..all_good }, vec![]),
            (
                good.clone(),
                ControllerEnvironment {
                    init_config: Some(false),
                    key_secret: Some(false),
                    ..all_good
                },
                vec![W::NoInitConfig, W::KeySecretNotKept],
            ),
        ] {
            assert_eq!(weaknesses(&workload, around), expected, "{workload:?} {around:?}");
        }
    }
}
