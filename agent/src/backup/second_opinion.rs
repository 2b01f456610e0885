//! An acknowledgement is one coordinator's word. Before the agent believes it, it asks at another address for the
//! cluster's newest point. Only addresses of the config confirm: who lies can also tell of addresses that are its own.
//! Who does not answer stops no backup: the point is then called unconfirmed.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::ApiError;
use proto::fleet_client::FleetClient;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto::v1::keys_client::KeysClient;
use proto_types::{Code, Sequence};

use super::BackupError;
use super::engine::Engine;
use crate::finding_kinds::POINT_DISPUTED;
use crate::findings::raise;

/// Who has not answered by then is waited for, and the next one is asked beside it.
const NEXT_AFTER: Duration = Duration::from_millis(200);
/// For all of them together: longer than an election.
const PATIENCE: Duration = Duration::from_secs(4);
/// The same where nobody is left who could confirm, or patience was in vain a moment ago.
const HURRIED: Duration = Duration::from_millis(500);
/// How long that moment lasts.
const HURRIED_MILLIS: u64 = 60_000;

/// The point that is asked for.
pub(super) struct Committed {
    pub(super) sequence: Sequence,
    pub(super) manifest: Bytes,
}

/// What is said at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Word {
    address: String,
    /// Whether the config names the address.
    is_given: bool,
    has_it: bool,
}

/// What follows from all that was said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// Two addresses of the config have it: one of them is honest.
    Confirmed,
    /// Nobody contradicts, or nobody who counts.
    Unconfirmed,
    /// One word stands against another.
    Denied,
}

/// The first word is the acknowledgement. Pure.
fn judge(words: &[Word]) -> Verdict {
    let count = |is_meant: fn(&Word) -> bool| words.iter().filter(|word| is_meant(word)).count();
    let (have, given_have) = (count(|word| word.has_it), count(|w| w.is_given && w.has_it));
    let (lack, given_lack) = (count(|word| !word.has_it), count(|w| w.is_given && !w.has_it));
    if given_have >= 2 {
        Verdict::Confirmed
    } else if given_lack > 0 || (lack > 0 && have < 2) {
        Verdict::Denied
    } else {
        Verdict::Unconfirmed
    }
}

/// What lasts from one commit to the next.
#[derive(Default)]
pub(super) struct Opinions(Mutex<Remembered>);

#[derive(Default)]
struct Remembered {
    /// Who said last that it has a point: it is asked first.
    witness: Option<String>,
    /// Until when nobody is waited for long, in elapsed milliseconds.
    hurried_until: u64,
    /// Whether the last point that was believed was confirmed; `None` before the first.
    was_confirmed: Option<bool>,
    /// What the fleet has yet to be told.
    dispute: Option<String>,
    /// Whether one who lacked a point did not know of this agent's session either.
    lacks_session: bool,
}

impl Opinions {
    fn lock(&self) -> MutexGuard<'_, Remembered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the coordinator at an address has the point, and the cluster's epoch there. Asked by way of the keys: the
/// catalog would list a bucket for each answer.
async fn ask(
    client: &FleetClient,
    address: &str,
    cluster: &str,
    point: &Committed,
) -> Result<(bool, u64), ApiError> {
    let status = client.call_one(address, |channel| async move {
        KeysClient::new(channel).get_key_status(v1::GetKeyStatusRequest::default()).await
    });
    let mut rows = status.await?.clusters.into_iter().filter_map(|keys| keys.cluster);
    let row = rows.find(|row| row.name == cluster);
    let row = row.ok_or_else(|| {
        ApiError::new(Code::ClusterNotFound, "the coordinator does not know this cluster")
    })?;
    let sequence = point.sequence.get();
    if row.head_sequence <= sequence {
        let has_it = row.head_sequence == sequence && row.head_manifest == point.manifest;
        return Ok((has_it, row.epoch));
    }
    // Another agent has gone on since, or this one was shown an old state.
    let request = v1::GetPointRequest {
        cluster_name: cluster.to_owned(),
        which: Some(v1::get_point_request::Which::Sequence(sequence)),
        stale: false,
    };
    let found = client.call_one(address, |channel| async move {
        CatalogClient::new(channel).get_point(request).await
    });
    match found.await {
        Ok(found) => {
            Ok((found.point.is_some_and(|it| it.manifest_id == point.manifest), row.epoch))
        }
        Err(error) if error.code() == Code::PointNotFound => Ok((false, row.epoch)),
        Err(error) => Err(error),
    }
}

impl Engine {
    /// Asks whether the point is there that was acknowledged at an address.
    ///
    /// # Errors
    /// [`BackupError::Denied`]: the client has then turned to who denied it.
    pub(super) async fn confirm(&self, point: &Committed, by: &str) -> Result<(), BackupError> {
        let words = self.hear_others(point, by).await;
        let verdict = judge(&words);
        let mut known = self.opinions.lock();
        let others = || words.iter().skip(1);
        if let Some(witness) = others().rfind(|word| word.has_it && word.is_given) {
            (known.witness, known.hurried_until) = (Some(witness.address.clone()), 0);
        }
        let sequence = point.sequence;
        if let Some(against) = others().filter(|word| !word.has_it).max_by_key(|w| w.is_given) {
            let (by, against) = (by.to_owned(), against.address.clone());
            tracing::error!(event = "point_disputed", %sequence, by, against, ?verdict);
            let outcome = match verdict {
                Verdict::Denied => "the agent rejected the acknowledgment",
                Verdict::Confirmed | Verdict::Unconfirmed => "a third coordinator confirmed it",
            };
            known.dispute = Some(format!(
                "the coordinator at {by} acknowledged backup {sequence}, but the coordinator at \
                 {against} did not have it; {outcome}"
            ));
            if verdict == Verdict::Denied {
                self.client.turn_to(&against);
                return Err(BackupError::Denied { sequence, by, against });
            }
        }
        known.lacks_session = false;
        let is_confirmed = verdict == Verdict::Confirmed;
        let before = known.was_confirmed.replace(is_confirmed);
        match (before, is_confirmed) {
            (Some(false), true) => tracing::info!(event = "points_confirmed", %sequence),
            (None | Some(true), false) if self.can_confirm() => tracing::warn!(
                event = "points_unconfirmed",
                %sequence,
                by,
                "no second address in `coordinators` confirmed the backup; relying on one \
                 coordinator's acknowledgment"
            ),
            (None, false) => tracing::info!(
                event = "points_unconfirmed",
                "`coordinators` has only one address; backups cannot be confirmed with a second \
                 coordinator"
            ),
            _ => {}
        }
        Ok(())
    }

