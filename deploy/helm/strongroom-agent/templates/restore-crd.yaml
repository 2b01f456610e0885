{{- if include "strongroom-agent.sources" . | fromYamlArray | toJson | contains "\"restore_requests\":true" }}
{{- range .Files.Get "files/restore-crd.yaml" | splitList "\n---\n" }}
{{- $object := fromYaml . }}
{{- $metadata := include "strongroom-agent.metadata" (merge (dict "root" $ "clusterScoped" true) $object.metadata) | fromYaml }}
---
{{ set $object "metadata" $metadata | toYaml }}
{{- end }}
{{- end }}
