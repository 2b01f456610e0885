# A key file: decrypts the sensitive fields of export.json.
apiVersion: v1
kind: Secret
metadata:
  name: neuvector-store-secret
  namespace: neuvector
type: Opaque
stringData:
  "1": fake-store-key-version-one-opens-nothing
