//! The web interface of `strongroom ui`. It runs in the user's own process, listens on loopback, and
//! renders the results of the `client` crate as HTML.
//!
//! `routes` lists the pages, and `security` decides which requests reach them. Each module of
//! `pages` has a template of the same name in `templates/`.

mod activity;
mod advice;
mod background_cache;
mod cluster_table;
mod code_view;
mod connection;
mod deletions;
mod fleet_search;
mod layout;
mod pages;
mod params;
mod problems;
mod prose;
mod request;
mod restore_form;
mod restore_jobs;
mod restore_notices;
mod restore_rows;
mod routes;
mod runbooks;
mod security;
mod state;
mod text;
mod timeline;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use client::{Error, Result};
use proto_types::Code;
use tokio::net::TcpListener;

pub use self::restore_form::restore_flags;
use self::security::AccessGuard;
pub use self::state::UiOptions;
use self::state::UiState;

/// Maximum time to wait for the coordinators when releasing read leases at shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The UI's HTTP server.
pub struct UiServer {
    listener: TcpListener,
    guard: Arc<AccessGuard>,
    state: Arc<UiState>,
}

/// Parses a listen address, which must be on loopback.
pub fn parse_listen_address(text: &str) -> std::result::Result<SocketAddr, String> {
    let address: SocketAddr = text
        .replacen("localhost:", "127.0.0.1:", 1)
        .parse()
        .map_err(|_| "expected a loopback address and a port, such as 127.0.0.1:7480")?;
    require_loopback(address).map(|()| address)
}

fn require_loopback(address: SocketAddr) -> std::result::Result<(), String> {
    address.ip().is_loopback().then_some(()).ok_or_else(|| {
        "the UI holds your keys, so it listens only on loopback; to use it from another machine, \
         forward the port with `ssh -L`"
            .to_owned()
    })
}

impl UiServer {
    /// Listens on a loopback address. The default port is random, because an earlier listener on a
    /// predictable one could have left a service worker in the browser.
    #[proto::boxed]
    pub async fn bind(listen: Option<SocketAddr>, options: UiOptions) -> Result<Self> {
        let wanted = listen.unwrap_or((Ipv4Addr::LOCALHOST, 0).into());
        require_loopback(wanted).map_err(Error::usage)?;
        let failed = |error: std::io::Error| {
            Error::new(Code::AddressInUse, format!("cannot listen on {wanted}: {error}"))
                .with_remedy("pass another port with --listen, or omit the flag")
        };
        let listener = TcpListener::bind(wanted).await.map_err(failed)?;
        let guard =
            AccessGuard::new(listener.local_addr().map_err(failed)?, options.session.clone());
        Ok(Self { listener, guard: Arc::new(guard), state: Arc::new(UiState::new(options)) })
    }

    /// Returns the address with the single-use token that signs a browser in.
    pub fn sign_in_url(&self) -> String {
        self.guard.sign_in_url()
    }

    /// Serves requests until `shutdown` completes, and then waits for running restores.
    pub async fn serve(self, shutdown: impl Future<Output = ()>) -> Result<()> {
        let (state, session) = (&self.state, &self.state.options.session);
        let server = axum::serve(self.listener, routes::router(state.clone(), self.guard));
        let finish = async {
            shutdown.await;
            state.restores.finish(session.observer()).await;
        };
        let served = tokio::select! {
            served = server.into_future() => served,
            never = state.connection.maintain() => match never {},
            () = finish => Ok(()),
        };
        // A lease that is not released expires within minutes.
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, session.read_leases().release_all()).await;
        served.map_err(|error| {
            Error::new(Code::Internal, format!("the UI server failed: {error}")).caused_by(&error)
        })
    }
}
