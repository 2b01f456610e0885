# Installs the agent in every Argo CD cluster whose cluster Secret has the label strongroom=enabled.
#
# 1. Create a reusable token. It sets the clusters' labels, and never takes over an existing cluster name.
#
#      strongroom cluster token create --count 50 --expires 7d --label env=prod --auto-approve
#
# 2. In each cluster, store it under the key `token` of the Secret strongroom-token in the namespace strongroom-agent,
#    for example with the External Secrets Operator. The agent waits for it, and does not need it after enrollment.
# 3. Set repoURL, targetRevision and image.repository below, and apply this file.
apiVersion: argoproj.io/v1alpha1
kind: ApplicationSet
metadata:
  name: strongroom-agent
  namespace: argocd
spec:
  goTemplate: true
  goTemplateOptions: [missingkey=error]
  generators:
    - clusters:
        selector:
          matchLabels:
            strongroom: enabled
  syncPolicy:
    # Keep the agent running if its cluster loses the label.
    preserveResourcesOnDeletion: true
  template:
    metadata:
      name: strongroom-agent-{{ .nameNormalized }}
    spec:
      project: default
      source:
        repoURL: https://git.example.com/ops/strongroom.git
        targetRevision: main
        path: deploy/helm/strongroom-agent
        helm:
          # The agent finds its identity and the cluster key by this name.
          releaseName: strongroom-agent
          valuesObject:
            # Cluster names in strongroom have no dots, and at most 63 characters.
            cluster: '{{ .nameNormalized | replace "." "-" }}'
            existingSecret: strongroom-token
            # Read docs/volumes.md before you tear down a cluster.
            volumeGuard:
              enabled: true
            image:
              repository: registry.example.com/strongroom
      destination:
        server: "{{ .server }}"
        namespace: strongroom-agent
      syncPolicy:
        # Pruning is safe: the Secrets with the identity and the cluster key are not part of the Application.
        automated:
          prune: true
          selfHeal: true
        syncOptions: [CreateNamespace=true]
