//! Runs the web UI for the demo fleet, with its recovery key.

use std::sync::Arc;

use client::keyring::recovery::LoadedRecoveryKey;
use client::{Error, Result, Session};
use proto_types::Code;
use tokio_util::sync::CancellationToken;
use ui::{UiOptions, UiServer};

use crate::commands::ui::{TerminalMessages, serve};
use crate::dev::demo::Demo;
use crate::dev::state::{EMPTY_KUBECONFIG, RECOVERY_KEY};

impl Demo<'_> {
    /// Starts the UI, and returns its sign-in link.
    pub(crate) async fn start_ui(&mut self) -> Result<String> {
        self.reporter.begin("starting the web UI");
        let (context, user_dir) = (self.context, self.state.path("operator"));
        let key = user_dir.join(RECOVERY_KEY);
        let undo = user_dir.join("undo");
        let session = Session::new(Some(user_dir), context.env.clone(), Arc::new(TerminalMessages))
            .with_undo_directory(undo);
        // Without a context, the UI restores objects as YAML files, never into the user's clusters.
        let kubeconfig = self.state.path(EMPTY_KUBECONFIG);
        proto::atomic_file::write_atomically(&kubeconfig, b"apiVersion: v1\nkind: Config\n")?;
        let options = UiOptions {
            session: session.with_time_zone(context.now.time_zone().clone()),
            keys: vec![LoadedRecoveryKey::from_file(&key)?.into()],
            key_args: vec![vec!["--recovery-key".to_owned(), key.display().to_string()]],
            seal_args: Vec::new(),
            kubeconfig: Some(kubeconfig),
            working_dir: self.state.root().to_owned(),
            parse_restore: crate::commands::restore::parse_request,
        };
        let (server, stop) = (UiServer::bind(None, options).await?, CancellationToken::new());
        let (url, stopped) = (server.sign_in_url(), stop.clone());
        self.ui = Some((tokio::spawn(async move { serve(server, &stopped).await }), stop));
        Ok(url)
    }

    /// Stops the UI after its running restores, if it was started.
    pub(crate) async fn stop_ui(&mut self) -> Result<()> {
        let Some((server, stop)) = self.ui.take() else { return Ok(()) };
        stop.cancel();
        server
            .await
            .map_err(|_| Error::new(Code::Internal, "the web UI crashed; see the log above"))?
    }
}
