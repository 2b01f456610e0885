//! Predicts the order of the rules after a partial restore, and finds the rules whose precedence
//! relative to a restored rule is not as in the backup.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{PartialRestore, PartialRestoreEntry, by_list, rule_ids};
use crate::Export;
use crate::export::order::{self, RuleListEntry};
use crate::export::{LEARNED, cfg_type_of};

/// One list of rules after a partial restore.
#[derive(PartialEq, Eq)]
pub struct RuleOrder {
    /// The key of the order list.
    pub list: String,
    /// The IDs in evaluation order, each with whether the restore writes that rule.
    pub ids: Vec<(u64, bool)>,
    /// The competing rules that are evaluated before a restored rule.
    pub before: CompetingRules,
    /// The competing rules that are evaluated after a restored rule.
    pub after: CompetingRules,
}

/// Enabled rules whose action differs from that of a restored rule, and that were added, edited or
/// on its other side in the backup.
#[derive(Default, PartialEq, Eq)]
pub struct CompetingRules {
    pub keys: Vec<String>,
    /// The number of learned rules, which `keys` omits.
    pub learned: u64,
}

/// Returns the keys of the rules that are evaluated with `heads`, the entries of `list`, in order.
/// Admission control evaluates federated rules, then those of custom resources, then the others, and
/// each time the exceptions first.
fn evaluation_order(list: &str, heads: &[RuleListEntry], export: &Export) -> Vec<String> {
    let is_admission = |key: &str| key.starts_with("admission_control/") && order::is_list(key);
    if !is_admission(list) {
        return order::keys(heads, list);
    }
    let others = export.pairs.keys().filter(|key| is_admission(key) && *key != list);
    let others = others.map(|other| (other.as_str(), order::heads(export, other)));
    let mut all = Vec::new();
    for (list, heads) in others.chain([(list, heads.to_vec())]) {
        let stages = heads.iter().map(|head| (head.rank(), list.ends_with("deny")));
        all.extend(stages.zip(order::keys(&heads, list)));
    }
    all.sort_by_key(|(stage, _)| *stage);
    all.into_iter().map(|(_, key)| key).collect()
}

impl PartialRestore {
    /// Returns the network and admission lists that have a rule in `written`. The order of response
    /// rules has no effect. With `appends_admission`, missing admission rules are added last, as the
    /// REST API does.
    pub fn rule_orders(
        &self,
        written: &[&PartialRestoreEntry],
        live: &Export,
        appends_admission: bool,
    ) -> Vec<RuleOrder> {
        let describe = |(list, chosen): (String, BTreeSet<u64>)| {
            let mut heads = self.merged_list(&list, &chosen, live);
            if appends_admission && list.starts_with("admission_control/") {
                let now = order::heads(live, &list);
                heads.retain(|head| now.iter().all(|other| other.id != head.id));
                heads.splice(0..0, now);
            }
            let mut was = evaluation_order(&list, &order::heads(&self.wanted, &list), &self.wanted);
            let is_restored = |key: &str| {
                order::list_of(key).is_some_and(|(own, id)| own == list && chosen.contains(&id))
            };
            let is = evaluation_order(&list, &heads, live).into_iter();
            let mut is = Vec::from_iter(is.map(|key| (is_restored(&key), key)));
            let after = self.later_competitors(&was, &is, live);
            was.reverse();
            is.reverse();
            let before = self.later_competitors(&was, &is, live);
            let ids = heads.iter().map(|head| (head.id, chosen.contains(&head.id))).collect();
            RuleOrder { list, ids, before, after }
        };
        let lists = by_list(written.iter().copied()).into_iter();
        lists.filter(|(list, _)| !list.starts_with("response_rule/")).map(describe).collect()
    }

    /// Returns the competing rules that follow a restored rule in `result`, which has each key with
    /// whether it is restored.
    fn later_competitors(
        &self,
        backup: &[String],
        result: &[(bool, String)],
        live: &Export,
    ) -> CompetingRules {
        let places: HashMap<&String, usize> = backup.iter().zip(0..).collect();
        // By action, the highest position in the backup of the restored rules so far.
        let mut restored = BTreeMap::<bool, Option<&usize>>::new();
        let mut found = CompetingRules::default();
        for (is_restored, key) in result {
            let (place, was) = (places.get(key), self.wanted.value(key));
            let rule = if *is_restored { was.clone() } else { live.value(key) };
            if rule["Disable"] == true || rule["disable"] == true {
                continue;
            }
            let is_deny = rule["action"] == "deny" || key.contains("deny/");
            match restored.get(&!is_deny) {
                Some(last) if cfg_type_of(&rule) == LEARNED => {
                    found.learned += u64::from(place < *last);
                }
                Some(last) if place < *last || rule_ids::is_edited(key, &was, &rule) => {
                    found.keys.push(key.clone());
                }
                _ => {}
            }
            if *is_restored {
                let last = restored.entry(is_deny).or_default();
                *last = place.max(*last);
            }
        }
        found
    }
}
