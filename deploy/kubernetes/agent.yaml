# Runs a strongroom agent in the cluster that it backs up. Set the image, cluster name and coordinators on the
# three lines marked CHANGE. Generate the ServiceAccount and RBAC permissions with `strongroom agent rbac`.
# For all steps, see "Run the agent as a pod" in docs/kubernetes.md.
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
    cluster = "harbour"                                   # CHANGE: the cluster's name
    coordinators = ["10.0.0.1:7401", "10.0.0.2:7401"]     # CHANGE
    state_dir = "/var/lib/strongroom/agent/state"
    recovery_key = "/var/lib/strongroom/agent/recovery.pub"
    metrics_listen = "0.0.0.0:9464"

    [tls]
    ca = "/var/lib/strongroom/agent/tls/ca.pem"
    certificate = "/var/lib/strongroom/agent/tls/agent.pem"
    key = "/var/lib/strongroom/agent/tls/agent.key"

    # Store the cluster key in a Secret instead of on the volume.
    [store_secret]
    namespace = "strongroom"

    # Run a full scan once a day, in addition to the backup after each change.
    [backups]
    schedule = "30 2 * * *"

    # The sources to back up. See docs/kubernetes.md.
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
  # Only one agent can be active, and the volume is ReadWriteOnce.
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
        # Otherwise, every start would make the agent's private files accessible to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        # Enrolls only once, because the token is single-use. If agent.toml exists, enrollment is complete.
        - name: enroll
          image: &image REGISTRY/strongroom               # CHANGE: used by both containers
          command:
            - /bin/sh
            - -c
            - |
              test -e /var/lib/strongroom/agent/agent.toml && exit
              # Reuse the previous agent's keys, if they were provided after its volume was lost.
              test -e /etc/strongroom-enroll/signing.key && set -- --keys /etc/strongroom-enroll
              exec /usr/bin/strongroom agent enroll --dir /var/lib/strongroom/agent --token-file /etc/strongroom-enroll/token "$@"
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: &resources
            # Sized for 60,000 objects. The limit also covers kernel memory and caches.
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
          securityContext: *restricted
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
          # You can delete this Secret after the agent has enrolled.
          secret: {secretName: strongroom-enroll, optional: true}
