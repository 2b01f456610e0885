# Argo CD health checks for restore requests, as a patch for the ConfigMap argocd-cm. See docs/helm.md#gitops.
# Do not apply it as a whole ConfigMap, which would remove Argo CD's other settings.
apiVersion: v1
kind: ConfigMap
metadata:
  name: argocd-cm
data:
  resource.customizations.health.strongroom.internal_NamespaceRestore: |
    local status = obj.status or {}
    local results = {Succeeded = "Healthy", Planned = "Healthy", Failed = "Degraded"}
    return {
      status = results[status.phase or "Pending"] or "Progressing",
      message = status.message or "Waiting for the strongroom agent",
    }
