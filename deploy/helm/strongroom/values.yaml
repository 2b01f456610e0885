# Keys in snake_case are passed to coordinator.toml, and are described in docs/configuration.md.

# Required. The contents of recovery.pub from `strongroom key init`, which is public. Never pass a share.
#   --set-file recoveryKey=recovery.pub
# It initializes the fleet. Changing the value later does not rotate the key.
recoveryKey: ""

# Number of coordinators: 1, 3 or 5. Three tolerate the loss of one, and five the loss of two.
# To scale up, raise it. To scale down, first run `strongroom node remove POD` for the highest pods,
# then lower it, then delete the PVCs of those pods.
replicas: 3

# The fleet's name, set when the fleet is initialized. Defaults to the name of the StatefulSet.
fleetName: ""

# The retention policy file, as text (--set-file policy=fleet.yaml) or as a map. See docs/policies.md#set-a-policy.
# The leader applies each new version once. A version that keeps fewer backups becomes a pending change, with
# the usual approval and delay. If unset, a new fleet gets the default policy, which you manage with the CLI.
policy: null

image:
  repository: strongroom
  # Defaults to the chart's appVersion.
  tag: ""
  # sha256:... Takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
# For example: [{name: registry-credentials}]
imagePullSecrets: []

# Each coordinator has one PVC. Uninstalling and scaling down keep the PVCs.
# Kubernetes does not allow changing these values after installation. To grow a volume, edit its PVC.
persistence:
  size: 10Gi
  # Defaults to the cluster's default StorageClass. "-" binds only volumes that have no class.
  storageClass: ""

# An object storage bucket outside this cluster, where a new fleet stores its backups and snapshots. The pods never
# start a new fleet on a prefix that has another fleet's data. If you add a bucket to an existing fleet, run
# `strongroom fleet bundles --to bucket`. See docs/buckets.md.
bucket: {}
  # url: s3://BUCKET/PREFIX
  # endpoint: https://minio.example.com:9000
  # region: us-east-1
  # allow_http: false
  # lock_days: 30                       # keeps extending S3 Object Lock
  #
  # An existing Secret whose key has NAME=VALUE lines, such as AWS_ACCESS_KEY_ID=... Changes apply without a restart.
  # The whole Secret is mounted at /etc/strongroom-bucket-credentials, so GOOGLE_SERVICE_ACCOUNT can name another key.
  # For workload identity, omit this and follow docs/buckets.md. For one key per variable, use extraEnvFrom.
  # credentials: {secretName: bucket, key: credentials}
  #
  # An existing Secret with additional CA certificates.
  # ca: {secretName: bucket-ca, key: ca.crt}

# Scheduled snapshots of the coordinators' state, for disaster recovery. With a bucket, they need no values.
# Also accepts endpoint, region, allow_http, credentials and ca, as for the bucket.
snapshots: {}
  # to: s3://BUCKET/PREFIX/snapshots    # the default, with the bucket's settings
  # schedule: "30 2 * * *"    # the default; "never" disables snapshots
  # time_zone: UTC
  # include_bundles: true    # by default, snapshots contain the backups unless the bucket has them
  # keep_last: 7
  # keep_days: 0
  # stale_after_hours: 48

# Webhooks that are notified when a finding opens or clears, or a cluster's protection changes. See docs/status.md#set-up-notifications.
# `url`, `secret` and `routing_key` are text, which the chart stores in a Secret, or refer to an existing Secret.
notify: []
  # - name: ops
  #   url: {secretName: webhooks, key: url}
  #   format: json    # or slack, teams, or pagerduty with a routing_key
  #   secret: {secretName: webhooks, key: secret}
  #   min_severity: warning
  #   selector: env=prod
  #   ca: {secretName: webhook-ca, key: ca.crt}

# A URL that the leader requests periodically while it has a quorum, for a dead man's switch. Also accepts ca.
heartbeat: {}
  # url: {secretName: webhooks, key: heartbeat}
  # interval_seconds: 60

# Single sign-on through an OIDC provider. See docs/users.md#single-sign-on.
# Also accepts client_secret, scopes, groups_claim, redirect_port, device_flow and lifetime.
sso: {}
  # issuer: https://id.example.com
  # client_id: strongroom
  # groups:    # the first entry that matches applies
  #   - {group: platform, role: admin}
  #   - {group: shop-oncall, role: operator, clusters: team=shop}
  #
  # An existing Secret with the CA certificates of the provider, if the system's CAs do not apply.
  # ca: {secretName: sso-ca, key: ca.crt}

upgrade:
  # Caps the feature level, at 11 or above. Set it to the current level before an upgrade, so that `helm rollback` remains possible,
  # and remove it afterward. See docs/operations/upgrade.md.
  levelMax: null
  # Refuses an upgrade or rollback that would cost the quorum because a pod is down. Requires rbac.create.
  quorumCheck: true

# Other sections of coordinator.toml: raft, limits, scrub, certificates, findings and retention.
settings: {}
  # limits:
  #   cluster_bytes_max: 10737418240

