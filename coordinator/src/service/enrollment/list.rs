//! Lists enrolled principals, open tokens and agents that await approval as a single paginated
//! sequence.

use coordinator_core::{EnrollGrant, PrincipalId, State};
use prost::Message;
use proto::{ApiError, v1};
use proto_types::LogTime;

use crate::service::request::pagination::{PageSortKey, Paginator};
use crate::service::request::selection::ClusterFilter;
use crate::service::request::{cluster_limit, convert};
use crate::service::{ServiceContext, members};

enum EnrollmentRow {
    Party(v1::PartyCertificate),
    Token(v1::OpenToken),
    Waiting(v1::WaitingAgent),
}

impl EnrollmentRow {
    fn place(&self) -> PageSortKey {
        match self {
            Self::Party(party) => place(party),
            Self::Token(token) => PageSortKey::default().number(3).id(&token.token_hash),
            Self::Waiting(agent) => PageSortKey::default().number(4).id(&agent.cluster_id),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Party(party) => party.encoded_len(),
            Self::Token(token) => token.encoded_len(),
            Self::Waiting(agent) => agent.encoded_len(),
        }
    }
}

/// Returns a principal's sort key: coordinators, then agents, then users, each in the state's
/// order.
pub(crate) fn place(party: &v1::PartyCertificate) -> PageSortKey {
    match &*party.kind {
        "coordinator" => PageSortKey::default().number(0).number(party.node_id),
        "agent" => PageSortKey::default().number(1).id(&party.cluster_id),
        _ => PageSortKey::default().number(2).text(&party.name),
    }
}

impl ServiceContext {
    pub(crate) async fn list_enrollments(
        &self,
        request: &v1::ListEnrolmentsRequest,
    ) -> Result<v1::ListEnrolmentsResponse, ApiError> {
        let wanted = Paginator::or_all(request)?;
        let view = self.view(request.stale).await?;
        let now = self.raft.log_time_now().await;
        let state = &view.state;
        let choice = ClusterFilter::of(state, &request.cluster, &request.selector)?;
        let nodes = members::all_coordinators(&view);
        let name_of = |party: &PrincipalId| match party {
            PrincipalId::Coordinator(id) => {
                let node = nodes.iter().find(|(node, _)| *node == id);
                node.map(|(_, member)| member.name.clone()).unwrap_or_default()
            }
            PrincipalId::Agent(id) => state.cluster(id).map(|c| c.name.clone()).unwrap_or_default(),
            PrincipalId::User(name) => name.clone(),
        };
        // A limited user sees the agents within the limit, and no user but themselves.
        let (is_limited, user) =
            (cluster_limit::current(state).is_some(), cluster_limit::current_user());
        let is_all = choice.is_all() && !is_limited;
        let parties = state.principals().filter(|(party, _)| match party {
            PrincipalId::Agent(id) => state.cluster(id).map_or(is_all, |row| choice.matches(row)),
            PrincipalId::User(name) if user.as_ref() == Some(name) => choice.is_all(),
            PrincipalId::Coordinator(_) | PrincipalId::User(_) => is_all,
        });
        let parties = parties.map(|(party, row)| {
            let (kind, node_id, cluster) = match party {
                PrincipalId::Coordinator(node) => ("coordinator", node.get(), None),
                PrincipalId::Agent(cluster) => ("agent", 0, Some(cluster)),
                PrincipalId::User(_) => ("operator", 0, None),
            };
            v1::PartyCertificate {
                kind: kind.to_owned(),
                node_id,
                cluster_id: cluster.map(|c| convert::bytes_of(c.as_bytes())).unwrap_or_default(),
                name: name_of(party),
                role: row.role.map(|role| role.as_str().to_owned()).unwrap_or_default(),
                generation: row.issued,
                token_hash: row
                    .enrolled
                    .map(|by| convert::bytes_of(&by.token[..8]))
                    .unwrap_or_default(),
                revoked: row.is_revoked(),
                since_ms: row.since.as_millis(),
                ends_ms: row.ends.as_millis(),
                sso_identity: match party {
                    PrincipalId::User(name) => {
                        state.sso_user(name).map(|user| user.identity.clone()).unwrap_or_default()
                    }
                    PrincipalId::Coordinator(_) | PrincipalId::Agent(_) => String::new(),
                },
                cluster_limit: match party {
                    PrincipalId::User(name) => cluster_limit::text(state, name),
                    PrincipalId::Coordinator(_) | PrincipalId::Agent(_) => String::new(),
                },
            }
        });
        let mut rows: Vec<EnrollmentRow> = parties.map(EnrollmentRow::Party).collect();
        if is_all {
            rows.extend(open_tokens(state, now).into_iter().map(EnrollmentRow::Token));
            rows.extend(waiting_agents(state).into_iter().map(EnrollmentRow::Waiting));
        }
        let page = wanted.paginate_by(
            rows.into_iter().map(|row| (row.place(), row)),
            |row| row,
            EnrollmentRow::bytes,
        );
        let mut answer = v1::ListEnrolmentsResponse {
            read: Some(self.read_info(&view, request.stale)),
            next_page_token: page.next_token,
            total_size: Some(page.total),
            ..Default::default()
        };
        for row in page.rows {
            match row {
                EnrollmentRow::Party(party) => answer.parties.push(party),
                EnrollmentRow::Token(token) => answer.tokens.push(token),
                EnrollmentRow::Waiting(agent) => answer.waiting.push(agent),
            }
        }
        Ok(answer)
    }
}

fn open_tokens(state: &State, now: LogTime) -> Vec<v1::OpenToken> {
    let open = state.enroll_tokens().filter(|(_, token)| token.is_open(now));
    open.map(|(hash, token)| {
        let mut message = v1::OpenToken {
            token_hash: convert::bytes_of(&hash[..8]),
            left: token.left,
            creator: token.creator.clone(),
            expires_ms: token.expires.as_millis(),
            ..Default::default()
        };
        match &token.grant {
            EnrollGrant::Cluster { name, labels, .. } => {
                message.cluster.clone_from(name);
                message.labels = labels.clone().into_iter().collect();
            }
            EnrollGrant::User { name, role, .. } => {
                message.operator.clone_from(name);
                message.cluster_limit = cluster_limit::text(state, name);
                message.role = role.as_str().to_owned();
            }
            EnrollGrant::Clusters { labels, auto_approve } => {
                message.auto_approve = *auto_approve;
                message.labels = labels.clone().into_iter().collect();
            }
        }
        message
    })
    .collect()
}

fn waiting_agents(state: &State) -> Vec<v1::WaitingAgent> {
    let all = state.pending_enrollments().map(|(cluster, row)| v1::WaitingAgent {
        cluster_id: convert::bytes_of(cluster.as_bytes()),
        name: row.name.clone(),
        labels: row.labels.clone().into_iter().collect(),
        signing_key: convert::bytes_of(row.signing_key.as_bytes()),
        kube_system_uid: row.kube_system_uid.clone().unwrap_or_default(),
        since_ms: row.since.as_millis(),
        token_hash: convert::bytes_of(&row.enrolled.token[..8]),
        rejected: row.rejected,
    });
    all.collect()
}
