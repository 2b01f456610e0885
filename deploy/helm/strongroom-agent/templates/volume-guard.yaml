{{- /* The admission policies of the volume guard. See docs/volumes.md. */ -}}

{{- /* A policy and its binding. They outlive the release, or a prune of everything would remove the guard first. Takes root, name and spec. */}}
{{- define "strongroom-agent.policy" }}
{{- $keep := dict "helm.sh/resource-policy" "keep" "kustomize.toolkit.fluxcd.io/prune" "disabled" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
{{- $metadata := include "strongroom-agent.metadata" (dict "root" .root "name" .name "clusterScoped" true "annotations" $keep) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- $metadata | nindent 2 }}
spec:
  policyName: {{ quote .name }}
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- $metadata | nindent 2 }}
{{- end }}

{{- $isGuarded := false }}
{{- $restores := false }}
{{- range include "strongroom-agent.sources" . | fromYamlArray }}
  {{- if not .kubeconfig }}
    {{- $isGuarded = or $isGuarded .volume_guard }}
    {{- range .controllers }}{{ $restores = or $restores (eq (.auto_restore | default "") "on_empty") }}{{ end }}
  {{- end }}
{{- end }}

{{- if $isGuarded }}
{{- /* Only a cluster reports kinds. Without one, Helm makes up a version. */}}
{{- if and (.Capabilities.APIVersions.Has "apps/v1/StatefulSet") (semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version) }}
  {{- fail (printf "volumeGuard.enabled needs Kubernetes 1.30 or later, but this cluster runs %s. Upgrade the cluster, or set volumeGuard.enabled=false" .Capabilities.KubeVersion.Version) }}
{{- end }}

{{- include "strongroom-agent.policy" (dict "root" . "name" "strongroom-volume-guard") }}
spec:
  failurePolicy: Fail
  # This field is replaced as a whole, so a server-side apply conflicts unless it has the defaults.
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {matchLabels: {strongroom.internal/erasure: delayed}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE, DELETE], resources: [persistentvolumes, persistentvolumes/status], scope: "*"}
  variables:
    - {name: released, expression: "oldObject.status.phase in ['Released', 'Failed']"}
    - {name: retained, expression: "oldObject.spec.persistentVolumeReclaimPolicy == 'Retain'"}
    - {name: date, expression: "'strongroom.internal/erase-after'"}
  validations:
    # strongroom recognizes this message in the response to a dry run.
    - expression: "object == null || !('strongroom.internal/probe' in object.metadata.?annotations.orValue({}))"
      message: the volume guard is in force
    # Provisioners erase only released volumes.
    - expression: "object == null || variables.released || variables.retained || !(object.status.phase in ['Released', 'Failed'])"
      messageExpression: >-
        'strongroom keeps this volume from being erased with its PVC. To erase it now, run `kubectl label pv '
        + oldObject.metadata.name + ' --overwrite strongroom.internal/erasure=immediate`'
    # Deleting a PV in the bin would leak its disk, and reapplying Delete from Git would erase it.
    - expression: >-
        !(variables.released && variables.retained && variables.date in oldObject.metadata.?annotations.orValue({}))
        || object != null && (object.spec.persistentVolumeReclaimPolicy == 'Retain'
        || !(variables.date in object.metadata.?annotations.orValue({})))
      messageExpression: >-
        'this volume is in the strongroom bin. To erase it now, run `strongroom volumes erase ' + oldObject.metadata.name
        + '`. To take it out of the bin and keep its disk, run `kubectl annotate pv ' + oldObject.metadata.name + ' ' + variables.date + '-`'

{{- /* RBAC cannot limit `patch` to some fields. Each release has its own ServiceAccount, and so its own policy. */}}
{{- $account := include "strongroom-agent.serviceAccountName" . }}
{{- include "strongroom-agent.policy" (dict "root" . "name" (printf "strongroom-volume-guard.%s.%s" (include "strongroom-agent.fullname" .) .Release.Namespace)) }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [persistentvolumes], scope: "*"}
  matchConditions:
    - {name: agent, expression: "request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ $account }}'"}
  variables:
    - {name: before, expression: "oldObject.spec.persistentVolumeReclaimPolicy"}
    - {name: after, expression: "object.spec.persistentVolumeReclaimPolicy"}
    - {name: uid, expression: "oldObject.spec.?claimRef.?uid.orValue('')"}
    - {name: oldRecord, expression: "oldObject.metadata.?annotations[?'strongroom.internal/reclaim-policy'].orValue('')"}
    - {name: record, expression: "object.metadata.?annotations[?'strongroom.internal/reclaim-policy'].orValue('')"}
    - {name: oldDate, expression: "oldObject.metadata.?annotations[?'strongroom.internal/erase-after'].orValue('')"}
    - {name: date, expression: "object.metadata.?annotations[?'strongroom.internal/erase-after'].orValue('')"}
    # An automatic restore can return a volume to a PVC with the same name, or reserve a free one. Neither releases a volume.
    - {name: reattaches, expression: "{{ $restores }}"}
  validations:
    - expression: >-
        [[dyn(object), dyn(oldObject)], [dyn(oldObject), dyn(object)]].all(pair,
        pair[0].spec.all(key, key in ['persistentVolumeReclaimPolicy', 'claimRef'] || key in pair[1].spec && pair[0].spec[key] == pair[1].spec[key])
        && ['finalizers', 'ownerReferences'].all(key, pair[0].metadata[?key] == pair[1].metadata[?key])
        && ['labels', 'annotations'].all(field, pair[0].metadata[?field].orValue({}).all(key,
        key.startsWith('strongroom.internal/') || pair[0].metadata[?field][?key] == pair[1].metadata[?field][?key])))
      message: the strongroom agent may change only its own marks and the reclaim policy of a volume. Make this change as an admin
    - expression: >-
        object.spec.?claimRef == oldObject.spec.?claimRef
        || variables.reattaches && !object.spec.?claimRef.?uid.hasValue()
        && (!oldObject.spec.?claimRef.hasValue()
        || object.spec.?claimRef.?namespace == oldObject.spec.?claimRef.?namespace && object.spec.?claimRef.?name == oldObject.spec.?claimRef.?name)
      message: the strongroom agent may not give a volume to another PVC. Restore the PVC with `strongroom restore`
    - expression: >-
        (variables.record == '' || variables.record == variables.oldRecord
        || variables.before != 'Retain' && variables.after == 'Retain' && variables.record == variables.before + '/' + variables.uid
        || variables.reattaches && variables.before == 'Retain'
        && ['Delete/', 'Recycle/'].exists(policy, variables.oldRecord.startsWith(policy) && variables.record == policy + variables.uid))
        && (variables.date == '' || variables.date == variables.oldDate || variables.before == 'Delete')
      message: the strongroom agent may put a volume in the bin only while its reclaim policy is Delete. Set that policy as an admin
    - expression: >-
        variables.after == variables.before || variables.after == 'Retain' || variables.after == 'Delete' && (oldObject.status.phase in ['Released', 'Failed']
        ? variables.oldRecord == 'Delete/' + variables.uid && variables.oldDate.startsWith(variables.uid + '/')
        : variables.reattaches && oldObject.status.phase == 'Bound' && variables.oldRecord.startsWith('Delete/') && variables.oldRecord != 'Delete/' + variables.uid)
      message: the strongroom agent may erase only the volumes in the bin. Set the reclaim policy as an admin
{{- end }}
