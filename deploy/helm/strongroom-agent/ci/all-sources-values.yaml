existingSecret: fleet-token
existingSecretKey: value
cluster: harbour
sources:
  - kind: kubernetes
    exclude: ["*/*/scratch/**"]
    controllers:
      - name: shop
        workload: apps/Deployment/shop/controller
        objects: ["example.com/**"]
        auto_restore: on_empty
  - kind: vault
    app_binding: vault/vault
  - kind: neuvector
    api_key_file: /etc/neuvector-api/key
    admin_key_file: /etc/neuvector-api/admin
    auto_restore: on_empty
backups: {time_zone: Europe/Berlin}
settings:
  upload: {limit_bytes_per_second: 10485760}
rbac:
  extraRules:
    - {apiGroups: [example.com], resources: ["*"], verbs: [get, create, patch, update]}
  namespaceRules:
    shop:
      - {apiGroups: [""], resources: [configmaps], verbs: [create, patch, update]}
networkPolicy: {enabled: true}
podMonitor: {enabled: true}
commonLabels: {team: platform}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: dedicated, operator: Exists}]
extraEnv: [{name: NO_PROXY, value: .svc}]
extraVolumes: [{name: neuvector-api, secret: {secretName: neuvector-api}}]
extraVolumeMounts: [{name: neuvector-api, mountPath: /etc/neuvector-api, readOnly: true}]
restoreRequests:
  enabled: true
volumeGuard:
  enabled: true
  excludeStorageClasses: [local]
