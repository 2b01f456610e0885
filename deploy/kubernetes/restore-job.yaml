# Restores a whole cluster from the bucket, from inside a new, empty cluster. It needs no coordinator.
# In your copy, set the image and the two arguments in capitals. The Job waits for two Secrets, which you create or deliver:
#
#   restore-key      personal.key and recovery.pub of a user with a grant for the cluster
#   restore-bucket   the variables with the bucket's credentials, region and endpoint
#
# The Job is a cluster admin, so delete these objects afterward. See docs/operations/cluster-lost.md.
apiVersion: v1
kind: Namespace
metadata:
  name: strongroom-recovery
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cluster-restore
  namespace: strongroom-recovery
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: strongroom-recovery
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects:
  - {kind: ServiceAccount, name: cluster-restore, namespace: strongroom-recovery}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: cluster-restore
  namespace: strongroom-recovery
spec:
  # There is no ttlSecondsAfterFinished, because a GitOps tool would create a deleted Job again.
  backoffLimit: 0
  template:
    spec:
      serviceAccountName: cluster-restore
      restartPolicy: Never
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: strongroom:0.5.0
          args:
            - restore
            # A backup ID such as harbour@42, from `strongroom backup list --from BUCKET_URL`.
            - BACKUP_ID
            - --from=BUCKET_URL
            - --to-kubernetes
            - --into-cluster=in-cluster
            - --on-conflict=overwrite
            # The copies of overwritten objects end with the pod, unless you make `work` a persistent volume.
            - --safety-dir=/work
            # An earlier recovery may be in the backup.
            - --exclude=/*/*/strongroom-recovery
          env:
            - {name: HOME, value: /work}
            - {name: STRONGROOM_USER_DIR, value: /work}
          envFrom:
            - secretRef: {name: restore-bucket}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: work, mountPath: /work}
            - {name: key, mountPath: /work/personal.key, subPath: personal.key, readOnly: true}
            - {name: key, mountPath: /work/recovery.pub, subPath: recovery.pub, readOnly: true}
            - {name: work, mountPath: /tmp, subPath: tmp}
      volumes:
        - name: key
          secret: {secretName: restore-key, defaultMode: 0440}
        - name: work
          emptyDir: {}
