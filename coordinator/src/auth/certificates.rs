//! Certificate renewal and expiry findings.
//!
//! Each coordinator renews its own certificate. The leader raises findings for agent and user
//! certificates that are overdue for renewal.

use std::time::Duration;

use coordinator_core::finding_kinds::CERTIFICATE_EXPIRES;
use coordinator_core::{
    Command, FindingHandle, FindingScope, Outcome, PrincipalId, PrincipalRow, RecordCertificate,
    State, UserRole,
};
use proto::authority::CertificateTerms;
use proto::env::Env;
use proto::tls::{TlsMaterial, reload};
use proto::{ApiError, renewal};
use proto_types::{Code, LogTime, Severity};

use crate::auth::authority::Authority;
use crate::auth::ca_rotation;
use crate::peers::Peers;
use crate::raft::{RaftNode, core_request};
use coordinator_config::Config;

/// Maximum number of findings that the leader changes in one round.
const FINDINGS_PER_ROUND_MAX: usize = 32;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// Renews this coordinator's certificate automatically, and raises a finding if renewal is overdue.
pub(crate) async fn maintain_own_certificate(
    config: &Config,
    env: &Env,
    tls: &TlsMaterial,
    authority: Option<&Authority>,
    raft: &RaftNode,
    peers: &Peers,
) {
    let renewing = async {
        let Some(authority) = authority else { return std::future::pending().await };
        let ask =
            async |request: Vec<u8>| certify_own(config, env, tls, authority, raft, request).await;
        let look = async || {
            ca_rotation::own_authorities(config.node_id, authority, tls, raft, peers).await
        };
        let mut newer = authority.watch();
        let mut changes = raft.watch();
        loop {
            let least = changes.borrow_and_update().state.least_authority();
            newer.mark_unchanged();
            // Restart the renewal loop when the fleet's CA changes. An interrupted renewal resumes.
            tokio::select! {
                () = renewal::run_renewal_loop(env, &config.tls, tls, &ask, &look) => {}
                _ = newer.changed() => {}
                _ = changes.wait_for(|view| view.state.least_authority() != least) => {}
            }
        }
    };
    let notifier = async {
        loop {
            let facts = tls.certificate_metadata();
            let look = Duration::from_millis(facts.ends.millis_since(facts.made) / 12);
            tokio::time::sleep(look.clamp(Duration::from_secs(1), CHECK_INTERVAL_MAX)).await;
            let party = PrincipalId::Coordinator(config.node_id);
            let state = raft.local().state;
            let (now, facts) = (env.clock.now(), tls.certificate_metadata());
            let Some(command) = finding(&state, &party, facts.made, facts.ends, now) else {
                continue;
            };
            if let Err(error) = raft.propose(core_request(None, command)).await {
                tracing::debug!(%error, "cannot update the certificate expiry finding; will retry");
            }
        }
    };
    futures::join!(renewing, notifier, reload::run(env, &config.tls, tls));
}

async fn certify_own(
    config: &Config,
    env: &Env,
    tls: &TlsMaterial,
    authority: &Authority,
    raft: &RaftNode,
    request: Vec<u8>,
) -> Result<String, ApiError> {
    let now = raft.certifying_time().await;
    let life_ms = config.certificates.life_ms(&tls.identity().party);
    let generation = tls.certificate_metadata().generation;
    let command = Command::RecordCertificate(RecordCertificate {
        party: PrincipalId::Coordinator(config.node_id),
        generation,
        ends: now.plus_millis(life_ms).min(authority.intermediate().expires_at()),
    });
    match raft.propose(core_request(None, command)).await?.0 {
        Outcome::CertificateRecorded { .. } => {}
        Outcome::Refused(refusal) => {
            return Err(ApiError::new(refusal.code(), refusal.to_string()));
        }
        outcome => return Err(ApiError::new(Code::Internal, format!("{outcome:?}"))),
    }
    let term = CertificateTerms { generation, life_ms };
    let intermediate = authority.intermediate();
    let certified =
        intermediate.certify_request(tls.identity(), &request, &term, now, &*env.random)?;
    Ok(certified.chain)
}

/// Returns the commands that raise or clear expiry findings for agent and user certificates.
pub(crate) fn expiry_finding_commands(state: &State, now: LogTime) -> Vec<Command> {
    let principals = state.principals().filter(|(party, _)| match party {
        PrincipalId::Coordinator(_) => false,
        PrincipalId::Agent(_) => true,
        // SSO certificates are meant to expire.
        PrincipalId::User(name) => !proto_types::is_sso_user_name(name),
    });
    let pending = principals.filter_map(|(party, row)| {
        let PrincipalRow { since, ends, .. } = *row;
        finding(state, party, since, ends, now)
    });
    pending.take(FINDINGS_PER_ROUND_MAX).collect()
}

/// Returns whether no other admin without a cluster limit has a certificate that expires later. SSO
/// admins do not count, because they cannot add users.
fn is_last_admin(state: &State, party: &PrincipalId) -> bool {
    let admins = state.principals().filter(|(id, row)| {
        let PrincipalId::User(name) = id else { return false };
        // Only the first admin can lack a role.
        row.role.is_none_or(|role| role == UserRole::Admin)
            && !proto_types::is_sso_user_name(name)
            && state.cluster_limit(name).is_none()
    });
    admins.max_by_key(|(_, row)| row.ends).is_some_and(|(id, _)| id == party)
}

