{{- /*
The permissions that the sources need in this cluster. `strongroom agent rbac` prints the same or narrower rules.
Each template lists the rules for one source, by namespace. The key "*" has the cluster-wide rules.
*/}}

{{- define "strongroom-agent.rules.kubernetes" }}
"*":
  # The UID of this namespace identifies the cluster.
  - {apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get]}
  {{- if .restore_requests }}
  - {apiGroups: [strongroom.internal], resources: [namespacerestores], verbs: [list, watch]}
  - {apiGroups: [strongroom.internal], resources: [namespacerestores/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  - {apiGroups: [""], resources: [serviceaccounts], resourceNames: [strongroom-restore], verbs: [impersonate]}
  {{- end }}
  {{- if .volume_guard }}
  # A policy in volume-guard.yaml limits these patches.
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, patch, watch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, watch]}
  {{- end }}
  {{- if .controllers }}
  - {apiGroups: [apps], resources: [deployments, statefulsets], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  {{- include "strongroom-agent.rules.restoreLease" . }}
  {{- end }}
{{- end }}

{{- define "strongroom-agent.rules.restoreLease" }}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [strongroom-restore], verbs: [get, update]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
{{- end }}

{{- define "strongroom-agent.rules.vault" }}
{{- with .app_binding }}
{{ splitList "/" . | first | quote }}:
  - {apiGroups: [appcatalog.appscode.com], resources: [appbindings], resourceNames: [{{ splitList "/" . | last | quote }}], verbs: [get]}
  # Only the AppBinding knows the names of these objects.
  - {apiGroups: [kubevault.com], resources: [vaultservers], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], verbs: [get]}
{{- end }}
{{- end }}

{{- define "strongroom-agent.rules.neuvector" }}
{{- $restores := eq (.auto_restore | default "") "on_empty" }}
{{ .namespace | default "neuvector" | quote }}:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [neuvector-store-secret, {{ .certificate_secret | default "neuvector-controller-secret" | quote }}], verbs: [get]}
  - {apiGroups: [apps], resources: [deployments], resourceNames: [neuvector-controller-pod], verbs: [get, list, watch]}
  {{- if $restores }}
  - {apiGroups: [""], resources: [pods], verbs: [deletecollection]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [neuvector-bootstrap-secret], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [neuvector-store-secret], verbs: [update]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [neuvector-init], verbs: [get, patch, update]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [neuvector-custom-rules, neuvector-init], verbs: [get, patch, update]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  {{- end }}
"*":
  - {apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get]}
  {{- if $restores }}
  - {apiGroups: [neuvector.com], resources: ["*"], verbs: [create, get, list, patch, update]}
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [create, get, list, patch, update]}
  - {apiGroups: [""], resources: [namespaces], verbs: [create, get, list, patch, update]}
  {{- include "strongroom-agent.rules.restoreLease" . }}
  {{- end }}
{{- end }}

{{- if .Values.rbac.create }}
{{- $parts := list }}
{{- range include "strongroom-agent.sources" . | fromYamlArray }}
  {{- /* A source with a kubeconfig does not use the ServiceAccount. */}}
  {{- if and (has .kind (list "kubernetes" "vault" "neuvector")) (not .kubeconfig) }}
    {{- if eq .kind "kubernetes" }}{{ $parts = append $parts (dict "*" $.Values.rbac.rules) }}{{ end }}
    {{- $parts = append $parts (include (print "strongroom-agent.rules." .kind) . | fromYaml) }}
  {{- end }}
{{- end }}
{{- $rules := dict }}
{{- range concat $parts (list (dict "*" .Values.rbac.extraRules) .Values.rbac.namespaceRules) }}
  {{- range $scope, $more := . }}
    {{- if $more }}{{ $_ := set $rules $scope (concat (get $rules $scope | default list) $more | uniq) }}{{ end }}
  {{- end }}
{{- end }}
{{- /* The name includes the release's namespace, because these objects are outside it. */}}
{{- $name := printf "%s:%s" (include "strongroom-agent.fullname" .) .Release.Namespace }}
{{- range $scope, $scoped := $rules }}
  {{- include "strongroom-agent.role" (dict "root" $ "name" $name "rules" $scoped "namespace" $scope "clusterScoped" (eq $scope "*")) }}
{{- end }}
{{- end }}
