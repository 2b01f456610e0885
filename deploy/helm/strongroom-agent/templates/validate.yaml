{{- /* Checks that values.schema.json cannot express. Messages never contain the token. */ -}}

{{- $name := include "strongroom-agent.fullname" . }}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]{0,52}[a-z0-9])?$" $name) }}
  {{- fail (printf "cannot name the Deployment %q: the name must have at most 54 lowercase letters, digits and hyphens. Use another release name, or set fullnameOverride" $name) }}
{{- end }}

{{- if and .Values.token .Values.existingSecret }}
  {{- fail "token and existingSecret are both set. Remove one of them" }}
{{- end }}

{{- if .Values.token }}
  {{- $encoded := include "strongroom-agent.token" . | trimPrefix "strongroom-enroll-" }}
  {{- if not $encoded }}
    {{- fail "token is not an enrollment token. Pass the token from `strongroom cluster enroll CLUSTER`, which starts with strongroom-enroll-" }}
  {{- end }}
  {{- /* The format is in client/src/access/tokens/enroll.rs: unpadded base64url of a version, a kind, other fields and a checksum. */}}
  {{- $padding := repeat (int (mod (sub 4 (mod (len $encoded) 4)) 4)) "=" }}
  {{- $bytes := print $encoded $padding | replace "-" "+" | replace "_" "/" | b64dec }}
  {{- $hex := printf "%x" $bytes }}
  {{- $content := substr 0 (int (max 0 (sub (len $bytes) 4))) $bytes }}
  {{- $checksum := print "strongroom enrolment token text v1\x00" $content | sha256sum | trunc 8 }}
  {{- if not (hasSuffix $checksum $hex) }}
    {{- fail "token is truncated or mistyped: its checksum does not match. Copy the entire token, or create a new one with `strongroom cluster enroll CLUSTER`" }}
  {{- else if hasPrefix "0102" $hex }}
    {{- fail "token enrolls a user, not an agent. Pass the token from `strongroom cluster enroll CLUSTER`" }}
  {{- else if and (hasPrefix "0103" $hex) (not .Values.cluster) }}
    {{- fail "cluster is required, because the token is reusable and names no cluster. Add --set cluster=NAME" }}
  {{- end }}
{{- end }}

{{- if and .Values.rbac.create (not .Values.rbac.extraRules) (not .Values.rbac.namespaceRules) }}
  {{- range .Values.sources }}
    {{- if not .kubeconfig }}
      {{- range .controllers }}
        {{- if eq (.auto_restore | default "") "on_empty" }}
          {{- fail (printf "rbac.extraRules is empty, but the controller %q has auto_restore: on_empty, which needs write access to its objects. Add the write rules that `strongroom agent rbac` prints" .name) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $sources := include "strongroom-agent.sources" . | fromYamlArray | toJson }}
{{- if and (contains "\"restore_requests\":true" $sources) (not (contains "\"volume_guard\":true" $sources)) (not (.Values.restoreRequests | default dict).withoutVolumeGuard) }}
  {{- fail "restore requests need the volume guard, because a team cannot retain the volumes that its restore endangers. Set volumeGuard.enabled=true, or accept that risk with restoreRequests.withoutVolumeGuard=true. See docs/volumes.md" }}
{{- end }}
