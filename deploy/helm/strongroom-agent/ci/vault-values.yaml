existingSecret: fleet-token
# A Vault with TLS, from `helm install vault hashicorp/vault -n vault`.
vault:
  enabled: true
  keysSecret: {name: vault-keys}
  caSecret: {name: vault-ca}
