# Runs a strongroom agent without Helm. Generated from deploy/helm/strongroom-agent by deploy/kubernetes/render.
# In your copy, set the image, and edit the sources in pod.json. With a reusable token, also set "cluster". Then run:
#
#   kubectl apply -f agent.yaml
#   kubectl create secret generic -n strongroom-agent strongroom-agent-token --from-literal=token=TOKEN
#
# After you change pod.json, restart the Deployment.
# Deleting the namespace, as `kubectl delete -f agent.yaml` does, also deletes the cluster key. Save the key first:
#
#   kubectl get secret -n strongroom-agent strongroom-agent-key -o 'jsonpath={.data.kek\.key}' | base64 -d > kek.key
apiVersion: v1
kind: Namespace
metadata:
  name: strongroom-agent
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "strongroom-agent"
  namespace: "strongroom-agent"
  labels:
    app.kubernetes.io/instance: strongroom-agent
    app.kubernetes.io/name: strongroom-agent
    app.kubernetes.io/version: 0.5.0
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: "strongroom-agent"
  namespace: "strongroom-agent"
  labels:
    app.kubernetes.io/instance: strongroom-agent
    app.kubernetes.io/name: strongroom-agent
    app.kubernetes.io/version: 0.5.0
data:
  pod.json: |
    {
      "cluster": "",
      "name": "strongroom-agent",
      "namespace": "strongroom-agent",
      "settings": {
        "backups": {
          "schedule": "30 2 * * *"
        },
        "sources": [
          {
            "kind": "kubernetes"
          }
        ]
      },
      "token_file": "/etc/strongroom-token/token"
    }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: "strongroom-agent:strongroom-agent"
  labels:
    app.kubernetes.io/instance: strongroom-agent
    app.kubernetes.io/name: strongroom-agent
    app.kubernetes.io/version: 0.5.0
rules:
  - apiGroups:
    - '*'
    resources:
    - '*'
    verbs:
    - list
    - watch
  - apiGroups:
    - ""
    resourceNames:
    - kube-system
    resources:
    - namespaces
    verbs:
    - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: "strongroom-agent:strongroom-agent"
  labels:
    app.kubernetes.io/instance: strongroom-agent
    app.kubernetes.io/name: strongroom-agent
    app.kubernetes.io/version: 0.5.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: "strongroom-agent:strongroom-agent"
subjects:
  - kind: ServiceAccount
    name: "strongroom-agent"
    namespace: "strongroom-agent"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "strongroom-agent-identity"
  namespace: "strongroom-agent"
  labels:
    app.kubernetes.io/instance: strongroom-agent
    app.kubernetes.io/name: strongroom-agent
    app.kubernetes.io/version: 0.5.0
rules:
  - apiGroups:
    - ""
    resourceNames:
    - strongroom-agent-identity
    - strongroom-agent-key
    resources:
    - secrets
    verbs:
    - get
    - update
  - apiGroups:
    - ""
    resources:
    - secrets
    verbs:
    - create
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "strongroom-agent-identity"
  namespace: "strongroom-agent"
  labels:
    app.kubernetes.io/instance: strongroom-agent
    app.kubernetes.io/name: strongroom-agent
    app.kubernetes.io/version: 0.5.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "strongroom-agent-identity"
subjects:
  - kind: ServiceAccount
    name: "strongroom-agent"
    namespace: "strongroom-agent"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "strongroom-agent"
  namespace: "strongroom-agent"
  labels:
    app.kubernetes.io/instance: strongroom-agent
    app.kubernetes.io/name: strongroom-agent
    app.kubernetes.io/version: 0.5.0
spec:
  # A cluster has only one active agent.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/instance: strongroom-agent
      app.kubernetes.io/name: strongroom-agent
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: strongroom-agent
        app.kubernetes.io/name: strongroom-agent
    spec:
      serviceAccountName: "strongroom-agent"
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: agent
          image: "strongroom:0.5.0"
          imagePullPolicy: IfNotPresent
          args: [--log, json, agent, up, --config, /etc/strongroom/pod.json, --dir, /var/lib/strongroom/agent]
          ports:
            - {name: metrics, containerPort: 9464}
          livenessProbe:
            httpGet: {path: /health, port: metrics}
            failureThreshold: 5
            periodSeconds: 30
            timeoutSeconds: 10
          readinessProbe:
            httpGet: {path: /ready, port: metrics}
            failureThreshold: 3
            periodSeconds: 2
            timeoutSeconds: 2
          startupProbe:
            httpGet: {path: /health, port: metrics}
            failureThreshold: 86400
            periodSeconds: 1
            timeoutSeconds: 5
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 50m
              memory: 128Mi
          volumeMounts:
            - {name: state, mountPath: /var/lib/strongroom}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/strongroom, readOnly: true}
            - {name: token, mountPath: /etc/strongroom-token, readOnly: true}
      volumes:
        - name: state
          emptyDir: {}
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: "strongroom-agent"}
        - name: token
          secret:
            secretName: "strongroom-agent-token"
            items:
              - {key: "token", path: token}
            # The token is not needed after enrollment.
            optional: true
