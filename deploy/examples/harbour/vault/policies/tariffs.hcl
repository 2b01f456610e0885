# Vault policy for the tariffs workload.
path "kv/data/tariffs/*" {
  capabilities = ["read"]
}
