//! The bootstrap Secret's entries through which `fleet recover` gives an empty pod 0 the identity of
//! a lost fleet (decision 0039).
//!
//! The pod publishes a one-time public key, and the command encrypts the intermediate CA's key to it.
//! Neither etcd nor a backup of the Secret can then reveal that key.

use base64::prelude::{BASE64_STANDARD, Engine};
use bundle::{RecoveryPublic, RecoverySecret, encrypt_authority, open_authority};
use proto::authority::{IntermediateCa, PrivateKey};
use proto_types::env::Random;
use proto_types::{Code, FleetId, NodeId};
use serde::{Deserialize, Serialize};

use crate::server::bootstrap::FleetHandoff;
use crate::{Error, Result};

/// Key of the pod's one-time public key.
pub(crate) const ONE_TIME_KEY: &str = "recovery-key";
/// Key of the encoded handoff.
pub(crate) const HANDOFF: &str = "recovery";

/// The JSON form of a [`FleetHandoff`]. Binary fields are in base64.
#[derive(Serialize, Deserialize)]
struct EncodedHandoff {
    fleet: String,
    name: String,
    node: u64,
    recovery: String,
    roots: String,
    chain: String,
    /// The intermediate CA's key, encrypted to the one-time key and bound to `fleet` and `chain`.
    intermediate_key: String,
    /// The root CA's key, encrypted to the recovery key.
    root_key: String,
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::new(Code::InvalidArgument, format!("invalid recovery entry: {cause}"))
}

/// Encodes a handoff for the pod that published `one_time_key`.
pub(crate) fn encode(
    fleet: &FleetHandoff,
    node: NodeId,
    one_time_key: &str,
    random: &dyn Random,
) -> Result<String> {
    let recipient = RecoveryPublic::from_text(one_time_key).map_err(invalid)?;
    let (key, chain) = (fleet.intermediate.key().as_der(), fleet.intermediate.chain());
    let key =
        encrypt_authority(key, fleet.id, chain.as_bytes(), &recipient, random).map_err(invalid)?;
    let encoded = EncodedHandoff {
        fleet: fleet.id.to_string(),
        name: fleet.name.clone(),
        node: node.get(),
        recovery: fleet.recovery.to_text(),
        roots: fleet.roots.clone(),
        chain: chain.to_owned(),
        intermediate_key: BASE64_STANDARD.encode(key),
        root_key: BASE64_STANDARD.encode(&fleet.encrypted_key),
    };
    serde_json::to_string(&encoded).map_err(invalid)
}

/// Decodes a handoff, and the node ID for the pod. Fails if it was encrypted to another key.
pub(super) fn decode(text: &str, one_time_key: &RecoverySecret) -> Result<(FleetHandoff, NodeId)> {
    let encoded: EncodedHandoff = serde_json::from_str(text).map_err(invalid)?;
    let id: FleetId = encoded.fleet.parse().map_err(invalid)?;
    let chain = encoded.chain.as_bytes();
    let key = BASE64_STANDARD.decode(&encoded.intermediate_key).map_err(invalid)?;
    let key = open_authority(&key, id, chain, one_time_key).map_err(invalid)?;
    let fleet = FleetHandoff {
        id,
        name: encoded.name,
        recovery: RecoveryPublic::from_text(&encoded.recovery).map_err(invalid)?,
        roots: encoded.roots,
        intermediate: IntermediateCa::from_pem(chain, &PrivateKey::from_der(&key)?.to_pem())?,
        encrypted_key: BASE64_STANDARD.decode(&encoded.root_key).map_err(invalid)?,
    };
    Ok((fleet, NodeId::new(encoded.node)))
}

#[cfg(test)]
mod tests {
    use proto::env::Env;

    use super::*;
    use crate::server::bootstrap::FleetSeed;

    #[tokio::test]
    async fn only_the_pod_with_the_key_decodes_a_handoff() {
        let env = Env::system();
        let [recovery, pod, restarted] = [(); 3].map(|()| RecoverySecret::generate(&*env.random));
        let seed = FleetSeed::generate("home", recovery.public(), &env).unwrap();
        let (sent, node) = (seed.handoff(&env).unwrap(), NodeId::new(7));
        let text = encode(&sent, node, &pod.public().to_text(), &*env.random).unwrap();

        let (received, received_node) = decode(&text, &pod).unwrap();
        assert_eq!((received.id, received.recovery, received_node), (sent.id, sent.recovery, node));
        assert_eq!((&received.name, &received.roots), (&sent.name, &sent.roots));
        assert_eq!(received.encrypted_key, sent.encrypted_key);
        assert_eq!(received.intermediate.chain(), sent.intermediate.chain());
        assert_eq!(received.intermediate.key().as_der(), sent.intermediate.key().as_der());

        assert!(decode(&text, &restarted).is_err());
        assert!(decode(&text.replace(&sent.id.to_string(), &"1".repeat(32)), &pod).is_err());
        assert!(decode(&text[..text.len() / 2], &pod).is_err());
    }
}
