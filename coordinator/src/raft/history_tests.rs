//! Tests for detecting diverged Raft histories (invariant R5).

use storage::raft::types::Command;

use super::*;

/// Builds a log. A digit is a blank entry that starts that term, and a letter is a command.
fn log(text: &str) -> Vec<Entry> {
    let mut term = 0;
    let entry = |(index, symbol): (u64, char)| {
        term = symbol.to_digit(10).map_or(term, u64::from);
        let payload = match symbol.is_ascii_digit() {
            true => EntryPayload::Blank,
            false => EntryPayload::Normal(Command::new(symbol.to_string())),
        };
        Entry { log_id: log_id(term, 1, index), payload }
    };
    (0..).zip(text.chars()).map(entry).collect()
}

fn prefix(log: &[Entry], index: usize, is_purged: bool) -> LogPrefix {
    let mut history = History::default();
    log.iter().take(index + 1).for_each(|entry| history.push(entry));
    let entry = log.get(index).filter(|_| !is_purged).map(Milestone::of);
    LogPrefix { index: index as u64, last_index: log.len() as u64 - 1, history, entry }
}

fn conflict(follower: &str, leader: &str, is_purged: bool) -> Option<Conflict> {
    let (follower, leader) = (log(follower), log(leader));
    let index = follower.len() - 1;
    let theirs = prefix(&leader, index, is_purged);
    prefix(&follower, index, is_purged).conflict(follower[index].log_id, &theirs)
}

#[test]
fn invariant_r5_conflicts_are_found_with_and_without_the_entries() {
    use Conflict::{DiffersAt, EndsAt};
    for (follower, leader, expected) in [
        ("1ab", "1ab", None),
        ("1ab", "1abc2d3", None),
        ("1ab2", "1ab2c", None),
        ("1abcd", "1a2", Some(EndsAt(2))),
        ("1abcd", "1a2xyz3", Some(DiffersAt(2))),
        // Equal IDs with different commands.
        ("1a2bc", "1a2xyz", Some(DiffersAt(3))),
        // Equal last entries after different commands.
        ("1a2bc3", "1a2xy3z", Some(DiffersAt(3))),
        // The same term starts at different indexes.
        ("1abc2", "1a2xyz", Some(DiffersAt(2))),
        // The follower has the higher term.
        ("1a5bc", "1a2xyz", Some(DiffersAt(2))),
    ] {
        for is_purged in [false, true] {
            assert_eq!(conflict(follower, leader, is_purged), expected, "{follower} {leader}");
        }
    }
}

#[test]
fn invariant_r5_a_fork_without_an_election_is_found() {
    assert_eq!(conflict("1abc", "1abxy", false), Some(Conflict::DiffersAt(3)));
}

#[test]
fn a_partly_known_history_is_no_conflict() {
    let log = log("1ab2cd3ef");
    let complete = prefix(&log, 8, true);
    for first in 0..=log.len() {
        let mut partial = LogPrefix { history: History::default(), ..complete.clone() };
        log[first..].iter().for_each(|entry| partial.history.push(entry));
        assert_eq!(partial.conflict(log[8].log_id, &complete), None, "from {first}");
        assert_eq!(complete.conflict(log[8].log_id, &partial), None, "from {first}");
    }
}

#[test]
fn replay_keeps_the_history_and_a_gap_discards_it() {
    let log = log("1ab2cd3ef");
    let complete = prefix(&log, 8, true).history;
    for first in 0..log.len() {
        let mut replayed = complete.clone();
        log[first..].iter().for_each(|entry| replayed.push(entry));
        assert_eq!(replayed, complete, "from {first}");
    }
    let mut skipped = complete;
    skipped.seek(10);
    assert_eq!(skipped.milestones, []);
}

#[test]
fn log_ids_out_of_order_are_a_conflict() {
    let committed = log_id(3, 1, 40);
    for (term, index, is_conflict) in
        [(3, 40, false), (2, 9, false), (4, 41, false), (4, 40, true), (4, 9, true), (2, 50, true)]
    {
        let found = order_conflict(committed, log_id(term, 1, index));
        assert_eq!(found.is_some(), is_conflict, "{term} {index}");
    }
}