# Access for agents and users outside this cluster. Every pod has its own address, because agents confirm each
# commit with a second coordinator. Set this before you create tokens, which contain the addresses.
#
# Behind a proxy or SNAT, all agents share a few source addresses. With more than a few hundred agents,
# raise settings.limits.connections_per_address_max (1024 by default).
external:
  # None          No external access, or your own TCP proxy from `addresses` to the per-pod Services.
  # LoadBalancer  One load balancer per pod, on port 7401. Without `addresses`, each pod reads its Service's status.
  # NodePort      The port of each address is the node port, as in [node.example.com:30401, node.example.com:30402, ...].
  # Ingress       TLS passthrough by host name, as in [s0.example.com:443, s1.example.com:443, ...].
  # TLSRoute      The same with the Gateway API.
  type: None
  # One HOST:PORT per replica, in pod order. Write IPv6 addresses as "[2001:db8::1]:7401".
  addresses: []
  # Annotations for each pod's Service, Ingress or TLSRoute, depending on the type.
  annotations: {}
  # Additional annotations, one map per replica, such as a static IP address or a DNS name.
  perPodAnnotations: []
  # For LoadBalancer and NodePort. "Local" preserves source addresses, but only the pod's own node accepts connections.
  externalTrafficPolicy: Cluster
  loadBalancerClass: ""
  # The coordinators' own traffic uses the ClusterIP, and is not affected.
  loadBalancerSourceRanges: []
  # For Ingress. The controller must pass TLS through, because coordinators authenticate clients with mTLS.
  # The chart sets the passthrough annotations of ingress-nginx (run it with --enable-ssl-passthrough) and HAProxy.
  ingressClassName: ""
  # For TLSRoute: the Gateway listeners, with `tls.mode: Passthrough`. For example: [{name: edge, namespace: gateways}]
  parentRefs: []
  # Older Gateway API releases have TLSRoute only as gateway.networking.k8s.io/v1alpha2.
  tlsRouteApiVersion: gateway.networking.k8s.io/v1

# IP families of all Services. The default is the cluster's primary family, IPv4 or IPv6.
service:
  # SingleStack, PreferDualStack or RequireDualStack.
  ipFamilyPolicy: ""
  ipFamilies: []

serviceAccount:
  create: true
  # Defaults to the name of the StatefulSet.
  name: ""
  # For workload identity, such as eks.amazonaws.com/role-arn.
  annotations: {}

rbac:
  # Creates the Role that the pods need to initialize and join the fleet. See templates/rbac.yaml.
  create: true

# The defaults meet the `restricted` Pod Security Standard. Any user ID works.
# On OpenShift, which assigns the IDs, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # With the default policy, every start would make the private keys accessible to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# There is no default memory limit, because memory use grows with the number of backups. See docs/benchmarks.md.
resources:
  requests:
    cpu: 100m
    memory: 256Mi

# Probe timing. A pod serves no port while it waits to join, so the startup probe allows a day.
startupProbe:
  periodSeconds: 1
  timeoutSeconds: 5
  failureThreshold: 86400
# Liveness does not depend on a quorum.
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
# A pod is ready when the leader reaches it and it has caught up.
readinessProbe:
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3
terminationGracePeriodSeconds: 60

podAntiAffinity:
  # preferred, required or none. In production, use "required", so that losing one node cannot cost the quorum.
  type: preferred
  topologyKey: kubernetes.io/hostname
# A podAntiAffinity in this value replaces the one above.
affinity: {}
nodeSelector: {}
tolerations: []
# A constraint without a labelSelector applies to the coordinator pods.
topologySpreadConstraints: []
priorityClassName: ""

# Prevents evictions that would cost the quorum. Not created for one replica, where it would block node drains.
podDisruptionBudget:
  enabled: true

# Traffic between the pods, `helm test`, DNS, probes and port forwarding are always allowed.
networkPolicy:
  enabled: false
  # Peers that may connect to the gRPC port, which requires mTLS. Empty allows all, including external agents.
  grpcFrom: []
  # Peers that may scrape metrics. The default is every pod in the cluster. Empty allows none.
  metricsFrom:
    - namespaceSelector: {}
  # Egress rules. The default allows all. Narrower rules must allow the Kubernetes API server, your buckets, your webhooks and the SSO provider.
  egress:
    - {}

# These two require the Prometheus Operator's CRDs. Set the labels that your Prometheus selects.
podMonitor:
  enabled: false
  labels: {}
  interval: 30s
  # The `job` label, which identifies the fleet in alerts and dashboards: strongroom or strongroom-fleet-NAME.
  # Defaults to strongroom if that is both the namespace and the name, and otherwise to strongroom-fleet-NAMESPACE-NAME.
  job: ""
# The rules and dashboards cover all fleets, so enable them in only one release per Prometheus.
prometheusRule:
  enabled: false
  labels: {}
# ConfigMaps for the Grafana dashboard sidecar.
dashboards:
  enabled: false
  # Defaults to the release's namespace.
  namespace: ""
  labels:
    grafana_dashboard: "1"
  annotations: {}

# Replaces the name of the StatefulSet, which prefixes all other names. Never change it after installation,
# because the PVC names and the coordinators' addresses contain it.
fullnameOverride: ""
# Labels for all objects except the PVCs.
commonLabels: {}
podLabels: {}
podAnnotations: {}
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
