//! The inputs of a page or an action.

use std::sync::Arc;

use axum::http::Method;
use axum::http::request::Parts;
use client::backup::{BackupBrowser, BackupKey};
use client::connection::config::UserIdentity;
use client::datetime::{self, TimeArgument, TimeArgumentUsage};
use client::selector::Selector;
use client::{Client, Error, Result};
use jiff::tz::TimeZone;
use proto::identity::Role;
use proto_types::Code;

use crate::activity::Activity;
use crate::params::{Pager, Params};
use crate::state::UiState;

/// An authenticated request.
pub(crate) struct PageRequest {
    pub(crate) state: Arc<UiState>,
    pub(crate) user: UserIdentity,
    /// Reports its warnings to `activity`.
    pub(crate) client: Client,
    pub(crate) activity: Activity,
    pub(crate) path: String,
    /// The variable part of the path, such as a cluster name.
    pub(crate) id: String,
    pub(crate) query: Params,
    pub(crate) form: Params,
    pub(crate) is_post: bool,
    /// Whether the script is updating a page that is already open.
    pub(crate) is_refresh: bool,
    /// Whether the user returns to the page with Back or Forward.
    pub(crate) is_return: bool,
}

impl PageRequest {
    /// Fails if the user's credentials are missing or have expired.
    pub(crate) fn new(state: Arc<UiState>, id: String, head: &Parts, body: &[u8]) -> Result<Self> {
        let ((user, client), activity) = (state.connection.get()?, Activity::default());
        Ok(Self {
            client: activity.observe(&client),
            state,
            user,
            activity,
            path: head.uri.path().to_owned(),
            id,
            query: Params::parse(head.uri.query().unwrap_or_default().as_bytes()),
            form: Params::parse(body),
            is_post: head.method == Method::POST,
            is_refresh: head.headers.contains_key("strongroom-refresh"),
            is_return: head.headers.contains_key("strongroom-return"),
        })
    }

    /// Returns whether to offer the actions of an operator. The coordinators enforce the role.
    pub(crate) fn is_operator(&self) -> bool {
        self.user.role >= Role::Operator
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.user.role == Role::Admin
    }

    /// Returns the user's keys, or an error that explains how to get one.
    pub(crate) fn keys(&self) -> Result<&[BackupKey]> {
        Some(&self.state.options.keys[..]).filter(|keys| !keys.is_empty()).ok_or_else(|| {
            Error::new(Code::WrongKey, "backups are encrypted, and the UI was started without a key").with_remedy(format!(
                "create your personal key with `strongroom access fingerprint`, ask a signer to run \
                 `strongroom access grant {} --cluster NAME`, and restart the UI",
                self.user.name
            ))
        })
    }

    /// Decrypts a backup, and adds its warnings to the page.
    pub(crate) async fn browse(&self, backup: &str) -> Result<Arc<BackupBrowser>> {
        let backup = self.state.connection.browse(&self.client, backup, self.keys()?).await?;
        backup.warn(&self.activity);
        Ok(backup)
    }

    /// Returns the ID in the path as a number.
    pub(crate) fn number(&self) -> Result<u64> {
        self.id.parse().map_err(|_| Error::usage(format!("{:?} is not a number", self.id)))
    }

    /// Parses the label selector in the query.
    pub(crate) fn selector(&self) -> Result<Selector> {
        Selector::parse("labels", self.query.text("selector").map(str::to_owned).as_slice())
    }

    /// Parses the point in time from the field with this label.
    pub(crate) fn parse_time(
        &self,
        label: &str,
        text: &str,
        usage: TimeArgumentUsage<'_>,
    ) -> Result<TimeArgument> {
        let now = jiff::Timestamp::now().to_zoned(self.zone().clone());
        datetime::parse_labeled_time(label, text, usage, &now)
    }

    pub(crate) fn zone(&self) -> &TimeZone {
        self.client.session().time_zone()
    }

    /// Formats an RFC 3339 time in the user's time zone.
    pub(crate) fn local(&self, time: &str) -> String {
        datetime::rfc3339_to_local(time, self.zone())
    }

    pub(crate) fn url(&self) -> String {
        self.query.url(&self.path)
    }

    /// Returns the URL of the first page of this view, with one field of the query replaced.
    pub(crate) fn url_with(&self, name: &str, value: impl ToString) -> String {
        self.query.clone().with("page", "").with(name, value).url(&self.path)
    }

    pub(crate) fn paginate<'a, T>(&self, rows: &'a [T], size: usize) -> (&'a [T], Pager) {
        Pager::select(rows, size, &self.path, &self.query)
    }
}
