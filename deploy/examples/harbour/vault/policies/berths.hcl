# Vault policy for the berths workload.
path "kv/data/berths/*" {
  capabilities = ["read"]
}

path "database/creds/berths-writer" {
  capabilities = ["read"]
}
