# A key file: without these shares Vault's data can never be unsealed.
apiVersion: v1
kind: Secret
metadata:
  name: harbour-vault-unseal-keys
  namespace: vault
type: Opaque
stringData:
  vault-unseal-key-0: fake-share-0-opens-nothing
  vault-unseal-key-1: fake-share-1-opens-nothing
  vault-unseal-key-2: fake-share-2-opens-nothing
  vault-unseal-key-3: fake-share-3-opens-nothing
  vault-unseal-key-4: fake-share-4-opens-nothing
  vault-root-token: fake-root-token-opens-nothing
