# Keys in snake_case are passed to agent.toml, and are described in docs/configuration.md.

# The enrollment token from `strongroom cluster enroll CLUSTER`, or a reusable one from `strongroom cluster token create`.
# It contains the coordinators' addresses. You can remove it after enrollment, and set a new one after a revocation.
token: ""
# The name of an existing Secret with the token, instead of `token`. The agent waits until the Secret exists.
existingSecret: ""
existingSecretKey: token

# The cluster's name in the fleet. Required with a reusable token. Any other token determines the name.
cluster: ""

# The sources to back up. Mount the files that they refer to with extraVolumes. The image has no shell or other programs.
sources:
  - kind: kubernetes
    # exclude: ["*/*/scratch/**"]
  # - kind: vault
  #   app_binding: vault/vault
  # - kind: neuvector
  #   api_key_file: /etc/neuvector-api/key
  #   # Vault and Consul are read every 5 minutes, and NeuVector every 15, within budgets for load and storage.
  #   interval: auto    # or never, or a duration such as 30m

# Adds a source for a Vault that HashiCorp's chart installed with `server.ha.raft.enabled`. See docs/vault.md.
vault:
  enabled: false
  # The name and namespace of Vault's StatefulSet. The agent connects to NAME-active.NAMESPACE.svc:8200.
  name: vault
  namespace: vault
  # Set this to `global.tlsDisable` of Vault's chart, which is true by default.
  tlsDisable: false
  # The Kubernetes auth role with which the agent logs in, unless you set tokenSecret.
  role: strongroom
  # Secrets in the agent's namespace, each with the key to mount: the unseal keys, the CA certificate and a Vault token.
  keysSecret: {name: "", key: init.json}
  caSecret: {name: "", key: ca.crt}
  tokenSecret: {name: "", key: token}
  # Other keys of the source, which take precedence, such as server_name or address.
  source: {}

# Keeps the volume of a deleted PVC for up to seven days, so that a restore returns its data. Needs Kubernetes 1.30.
# Tearing down the cluster and uninstalling then need one more step. See docs/volumes.md.
volumeGuard:
  enabled: false
  # StorageClasses whose volumes are erased with their PVCs, such as a fixed pool of local disks.
  excludeStorageClasses: []

# Lets teams restore their own namespace with a NamespaceRestore resource, and installs its CRD.
# You also opt in each namespace. See docs/restore-requests.md.
restoreRequests:
  enabled: false
  # Allows requests without volumeGuard.enabled. A team's restore can then make an operator or a GitOps tool erase a volume.
  withoutVolumeGuard: false

# A full scan every night, in addition to the backup after each change.
backups:
  schedule: "30 2 * * *"
  # time_zone: UTC
  # jitter_seconds: 600
  # stale_after_hours: 48

# Other keys of agent.toml: upload, loss_detection, key_check_seconds, and coordinators to replace the enrolled addresses.
settings: {}
  # upload:
  #   limit_bytes_per_second: 1048576

image:
  repository: strongroom
  # Defaults to the chart's appVersion.
  tag: ""
  # sha256:... Takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
# For example: [{name: registry-credentials}]
imagePullSecrets: []

serviceAccount:
  create: true
  # Defaults to the name of the Deployment.
  name: ""
  annotations: {}

rbac:
  # Grants the permissions that the sources need: `rules` for a Kubernetes source, and fixed rules for NeuVector, KubeVault
  # and monitored controllers (see templates/rbac-sources.yaml). For the narrowest permissions, set this to false,
  # and apply the output of `strongroom agent rbac --name SERVICE_ACCOUNT --namespace NAMESPACE`.
  create: true
  # The ClusterRole for a Kubernetes source. The default covers CRDs that are installed later, and can read all Secrets.
  # It has no wildcard `get`, which would include subresources such as nodes/proxy.
  # If you narrow it, narrow the source's `include` to match, or backups are incomplete.
  rules:
    - apiGroups: ["*"]
      resources: ["*"]
      verbs: [list, watch]
  # Additional cluster-wide rules. A monitored controller with `auto_restore: on_empty` needs write access to its objects:
  #   - {apiGroups: [example.com], resources: ["*"], verbs: [get, create, patch, update]}
  extraRules: []
  # Additional rules by namespace, as in {vault: [RULE, ...]}. The namespaces must exist.
  namespaceRules: {}
  # Creates the Role for the two Secrets in which the agent stores its identity and the cluster key.
  # This is independent of `create`.
  createIdentityRole: true

# The defaults meet the `restricted` Pod Security Standard. Any user ID works.
# On OpenShift, which assigns the IDs, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# The request is sized for 60,000 objects. See docs/benchmarks.md.
resources:
  requests:
    cpu: 50m
    memory: 128Mi
  limits:
    memory: 512Mi

# Probe timing. The agent serves no port while it waits for a token or for approval, so the startup probe allows a day.
startupProbe:
  periodSeconds: 1
  timeoutSeconds: 5
  failureThreshold: 86400
livenessProbe:
  periodSeconds: 30
  timeoutSeconds: 10
  failureThreshold: 5
# The agent is ready when it has a session with the coordinators.
readinessProbe:
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3
terminationGracePeriodSeconds: 60

affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# DNS and probes are always allowed.
networkPolicy:
  enabled: false
  # Peers that may scrape metrics. The default is every pod in the cluster. Empty allows none.
  metricsFrom:
    - namespaceSelector: {}
  # Egress rules. The default allows all. Narrower rules must allow the Kubernetes API server, the coordinators and the sources.
  egress:
    - {}

# Requires the Prometheus Operator's CRDs. The coordinators already report the backup status of every cluster.
podMonitor:
  enabled: false
  # The labels that your Prometheus selects.
  labels: {}
  interval: 30s

# Replaces the name of the Deployment, which prefixes all other names. Never change it after installation,
# because the agent finds its identity and the cluster key by this name.
fullnameOverride: ""
# Labels for all objects.
commonLabels: {}
podLabels: {}
podAnnotations: {}
# For example, HTTPS_PROXY and NO_PROXY. See docs/helm.md#proxies-and-service-meshes.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
