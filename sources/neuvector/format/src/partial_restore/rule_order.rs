//! Predicts the order of the rules after a partial restore, and finds the rules that lose their
//! precedence to a restored one.

use std::collections::{BTreeSet, HashMap};

use super::{PartialRestore, PartialRestoreEntry, by_list, rule_ids};
use crate::Export;
use crate::export::{LEARNED, cfg_type_of, order};

/// One list of rules after a partial restore.
#[derive(PartialEq, Eq)]
pub struct RuleOrder {
    /// The key of the order list.
    pub list: String,
    /// The IDs in evaluation order, each with whether the restore writes that rule.
    pub ids: Vec<(u64, bool)>,
    /// The keys of the rules that are evaluated after a restored rule, and that were added, edited
    /// or moved there since the backup. Learned rules are only counted.
    pub overtaken: Vec<String>,
    pub overtaken_learned: u64,
}

impl PartialRestore {
    /// Returns the lists that have a rule in `written`. With `appends_admission`, missing admission
    /// rules are added last, as the REST API does.
    pub fn rule_orders(
        &self,
        written: &[&PartialRestoreEntry],
        live: &Export,
        appends_admission: bool,
    ) -> Vec<RuleOrder> {
        let restored: BTreeSet<&String> = written.iter().map(|piece| &piece.target).collect();
        let describe = |(list, chosen): (String, BTreeSet<u64>)| {
            let mut heads = self.merged_list(&list, &chosen, live);
            if appends_admission && list.starts_with("admission_control/") {
                let now = order::heads(live, &list);
                heads.retain(|head| now.iter().all(|other| other.id != head.id));
                heads.splice(0..0, now);
            }
            // Admission control evaluates all exceptions before the deny rules.
            let next = list.strip_suffix("/exception").map(|folder| format!("{folder}/deny"));
            let keys = |heads: &[order::RuleListEntry], export| {
                let later =
                    next.iter().flat_map(|next| order::keys(&order::heads(export, next), next));
                Vec::from_iter(order::keys(heads, &list).into_iter().chain(later))
            };
            let backup = keys(&order::heads(&self.wanted, &list), &self.wanted);
            let places: HashMap<&String, usize> = backup.iter().zip(0..).collect();
            let (mut last_restored, mut overtaken, mut overtaken_learned) = (None, Vec::new(), 0);
            for key in keys(&heads, live) {
                let place = places.get(&key);
                if restored.contains(&key) {
                    last_restored = last_restored.max(place);
                } else if last_restored.is_some() {
                    let [was, is] = [&self.wanted, live].map(|export| export.value(&key));
                    if cfg_type_of(&is) == LEARNED {
                        overtaken_learned += u64::from(place < last_restored);
                    } else if place < last_restored || rule_ids::is_edited(&key, &was, &is) {
                        overtaken.push(key);
                    }
                }
            }
            let ids = heads.iter().map(|head| (head.id, chosen.contains(&head.id))).collect();
            RuleOrder { list, ids, overtaken, overtaken_learned }
        };
        by_list(written.iter().copied()).into_iter().map(describe).collect()
    }
}
