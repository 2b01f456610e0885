//! What is told of a Consul alone. The subject is its source's name in `agent.toml`.

proto_types::finding_kinds! {
    /// The agent cannot read Consul's gossip keys, which no snapshot has. Servers that are made anew need them to be
    /// heard by the agents that are left, so the point is not proved complete.
    GOSSIP_KEY = "source-consul-gossip-key", Warning, ByItself,
        "add keyring = \"read\" to the policy of its token; the agent's log says what Consul answered";
}
