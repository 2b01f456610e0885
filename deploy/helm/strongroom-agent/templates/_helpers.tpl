{{/* The name of the Deployment. It is never truncated, because truncated names can collide. */}}
{{- define "strongroom-agent.fullname" -}}
{{- .Values.fullnameOverride | default (contains "strongroom-agent" .Release.Name | ternary .Release.Name (printf "%s-strongroom-agent" .Release.Name)) -}}
{{- end }}

{{- define "strongroom-agent.serviceAccountName" -}}
{{- .Values.serviceAccount.name | default (include "strongroom-agent.fullname" .) -}}
{{- end }}

{{/* The Deployment's selector is immutable, so these labels must never change. */}}
{{- define "strongroom-agent.selectorLabels" -}}
app.kubernetes.io/name: strongroom-agent
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The name, namespace, labels and annotations of an object. Takes root, and optionally name, namespace, clusterScoped, labels and annotations. */}}
{{- define "strongroom-agent.metadata" -}}
{{- $root := .root -}}
{{- $standard := dict "app.kubernetes.io/version" $root.Chart.AppVersion "app.kubernetes.io/managed-by" $root.Release.Service "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | trunc 63) -}}
name: {{ .name | default (include "strongroom-agent.fullname" $root) | quote }}
{{- if not .clusterScoped }}
namespace: {{ .namespace | default $root.Release.Namespace | quote }}
{{- end }}
labels:
  {{- merge (include "strongroom-agent.selectorLabels" $root | fromYaml) $standard (.labels | default dict) (default dict $root.Values.commonLabels) | toYaml | nindent 2 }}
{{- with .annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A role and its binding to the agent. Takes root, name, rules, and either namespace or clusterScoped. */}}
{{- define "strongroom-agent.role" -}}
{{- $kind := .clusterScoped | default false | ternary "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- include "strongroom-agent.metadata" . | nindent 2 }}
rules:
  {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- include "strongroom-agent.metadata" . | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ quote .name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "strongroom-agent.serviceAccountName" .root | quote }}
    namespace: {{ quote .root.Release.Namespace }}
{{- end }}

{{- define "strongroom-agent.image" -}}
{{- with .Values.image -}}
{{- .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end -}}
{{- end -}}
{{- end }}

{{/* The token without surrounding text. Like the CLI, this accepts a pasted command that contains it. */}}
{{- define "strongroom-agent.token" -}}
{{- regexFind "strongroom-enroll-\\S*" (default "" .Values.token) -}}
{{- end }}

{{/* The Secrets of `vault` that are set, by the key of the source that refers to their file. */}}
{{- define "strongroom-agent.vaultSecrets" -}}
{{- $vault := .Values.vault | default dict -}}
{{- range $key, $secret := dict "keys_file" $vault.keysSecret "ca" $vault.caSecret "token_file" $vault.tokenSecret -}}
  {{- if and $vault.enabled ($secret | default dict).name }}{{ dict $key $secret | toYaml | nindent 0 }}{{ end -}}
{{- end -}}
{{- end }}

{{/* The source for `vault`. The chart's other Services also route to sealed nodes and standbys. */}}
{{- define "strongroom-agent.vaultSource" -}}
{{- $vault := .Values.vault -}}
{{- $scheme := $vault.tlsDisable | default false | ternary "http" "https" -}}
{{- $source := dict "kind" "vault" "address" (printf "%s://%s-active.%s.svc:8200" $scheme ($vault.name | default "vault") ($vault.namespace | default "vault")) -}}
{{- range $key, $secret := include "strongroom-agent.vaultSecrets" . | fromYaml }}{{ $_ := set $source $key (print "/etc/strongroom-vault/" $key) }}{{ end -}}
{{- range $key, $value := $vault.source }}{{ $_ := set $source $key $value }}{{ end -}}
{{- if not (or $source.token_file $source.auth) }}{{ $_ := set $source "auth" (dict "method" "kubernetes" "role" ($vault.role | default "strongroom")) }}{{ end -}}
{{- range .Values.sources -}}
  {{- if eq (.name | default .kind) ($source.name | default "vault") }}{{ fail "vault.enabled adds a source whose name is already in sources. Remove that one, or set vault.source.name" }}{{ end -}}
{{- end -}}
{{- toYaml $source -}}
{{- end }}

{{/* The sources. restoreRequests and volumeGuard apply to the first one that backs up this cluster. */}}
{{- define "strongroom-agent.sources" -}}
{{- $sources := deepCopy .Values.sources -}}
{{- if (.Values.vault | default dict).enabled }}{{ $sources = append $sources (include "strongroom-agent.vaultSource" . | fromYaml) }}{{ end -}}
{{- $own := dict -}}
{{- range reverse $sources }}{{ if and (eq .kind "kubernetes") (not .kubeconfig) }}{{ $own = . }}{{ end }}{{ end -}}
{{- range $value, $key := dict "restoreRequests" "restore_requests" "volumeGuard" "volume_guard" -}}
  {{- if (get $.Values $value | default dict).enabled -}}
    {{- if not $own }}{{ fail (print $value ".enabled is set, but no source backs up this cluster. Add one of kind kubernetes without a kubeconfig") }}{{ end -}}
    {{- $_ := set $own $key true -}}
  {{- end -}}
{{- end -}}
{{- with and $own.volume_guard (.Values.volumeGuard | default dict).excludeStorageClasses }}{{ $_ := set $own "volume_guard_exclude_classes" . }}{{ end -}}
{{- toYaml $sources -}}
{{- end }}

{{/* pod.json, the configuration of `strongroom agent up`. */}}
{{- define "strongroom-agent.podConfig" -}}
{{- $settings := set (.Values.settings | default dict | deepCopy) "sources" (include "strongroom-agent.sources" . | fromYamlArray) -}}
{{- with .Values.backups }}{{ $_ := set $settings "backups" . }}{{ end -}}
{{- dict
  "name" (include "strongroom-agent.fullname" .)
  "namespace" .Release.Namespace
  "cluster" (default "" .Values.cluster)
  "token_file" "/etc/strongroom-token/token"
  "settings" $settings
  | toPrettyJson -}}
{{- end }}
