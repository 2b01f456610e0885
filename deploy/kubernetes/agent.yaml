# A strongroom agent in the cluster that it backs up. Say which image, cluster and coordinators at the
# three lines marked CHANGE; docs/kubernetes.md, "Run the agent as a pod", has the commands. Its account and
# rights are what `strongroom agent rbac` prints.
apiVersion: v1
kind: Namespace
metadata:
  name: strongroom
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: strongroom-agent
  namespace: strongroom
data:
  agent.toml: |
    cluster = "harbour"                                   # CHANGE: its name in the fleet
    coordinators = ["10.0.0.1:7401", "10.0.0.2:7401"]     # CHANGE
    state_dir = "/var/lib/strongroom/agent/state"
    recovery_key = "/var/lib/strongroom/agent/recovery.pub"
    metrics_listen = "0.0.0.0:9464"

    [tls]
    ca = "/var/lib/strongroom/agent/tls/ca.pem"
    certificate = "/var/lib/strongroom/agent/tls/agent.pem"
    key = "/var/lib/strongroom/agent/tls/agent.key"

    # The cluster's key is a Secret of its own, not a file of the volume.
    [store_secret]
    namespace = "strongroom"

    # Beside every change: the cluster listed anew, once a day.
    [backups]
    schedule = "30 2 * * *"

    # What is backed up: docs/kubernetes.md.
    [[sources]]
    kind = "kubernetes"
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: strongroom-agent
  namespace: strongroom
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: strongroom-agent
  namespace: strongroom
  labels: {app.kubernetes.io/name: strongroom-agent}
spec:
  # Of two agents one would be idle, and the volume is for one.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels: {app.kubernetes.io/name: strongroom-agent}
  template:
    metadata:
      labels: {app.kubernetes.io/name: strongroom-agent}
    spec:
      serviceAccountName: strongroom-agent
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Else every start would open the agent's private files to the group again.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        # Once: a token is good for one enrolment, and the directory is whole as soon as it has its agent.toml.
        - name: enroll
          image: &image REGISTRY/strongroom               # CHANGE, here alone
          command:
            - /bin/sh
            - -c
            - |
              test -e /var/lib/strongroom/agent/agent.toml && exit
              # Those of the cluster's agent before, if its volume is lost.
              test -e /etc/strongroom-enroll/signing.key && set -- --keys /etc/strongroom-enroll
              exec /usr/bin/strongroom agent enroll --dir /var/lib/strongroom/agent --token-file /etc/strongroom-enroll/token "$@"
          securityContext: &closed
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: &resources
            # What an agent needs with 60,000 objects; the limit also counts what the kernel keeps for it.
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 256Mi}
          volumeMounts:
            - {name: state, mountPath: /var/lib/strongroom}
            - {name: token, mountPath: /etc/strongroom-enroll, readOnly: true}
      containers:
        - name: agent
          image: *image
          command: [/usr/bin/strongroom, --log, json, agent, run, --config, /etc/strongroom/agent.toml]
          ports:
            - {name: metrics, containerPort: 9464}
          livenessProbe:
            httpGet: {path: /health, port: metrics}
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 5
          securityContext: *closed
          resources: *resources
          volumeMounts:
            - {name: config, mountPath: /etc/strongroom, readOnly: true}
            - {name: state, mountPath: /var/lib/strongroom}
      terminationGracePeriodSeconds: 60
      volumes:
        - name: state
          persistentVolumeClaim: {claimName: strongroom-agent}
        - name: config
          configMap: {name: strongroom-agent}
        - name: token
          # Not needed any more once the agent is enrolled.
          secret: {secretName: strongroom-enroll, optional: true}
