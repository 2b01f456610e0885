//! Issues new admin credentials on a coordinator's host.

use std::path::Path;

use coordinator::config::Config;
use proto::authority::{certificate_digest, certificates_of};
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::input_file::InputLimit;
use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use proto_types::{AdminAdmission, Code};

use crate::access::enrollment::{self, UserEnrollment};
use crate::access::tokens::enroll::{EnrollToken, TokenKind};
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::{Error, Result};

/// Short, because the token is used immediately.
const TTL_MS: u64 = 10 * 60 * 1000;

/// Returns the `host:port` at which a coordinator is reachable from its own host.
fn own_address(listen: &str) -> String {
    let Some((host, port)) = listen.rsplit_once(':') else { return listen.to_owned() };
    match host {
        "0.0.0.0" => format!("127.0.0.1:{port}"),
        "[::]" => format!("[::1]:{port}"),
        _ => listen.to_owned(),
    }
}

/// Issues new admin credentials into `directory` when those of all admins are lost. Requires
/// both a coordinator's config and the recovery key.
#[proto::boxed]
pub async fn recover_admin(
    name: &str,
    config: &Config,
    recovery: &LoadedRecoveryKey,
    directory: &Path,
    env: &Env,
) -> Result<UserEnrollment> {
    let tls = config.tls.load()?;
    let fleet = config.fleet.id;
    let others = config.members.values().map(|member| member.address.clone());
    let coordinators: Vec<String> =
        std::iter::once(own_address(&config.listen)).chain(others).collect();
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
    let admission =
        AdminAdmission { fleet, token: token.hash(), expires: None, name: name.to_owned() };
    let request = v1::CreateEnrolTokenRequest {
        write_id: Some(client.next_write_id()),
        token_hash: token.hash().to_vec().into(),
        operator: name.to_owned(),
        role: "admin".to_owned(),
        again: true,
        count: 1,
        ttl_ms: TTL_MS,
        recovery_signature: recovery.secret().sign_admission(&admission).to_vec().into(),
        ..v1::CreateEnrolTokenRequest::default()
    };
    let answer =
        rpc!(client, "granting admin access", EnrolmentClient::create_enrol_token, request).await?;
    if !answer.cluster_limit.is_empty() {
        let message =
            format!("cannot recover admin access as {name}: that user has a cluster limit");
        return Err(Error::new(Code::Conflict, message).with_remedy("pass another name"));
    }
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
    enrollment::user(&token, directory, env).await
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