/// Returns the command that raises or clears one principal's finding, if it is out of date.
fn finding(
    state: &State,
    party: &PrincipalId,
    made: LogTime,
    ends: LogTime,
    now: LogTime,
) -> Option<Command> {
    let finding = match party {
        PrincipalId::Coordinator(node) => FindingHandle::of_node(&CERTIFICATE_EXPIRES, *node),
        PrincipalId::Agent(cluster) => FindingHandle::of_cluster(&CERTIFICATE_EXPIRES, *cluster),
        PrincipalId::User(name) => {
            FindingHandle::new(&CERTIFICATE_EXPIRES, FindingScope::Fleet, name)
        }
    };
    let open = finding.open_finding(state).map(|open| open.severity);
    // A revoked principal has no expiry time.
    let nears = ends > LogTime::ZERO && now >= made.plus_millis(ends.millis_since(made) / 6 * 5);
    if !nears {
        return open.map(|_| finding.clear());
    }
    let is_over = now >= ends;
    let severity = match party {
        // The warning is an advance notice, so it does not start after the expiry was reported.
        PrincipalId::User(_) if is_over && open == Some(Severity::Info) => Severity::Info,
        PrincipalId::User(_) if is_last_admin(state, party) => Severity::Warning,
        PrincipalId::User(_) => Severity::Info,
        PrincipalId::Agent(_) | PrincipalId::Coordinator(_) if is_over => Severity::Critical,
        PrincipalId::Agent(_) | PrincipalId::Coordinator(_) => Severity::Warning,
    };
    if open == Some(severity) {
        return None;
    }
    if matches!(party, PrincipalId::User(_)) && severity == Severity::Warning {
        let ends = jiff::Timestamp::from_millisecond(ends.as_millis().cast_signed());
        let message = format!(
            "the last admin's certificate has not been renewed, so no admin can log in after {:.0}",
            ends.unwrap_or(jiff::Timestamp::MAX)
        );
        let remedy = "run `strongroom status` as that user to renew the certificate. If it has \
                      expired, follow docs/users.md#recover-admin-access";
        return Some(finding.raise_as(severity, message).with_remedy(remedy).into());
    }
    let who = match party {
        PrincipalId::Coordinator(_) => "this coordinator's certificate",
        PrincipalId::Agent(_) => "the certificate of this cluster's agent",
        PrincipalId::User(_) => "this user's certificate",
    };
    let message = if is_over {
        format!("{who} has expired and is no longer accepted")
    } else {
        format!("{who} is overdue for automatic renewal")
    };
    let remedy = match party {
        PrincipalId::Coordinator(_) => {
            "check the coordinator's log for certificate_renewed events and warnings. If the \
             certificate has expired, run `strongroom fleet renew` on its host with the recovery \
             key"
        }
        PrincipalId::Agent(_) => {
            "start the agent and check its log. If the certificate has expired, run `strongroom \
             cluster enroll NAME --again`"
        }
        PrincipalId::User(_) => {
            "run any command as that user to renew the certificate. If it has expired, run \
             `strongroom user add NAME --again`; if the user is no longer needed, run \
             `strongroom user revoke NAME`"
        }
    };
    Some(finding.raise_as(severity, message).with_remedy(remedy).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::authority::tests::{initialized_state, run_at};

    #[test]
    fn certificate_overdue_raises_finding_until_renewed() {
        let (mut state, begins) = initialized_state();
        let record = |generation, ends| {
            let party = PrincipalId::User("ann".to_owned());
            Command::RecordCertificate(RecordCertificate { party, generation, ends })
        };
        let at = |hours: u64| begins.plus_millis(hours * 3_600_000);
        run_at(&mut state, begins, record(0, at(60)));
        assert_eq!(
            expiry_finding_commands(&state, at(49)),
            [],
            "it renews itself at two thirds of its life"
        );
        let raised = expiry_finding_commands(&state, at(50));
        let [Command::RaiseFinding(finding)] = &raised[..] else { panic!("{raised:?}") };
        assert_eq!((&*finding.key.kind, &*finding.key.subject), ("certificate-expires", "ann"));
        assert!(finding.message.contains("last admin"), "{}", finding.message);
        run_at(&mut state, at(50), raised[0].clone());
        assert_eq!(expiry_finding_commands(&state, at(51)), []);
        run_at(&mut state, at(52), record(0, at(112)));
        assert!(matches!(expiry_finding_commands(&state, at(52))[..], [Command::ClearFinding(_)]));
    }

    #[test]
    fn only_the_last_admin_gets_a_warning() {
        let (mut state, begins) = initialized_state();
        let day = |days: u64| begins.plus_millis(days * 86_400_000);
        let renew = |state: &mut State, name: &str, days| {
            let (party, ends) = (PrincipalId::User(name.to_owned()), day(days + 90));
            let record = RecordCertificate { party, generation: 0, ends };
            run_at(state, day(days), Command::RecordCertificate(record));
        };
        let severities = |state: &mut State, days| {
            for command in expiry_finding_commands(state, day(days)) {
                run_at(state, day(days), command);
            }
            state.findings().map(|(_, finding)| finding.severity).collect::<Vec<_>>()
        };
        renew(&mut state, "ann", 0);
        renew(&mut state, "bob", 1);
        assert_eq!(severities(&mut state, 74), [], "older clients renew only after day 60");
        assert_eq!(severities(&mut state, 76), [Severity::Info, Severity::Warning]);
        renew(&mut state, "ann", 77);
        assert_eq!(severities(&mut state, 77), [Severity::Info]);
        assert_eq!(severities(&mut state, 152), [Severity::Warning, Severity::Info]);
        assert_eq!(severities(&mut state, 200), [Severity::Warning, Severity::Info]);

        // An older leader has reported the expiry as information.
        let finding = FindingHandle::new(&CERTIFICATE_EXPIRES, FindingScope::Fleet, "ann");
        run_at(&mut state, day(200), finding.raise_as(Severity::Info, "expired".to_owned()).into());
        assert_eq!(severities(&mut state, 201), [Severity::Info, Severity::Info]);
    }
}