    /// Whether the config names a second address.
    fn can_confirm(&self) -> bool {
        let given = self.client.given();
        given.iter().any(|address| *address != given[0])
    }

    /// Whether the last point could have been confirmed, and was not.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.opinions.lock().was_confirmed == Some(false) && self.can_confirm()
    }

    /// The acknowledgement, and what others say until it is confirmed, all have spoken, or patience is over.
    async fn hear_others(&self, point: &Committed, by: &str) -> Vec<Word> {
        let (given, now) = (self.client.given(), self.env.clock.elapsed_millis());
        let word =
            |address: String, has_it| Word { is_given: given.contains(&address), address, has_it };
        let mut words = vec![word(by.to_owned(), true)];
        let (witness, is_hurried) = {
            let known = self.opinions.lock();
            (known.witness.clone(), now < known.hurried_until)
        };
        let mut unasked = VecDeque::new();
        for address in witness.into_iter().chain(given.clone()).chain(self.client.met()) {
            if address != by && !unasked.contains(&address) {
                unasked.push_back(address);
            }
        }
        let is_patient = !is_hurried && unasked.iter().any(|address| given.contains(address));
        let mut over =
            std::pin::pin!(tokio::time::sleep(if is_patient { PATIENCE } else { HURRIED }));
        let mut asked = FuturesUnordered::new();
        while judge(&words) != Verdict::Confirmed {
            asked.extend(unasked.pop_front().map(|address| async move {
                (ask(&self.client, &address, &self.config.cluster, point).await, address)
            }));
            tokio::select! {
                biased;
                answer = asked.next() => match answer {
                    None => break,
                    Some((Ok((has_it, epoch)), address)) => {
                        self.opinions.lock().lacks_session |= !has_it && epoch < self.status.epoch;
                        words.push(word(address, has_it));
                    }
                    Some((Err(error), address)) => tracing::debug!(address, %error, "cannot confirm the backup with this coordinator"),
                },
                () = &mut over => {
                    if is_patient {
                        self.opinions.lock().hurried_until = now + HURRIED_MILLIS;
                    }
                    break;
                }
                () = tokio::time::sleep(NEXT_AFTER), if !unasked.is_empty() => {}
            }
        }
        words
    }

    /// After a point was denied: the session may have been made up, too.
    pub(super) fn doubt_session(&mut self) {
        if std::mem::take(&mut self.opinions.lock().lacks_session) {
            self.session = None;
        }
    }

    /// Tells the fleet of coordinators that contradicted each other. What fails is told after the next backup.
    pub(super) async fn tell_dispute(&self) {
        let Some(words) = self.opinions.lock().dispute.clone() else { return };
        match self.tell(vec![raise(&POINT_DISPUTED, "", words)], Vec::new()).await {
            Ok(()) => self.opinions.lock().dispute = None,
            Err(error) => tracing::warn!(%error, "cannot report a disputed backup"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Confirmed, Denied, Unconfirmed};
    use super::*;

    /// Capital letters are addresses of the config; `y` has the point, `n` lacks it.
    #[test]
    fn second_opinion_counts_addresses_of_the_config_before_those_that_were_told_of() {
        for (said, expected) in [
            ("Y", Unconfirmed),
            ("YY", Confirmed),
            ("YN", Denied),
            ("YNY", Confirmed),
            // Addresses that a liar told of may all be its own.
            ("Yyy", Unconfirmed),
            ("YNyy", Denied),
            ("yY", Unconfirmed),
            ("yYN", Denied),
            ("yYY", Confirmed),
            ("Yn", Denied),
            ("Yny", Unconfirmed),
        ] {
            let word = |letter: char| Word {
                address: String::new(),
                is_given: letter.is_uppercase(),
                has_it: letter.eq_ignore_ascii_case(&'y'),
            };
            assert_eq!(judge(&said.chars().map(word).collect::<Vec<_>>()), expected, "{said}");
        }
    }
}
