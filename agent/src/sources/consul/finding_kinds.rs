//! What is told of a Consul alone. The subject is its source's name in `agent.toml`.

use crate::sources::{Details, Trouble};

proto_types::finding_kinds! {
    /// The agent cannot read Consul's gossip keys, which no snapshot has. Servers that are made anew need them to be
    /// heard by the agents that are left, so the point is not proved complete.
    GOSSIP_KEY = "source-consul-gossip-key", Warning, ByItself,
        "add keyring = \"read\" to the policy of its token; the agent's log says what Consul answered";
}

pub(super) const NO_GOSSIP_KEY: Trouble = Trouble::of_source(&Details::of_source(
    &GOSSIP_KEY,
    "the snapshot is whole, and the gossip keys cannot be read",
    Some("gossip keys out of reach"),
));
