//! How well a controller would survive: the advice that vendors give, held against what is there.
//! Pure.

use super::workload::Workload;

/// Fewer replicas than this do not outlive a node.
const REPLICAS_MIN: u64 = 3;

/// What is known of a controller's surroundings; `None`: not known, or not asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Surroundings {
    /// Nodes that its pods run on, and how many pods these are.
    pub(crate) nodes: Option<(usize, usize)>,
    /// Whether the ConfigMap that it is set up from is there.
    pub(crate) init_config: Option<bool>,
    /// Whether any point holds the Secret that opens its data.
    pub(crate) key_secret: Option<bool>,
    /// Whether the agent brings its own state back by itself, as a volume would.
    pub(crate) is_restored: bool,
}

/// What is weak.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Weakness {
    /// Fewer than three replicas are desired.
    FewReplicas,
    /// All its pods are on one node.
    OneNode,
    /// Nothing keeps its pods apart.
    NotSpread,
    /// No volume outlives its pods.
    NoVolume,
    /// What it is set up from is not there.
    NoInitConfig,
    /// The Secret that opens its data is in no point.
    KeySecretNotKept,
}

/// What is weak of a controller. One that is scaled to zero is not judged by its replicas.
pub(crate) fn weaknesses(workload: &Workload, around: Surroundings) -> Vec<Weakness> {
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
    fn kubernetes_posture_is_judged_by_the_vendors_advice() {
        use Weakness as W;
        let good = Workload {
            desired: 3,
            ready: 3,
            spreads: true,
            has_volume: true,
            selector: String::new(),
        };
        let all_good = Surroundings {
            nodes: Some((3, 3)),
            init_config: Some(true),
            key_secret: Some(true),
            is_restored: false,
        };
        let workload = |change: &dyn Fn(&mut Workload)| {
            let mut changed = good.clone();
            change(&mut changed);
            changed
        };
        for (workload, around, expected) in [
            (good.clone(), all_good, vec![]),
            // What is not known is not blamed.
            (good.clone(), Surroundings::default(), vec![]),
            (workload(&|w| w.desired = 2), all_good, vec![W::FewReplicas]),
            (workload(&|w| w.desired = 0), all_good, vec![]),
            (workload(&|w| w.spreads = false), all_good, vec![W::NotSpread]),
            (workload(&|w| w.has_volume = false), all_good, vec![W::NoVolume]),
            (
                workload(&|w| w.has_volume = false),
                Surroundings { is_restored: true, ..all_good },
                vec![],
            ),
            (good.clone(), Surroundings { nodes: Some((1, 3)), ..all_good }, vec![W::OneNode]),
            (good.clone(), Surroundings { nodes: Some((1, 1)), ..all_good }, vec![]),
            (
                good.clone(),
                Surroundings { init_config: Some(false), key_secret: Some(false), ..all_good },
                vec![W::NoInitConfig, W::KeySecretNotKept],
            ),
        ] {
            assert_eq!(weaknesses(&workload, around), expected, "{workload:?} {around:?}");
        }
    }
}
