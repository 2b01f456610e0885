# A test key. Its shares no longer exist.
recoveryKey: |
  strongroom-recovery-public-v2
  hpke 05f56e687652ce26905f0eff85927c11c95171ba995f3eb3369102f34e1f754c
  signing 7615a248964f41301a7b212aaf686e9c76596d78f3d5765214f046c9bdbf8d74
  set e4ca150736
  threshold 03
  total 05
  share 5a1c469e3d76ec55f00d8fa63a3b5af47f3d717bdfdd5a828d5294cc517c3efa
  share a5103bc9ca6b741a0b9ab184dbf141dde06be90e51f80bebbfcc6d1d64f3c4d5
  share f40146858ab3ba32bca09f976f5617015076ab9f5cb89fad11a9e51ba62e209f
  share 73f6ee002ad0c7fcddf20f0b74180242e67241fea5b0c6942e364955e3c1aeeb
  share 4eea50a20fa038304b908c244b623d0ee0f318a49a8fd158fdebe44aaac01c8a
  checksum ec01d752b4312464
replicas: 5
fleetName: home
image:
  repository: registry.example.com/strongroom
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
imagePullSecrets: [{name: registry}]
persistence: {size: 100Gi, storageClass: fast}
policy:
  version: 1
  policies:
    - name: everywhere
      clusters: {}
      keep: {last: 10, daily: 14}
bucket:
  url: s3://backups/bundles
  credentials: {secretName: bucket}
  ca: {secretName: bucket-ca}
snapshots:
  to: s3://backups/snapshots
  credentials: {secretName: bucket, key: snapshots.env}
notify:
  - {name: ops, format: slack, url: "https://hooks.example.com/s3cr3t"}
  - {name: pager, url: {secretName: pager}, secret: {secretName: pager, key: signing}, selector: env=prod}
heartbeat: {url: "https://ping.example.com/s3cr3t", interval_seconds: 300}
sso:
  issuer: https://id.example.com
  client_id: strongroom
  redirect_port: 8250
  ca: {secretName: sso-ca}
  groups: [{group: platform, role: admin}, {group: shop-oncall, role: operator, clusters: team=shop}]
upgrade: {levelMax: 11}
settings:
  limits: {cluster_bytes_max: 10737418240}
external:
  type: LoadBalancer
  annotations: {example.com/scheme: internal}
  perPodAnnotations: [{example.com/ip: a}, {example.com/ip: b}, {example.com/ip: c}, {example.com/ip: d}, {example.com/ip: e}]
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: [192.0.2.0/24]
service: {ipFamilyPolicy: PreferDualStack}
serviceAccount:
  name: coordinators
  annotations: {example.com/role: backups}
podAntiAffinity: {type: required}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: dedicated, operator: Exists}]
topologySpreadConstraints: [{maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway}]
networkPolicy: {enabled: true}
podMonitor: {enabled: true, labels: {release: prometheus}}
prometheusRule: {enabled: true}
dashboards: {enabled: true}
commonLabels: {team: platform}
podLabels: {tier: gold}
podAnnotations: {example.com/owner: platform}
extraEnv: [{name: AWS_REGION, value: eu-west-1}]
extraEnvFrom: [{secretRef: {name: proxy}}]
extraVolumes: [{name: scratch, emptyDir: {}}]
extraVolumeMounts: [{name: scratch, mountPath: /scratch}]
