//! Changes grants on behalf of other commands: when a user is revoked, and when a cluster is enrolled.

use std::collections::BTreeMap;

use backup::text::escape::plain;
use client::access::{AccessChangeView, AccessKeys};
use client::name_list::first_names;
use client::{Client, Error, Result};
use proto_types::Code;
use serde::Serialize;

use super::{ChangeArgs, confirm_plan, read_keys, render};
use crate::context::Context;
use crate::terminal::prompt;

/// The effect of `user revoke` on the user's grant and signer role.
#[derive(Default, Serialize)]
pub(crate) struct AccessEnded {
    /// The signed change, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    access: Option<AccessChangeView>,
    /// Whether the user may still have a grant or be a signer.
    has_access: bool,
}

impl AccessEnded {
    /// Returns the rows that describe the change.
    pub(crate) fn rows(&self) -> Vec<render::Row> {
        let mut rows = self.access.as_ref().map(render::change_rows).unwrap_or_default();
        rows.extend(
            self.has_access.then(|| ("remains", "the grant or the signer role".to_owned())),
        );
        rows
    }
}

/// Ends a revoked user's grant and signer role, if this machine can sign. The login has already
/// ended, so the caller prints the result before it returns the error for any access that remains.
pub(crate) async fn end_access(
    client: &Client,
    user: &str,
    change: &ChangeArgs,
    context: &Context,
) -> (AccessEnded, Result<()>) {
    if client.has_access(user).await.is_ok_and(|has| !has) {
        return (AccessEnded::default(), Ok(()));
    }
    let sign = async {
        let can_sign = change.recovery.is_given() || client.is_signer().await?;
        let keys =
            if can_sign { read_keys(&change.recovery, context)? } else { AccessKeys::default() };
        change.sign(client, client.plan_revocation(user, None).await?, &keys, context).await
    };
    let (signed, has_access) =
        (Box::pin(sign).await, client.has_access(user).await.unwrap_or(true));
    let user = plain(user);
    let remains = |message: String, remedy: String| {
        Err(Error::new(Code::Partial, format!("the login is revoked, but {user} {message}"))
            .with_remedy(remedy))
    };
    let result = match &signed {
        Err(error) if has_access && error.code() != Code::NothingMatches => remains(
            format!(
                "still has a grant or is a signer ({}; {}). With read access to the bucket, their \
                 personal key can still decrypt past and new backups, and those reads are not audited",
                error.cli_message(),
                error.cli_remedy().unwrap_or_default()
            ),
            format!("have a signer run `strongroom access revoke {user}`"),
        ),
        _ if has_access => remains(
            "is the last signer, and stays one".to_owned(),
            "run `strongroom access init --shares`, and then this command again".to_owned(),
        ),
        Ok(view) if view.pending.as_ref().is_some_and(Vec::is_empty) => Ok(()),
        _ => {
            context.screen.warn(&format!(
                "until an agent applies the change, {user} can decrypt that cluster's new backups; \
                 check with `strongroom access list`"
            ));
            Ok(())
        }
    };
    (AccessEnded { access: signed.ok(), has_access }, result)
}

fn sync_advice(users: &[String]) -> String {
    let users = plain(&first_names(users));
    format!(
        "the grants of {users} match this cluster. Once it has enrolled, a signer adds it with `strongroom access sync`"
    )
}

/// Prints the command that adds a future cluster to the grants that match it.
pub(crate) async fn note_sync(labels: &BTreeMap<String, String>, context: &Context) {
    let Ok(client) = context.connect() else { return };
    let users = client.grants_matching(labels).await.unwrap_or_default();
    if !users.is_empty() {
        context.screen.note(&sync_advice(&users));
    }
}

/// Offers a signer at a terminal to add a new cluster to the grants that match it.
pub(crate) async fn offer_sync(client: &Client, cluster: &str, context: &Context) {
    let Ok(listed) = client.list_access(Some(cluster), &Default::default()).await else { return };
    let lacking = listed.grants.into_iter().filter(|grant| !grant.unsigned.is_empty());
    let users: Vec<String> = lacking.map(|grant| grant.user).collect();
    if users.is_empty() {
        return;
    }
    let sync = async || -> Result<AccessChangeView> {
        let personal = context.session.personal_key(prompt::passphrase)?;
        let keys = AccessKeys { personal, recovery: None };
        let plan = client.plan_sync(&keys).await?;
        confirm_plan(&plan, false, context)?;
        // The agent has not connected yet.
        client.apply_access_plan(plan, &keys, None).await
    };
    if prompt::can_ask(&context.screen) && client.is_signer().await.unwrap_or(false) {
        match Box::pin(sync()).await {
            Ok(view) if !view.granted.is_empty() => {
                return context
                    .screen
                    .note("signed; the agent applies the grants when it connects");
            }
            Ok(_) => {}
            Err(error) => context
                .screen
                .warn(&format!("the grants were not changed: {}", error.cli_message())),
        }
    }
    context.screen.note(&sync_advice(&users));
}
