{{- /* Checks that values.schema.json cannot express. Messages never contain recoveryKey, which may be a secret by mistake. */ -}}

{{- $key := include "strongroom.text" .Values.recoveryKey }}
{{- $fix := "Pass the file from `strongroom key init` with --set-file recoveryKey=recovery.pub" }}
{{- if not (trim $key) }}
  {{- fail (printf "recoveryKey is required. %s" $fix) }}
{{- else if regexMatch "(?i)srshare1|strongroom-(recovery-key|store-secret|signing-key)-v|PRIVATE KEY-----" $key }}
  {{- fail (printf "recoveryKey contains a recovery key share or a private key, which must stay out of Helm values and Git. %s" $fix) }}
{{- else if not (regexMatch "(?m)^\\s*strongroom-recovery-public-v[0-9]+\\s*$" $key) }}
  {{- fail (printf "recoveryKey is not the contents of a recovery.pub file. %s" $fix) }}
{{- else if not (regexMatch "(?m)^\\s*checksum +[0-9a-fA-F]{16}\\s*$" $key) }}
  {{- fail (printf "recoveryKey is truncated: its checksum line is missing. %s" $fix) }}
{{- end }}

{{- /* Kubernetes appends 11 characters to a StatefulSet's name to form a label value. */}}
{{- $name := include "strongroom.fullname" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
  {{- fail (printf "cannot name the StatefulSet %q: the name must start with a letter, and have at most 52 lowercase letters, digits and hyphens. Use another release name, or set fullnameOverride" $name) }}
{{- end }}

{{- if and .Values.policy (kindIs "string" .Values.policy) }}
  {{- with (include "strongroom.text" .Values.policy | fromYaml).Error }}
    {{- fail (printf "policy is not the contents of a policy file (%s). Pass the file with --set-file policy=fleet.yaml" .) }}
  {{- end }}
{{- end }}

{{- if and .Values.sso (not (and .Values.sso.issuer .Values.sso.client_id .Values.sso.groups)) }}
  {{- fail "sso.issuer, sso.client_id and sso.groups are required when other sso values are set" }}
{{- end }}
{{- if and .Values.bucket (not .Values.bucket.url) }}
  {{- fail "bucket.url is required when other bucket values are set. Set it to a URL such as s3://BUCKET/PREFIX" }}
{{- end }}
{{- if and .Values.snapshots (not .Values.snapshots.to) (not .Values.bucket) }}
  {{- fail "snapshots.to is required when other snapshots values are set without a bucket. Set it to a URL such as s3://BUCKET/snapshots" }}
{{- end }}

{{- $replicas := int .Values.replicas }}
{{- with .Values.external }}
  {{- $type := .type }}
  {{- $passthrough := has $type (list "Ingress" "TLSRoute") }}
  {{- if and (or .addresses $passthrough (eq $type "NodePort")) (ne (len .addresses) $replicas) }}
    {{- fail (printf "external.addresses has %d entries, but replicas is %d. List one HOST:PORT for each pod" (len .addresses) $replicas) }}
  {{- end }}
  {{- if and .perPodAnnotations (ne (len .perPodAnnotations) $replicas) }}
    {{- fail (printf "external.perPodAnnotations has %d entries, but replicas is %d. List one map for each pod" (len .perPodAnnotations) $replicas) }}
  {{- end }}
  {{- if and (eq $type "TLSRoute") (not .parentRefs) }}
    {{- fail "external.parentRefs is required for the type TLSRoute. Name the Gateway, as in [{name: edge, namespace: gateways}]" }}
  {{- end }}
  {{- $seen := list }}
  {{- range .addresses }}
    {{- if not (regexMatch "^([A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?|\\[[0-9A-Fa-f:.]+\\]):[1-9][0-9]{0,4}$" .) }}
      {{- fail (printf "external.addresses has the invalid entry %q. Write HOST:PORT, such as s0.example.com:7401 or [2001:db8::1]:7401" .) }}
    {{- end }}
    {{- $host := include "strongroom.host" . }}
    {{- $port := include "strongroom.port" . }}
    {{- if gt (atoi $port) 65535 }}
      {{- fail (printf "external.addresses has the invalid entry %q. Use a port from 1 to 65535" .) }}
    {{- else if and (eq $type "LoadBalancer") (ne $port "7401") }}
      {{- fail (printf "external.addresses has the entry %q, but the load balancers listen on port 7401. Use %s:7401" . $host) }}
    {{- else if and $passthrough (regexMatch "^(\\[.*|[0-9.]+)$" $host) }}
      {{- fail (printf "external.addresses has the IP address %q, but TLS passthrough routes by host name. Use a DNS name for each pod" .) }}
    {{- end }}
    {{- $route := $passthrough | ternary $host (eq $type "NodePort" | ternary $port (lower .)) }}
    {{- if has $route $seen }}
      {{- fail (printf "external.addresses uses %s twice. Give each pod its own, because agents confirm each commit with a second coordinator" $route) }}
    {{- end }}
    {{- $seen = append $seen $route }}
  {{- end }}
{{- end }}
{{- /* Checked here, because a schema error would print the URL. */}}
{{- $receivers := list }}
{{- range concat (.Values.notify | default list) (list (.Values.heartbeat | default dict)) }}
  {{- if and (kindIs "string" .url) (not (regexMatch "^https?://[^/ ]" (toString .url))) }}
    {{- fail "a url in notify or heartbeat does not start with https:// or http://. Correct it, or refer to a Secret with {secretName: NAME, key: KEY}" }}
  {{- end }}
{{- end }}
{{- range .Values.notify }}
  {{- $name := .name | default "default" }}
  {{- if or (has $name $receivers) (eq $name "heartbeat") }}
    {{- fail (printf "notify cannot use the name %s twice, or the name heartbeat. Give each receiver a unique name" $name) }}
  {{- end }}
  {{- $receivers = append $receivers $name }}
{{- end }}
