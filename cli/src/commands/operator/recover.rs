//! `strongroom operator recover`: issues new admin credentials when all admins' directories are
//! lost. It requires both a coordinator's files and the recovery key.

use std::path::PathBuf;

use clap::Args;
use client::enroll_token::{EnrollToken, TokenKind};
use client::enrollment::{self, EnrolledOperator};
use client::{Error, Result};
use coordinator::config::Config;
use proto::authority::{certificate_digest, certificates_of};
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::input_file::InputLimit;
use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use proto_types::{AdminAdmission, Code};

use crate::commands::key_args::RecoveryArgs;
use crate::context::Context;
use crate::environment;

/// Short, because the token is used immediately.
const TTL_MS: u64 = 10 * 60 * 1000;

/// Arguments of `operator recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Name of the admin. Existing certificates with this name are revoked
    #[arg(default_value = "admin")]
    pub name: String,
    /// Config file of the coordinator on this host
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    #[command(flatten)]
    recovery: RecoveryArgs,
    /// Directory for operator.toml and the credentials. It must be empty or not exist [default: the
    /// --operator-dir directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// Returns the `host:port` at which a coordinator is reachable from its own host.
fn own_address(listen: &str) -> String {
    let Some((host, port)) = listen.rsplit_once(':') else { return listen.to_owned() };
    match host {
        "0.0.0.0" => format!("127.0.0.1:{port}"),
        "[::]" => format!("[::1]:{port}"),
        _ => listen.to_owned(),
    }
}

pub(super) async fn run(arguments: RecoverArgs, context: &Context) -> Result<EnrolledOperator> {
    let recovery = arguments.recovery.require()?;
    let config = Config::load_with(Some(&arguments.config), environment::settings()?)?;
    let directory = match arguments.dir {
        Some(directory) => directory,
        None => context.session.operator_dir()?,
    };
    let tls = config.tls.load()?;
    let fleet = config.fleet.id;
    let others = config.members.values().map(|member| member.address.clone());
    let coordinators: Vec<String> =
        std::iter::once(own_address(&config.listen)).chain(others).collect();
    let env = &context.env;
    let client = FleetClient::new(env.clone(), coordinators.clone(), &tls, RetryPolicy::default())?;
    let pinned = recovery.secret().public().fingerprint();
    // The root is filled in after the coordinators have reported it.
    let mut token = EnrollToken::generate(
        TokenKind::Operator,
        fleet,
        [0; 32],
        pinned,
        &coordinators,
        &*env.random,
    )?;
    let admission = AdminAdmission { fleet, token: token.hash(), name: arguments.name.clone() };
    let request = v1::CreateEnrolTokenRequest {
        write_id: Some(client.next_write_id()),
        token_hash: token.hash().to_vec().into(),
        operator: arguments.name,
        role: "admin".to_owned(),
        again: true,
        count: 1,
        ttl_ms: TTL_MS,
        recovery_signature: recovery.secret().sign_admission(&admission).to_vec().into(),
        ..v1::CreateEnrolTokenRequest::default()
    };
    let answer = client
        .call("granting admin access", |channel| {
            let request = request.clone();
            async move { EnrolmentClient::new(channel).create_enrol_token(request).await }
        })
        .await?;
    let path = &config.tls.ca;
    let trusted = InputLimit::PEM.read(path).map_err(|error| Error::io("read", path, &error))?;
    let roots = certificates_of(&trusted)?;
    let mut known = roots.iter().map(|root| certificate_digest(root));
    token.root = known.find(|root| root[..] == answer.root_sha256[..]).ok_or_else(|| {
        Error::new(
            Code::WrongFleet,
            "the fleet's root CA certificate is not in this coordinator's CA file",
        )
        .with_remedy("start the coordinator so that it updates its CA file, then retry")
    })?;
    enrollment::operator(&token, &directory, env).await
}

#[cfg(test)]
mod tests {
    use super::own_address;

    #[test]
    fn a_wildcard_listen_address_maps_to_loopback() {
        for (listen, address) in [
            ("0.0.0.0:7401", "127.0.0.1:7401"),
            ("[::]:7401", "[::1]:7401"),
            ("10.0.0.1:7401", "10.0.0.1:7401"),
        ] {
            assert_eq!(own_address(listen), address);
        }
    }
}
