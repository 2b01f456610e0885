//! Finding kinds specific to Consul. The subject is the source's name in `agent.toml`.

proto_types::finding_kinds! {
    /// The agent cannot read Consul's gossip encryption keys, which snapshots do not contain.
    /// Rebuilt servers need these keys to communicate with the remaining Consul agents, so the
    /// backup is incomplete.
    GOSSIP_KEY = "source-consul-gossip-key", Warning, ByItself,
        "add keyring = \"read\" to the token's ACL policy. In a secondary datacenter, also check that \
         the primary is reachable. The agent's log shows Consul's response";
    /// The agent cannot read ACL data that Consul's snapshot may omit. That is the auth methods or, in a
    /// secondary datacenter, the identity of the ACL system. The snapshot is stored, but the backup is
    /// incomplete.
    ACLS_UNREADABLE = "source-consul-acls-unreadable", Warning, ByItself,
        "fix the cause that the agent's log shows. In a secondary datacenter, check that its \
         servers can reach the primary";
    /// This Consul version leaves ACL auth methods out of its snapshots. The backup has them in a
    /// separate file. `restore --to-consul` recreates them, but `consul snapshot restore` loses them.
    AUTH_METHODS = "source-consul-auth-methods", Info, ByItself,
        "restore with strongroom instead of Consul's own command, or upgrade Consul";
}
