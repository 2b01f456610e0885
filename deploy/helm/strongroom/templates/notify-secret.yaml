{{- $data := (include "strongroom.notifications" . | fromJson).data }}
{{- if $data }}
# The URLs and signing secrets that the values `notify` and `heartbeat` contain. Changes apply without a restart.
apiVersion: v1
kind: Secret
metadata:
  {{- include "strongroom.metadata" (dict "root" . "suffix" "-notify") | nindent 2 }}
type: Opaque
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
