# The built-in operator rules. docs/operator-rules.md describes the format.
rules:
  # cert-manager: the "Backup and Restore Resources" guide, the trigger controller, and the CA injector's
  # documentation.
  - name: cert-manager-requests
    kinds: [cert-manager.io/CertificateRequest, acme.cert-manager.io/Order, acme.cert-manager.io/Challenge]
    skip: it is a one-time request, and a restored one can block renewals
  - name: cert-manager-solvers
    kinds: [core/Pod, core/Service, networking.k8s.io/Ingress, gateway.networking.k8s.io/HTTPRoute]
    when: {/metadata/labels/acme.cert-manager.io~1http01-solver: ["true"]}
    skip: it belongs to an ACME challenge, which is not restored
  - name: cert-manager-certificates
    kinds: [cert-manager.io/Certificate]
    keep_status: [revision]
    related:
      # An issuance for the overwritten spec would otherwise continue, and replace a Secret that is intact.
      - kind: cert-manager.io/Certificate
        match: {/metadata/name: /metadata/name}
        # cert-manager has no pause setting, but it starts no issuance for an hour after a failure. Removing
        # the conditions cancels an issuance in progress.
        pause_status: &no-issuance {lastFailureTime: "{now}", conditions: null}
        reason: &reissue cert-manager may reissue the certificate
    order: 1
    ready: [Ready]
  - name: cert-manager-secrets
    kinds: [core/Secret]
    when: {/metadata/annotations/cert-manager.io~1certificate-name: []}
    related:
      - kind: cert-manager.io/Certificate
        match: {/spec/secretName: /metadata/name}
        pause_status: *no-issuance
        reason: *reissue
      - kind: cert-manager.io/CertificateRequest
        match: {/metadata/annotations/cert-manager.io~1certificate-name: /metadata/annotations/cert-manager.io~1certificate-name}
        delete: true
        reason: cert-manager reissues a certificate whose restored key does not match its CertificateRequest
  - name: cert-manager-issuers
    kinds: [cert-manager.io/Issuer, cert-manager.io/ClusterIssuer]
    ready: [Ready]
  - name: cert-manager-ca-injection
    kinds: [admissionregistration.k8s.io/*, apiextensions.k8s.io/*, apiregistration.k8s.io/*]
    when:
      /metadata/annotations/cert-manager.io~1inject-ca-from: []
      /metadata/annotations/cert-manager.io~1inject-ca-from-secret: []
      /metadata/annotations/cert-manager.io~1inject-apiserver-ca: []
    volatile: [/webhooks/*/clientConfig/caBundle, /spec/conversion/webhook/clientConfig/caBundle, /spec/caBundle]

  # external-secrets: the refresh logic in externalsecret_controller.go, and the GeneratorState finalizer.
  - name: external-secrets-created-once
    kinds: &external-secret [external-secrets.io/ExternalSecret]
    when:
      /spec/refreshPolicy: [CreatedOnce]
      /spec/refreshInterval: &never ["0", 0s]
    keep_status: &last-refresh [refreshTime, syncedResourceVersion, conditions]
    without_status: &replaced the operator will replace the values in its Secret
    # Keeps the controller from writing the Secret before the status is restored, and the status afterward.
    pause: &no-refresh {spec: {refreshPolicy: CreatedOnce, target: {creationPolicy: None, deletionPolicy: Retain}}}
    always_resume: true
  # These also refresh if their generation differs from that of the last refresh. Periodic reads from a
  # provider are left out, because each would be backed up as a change.
  - name: external-secrets-not-due
    kinds: *external-secret
    when:
      /spec/refreshPolicy: [OnChange]
      /spec/dataFrom/*/sourceRef/generatorRef: []
    unless: {/spec/refreshPolicy: [CreatedOnce]}
    keep_status: *last-refresh
    status_generation: syncedResourceVersion
    without_status: *replaced
    pause: *no-refresh
    always_resume: true
    ready: [Ready]
  - name: external-secrets-rotated
    kinds: *external-secret
    when: {/spec/dataFrom/*/sourceRef/generatorRef: []}
    unless:
      /spec/refreshPolicy: [CreatedOnce, OnChange]
      /spec/refreshInterval: *never
    warn: the operator generates new values at once if refreshInterval has passed since the last refresh in the backup
  - name: external-secrets-refreshed
    kinds: *external-secret
    unless:
      /spec/refreshPolicy: [CreatedOnce, OnChange]
      /spec/refreshInterval: *never
      /spec/dataFrom/*/sourceRef/generatorRef: []
    warn: the operator will refresh its Secret from the provider
    ready: [Ready]
  - name: external-secrets-orphans
    kinds: *external-secret
    when: {/spec/target/creationPolicy: [Orphan]}
    warn: the operator creates a missing Secret only at its next refresh, so also restore the Secret
  - name: external-secrets-stores
    kinds: [external-secrets.io/SecretStore, external-secrets.io/ClusterSecretStore]
    ready: [Ready]
  - name: external-secrets-copies
    kinds: [external-secrets.io/PushSecret, generators.external-secrets.io/GeneratorState]
    only_copies: true
    skip: a copy could overwrite or revoke the original's credentials at the provider

  # sealed-secrets: "Scopes" in the README, and the ownership check in controller.go.
  - name: sealed-secrets
    kinds: [bitnami.com/SealedSecret]
    ready: [Synced]
  - name: sealed-secrets-keys
    kinds: [core/Secret]
    when: {/metadata/labels/sealedsecrets.bitnami.com~1sealed-secrets-key: []}
    warn: >-
      a running Sealed Secrets controller reads its keys only at startup; after the restore, restart it with
      `kubectl rollout restart deployment/NAME -n NAMESPACE`
    never_delete: SealedSecrets that were encrypted with this key could no longer be decrypted
  - name: sealed-secrets-owned
    kinds: [core/Secret]
    when: {/metadata/ownerReferences/*/kind: [SealedSecret]}
    # Lets the controller accept the Secret until its owner reference is restored.
    pause: {metadata: {annotations: {sealedsecrets.bitnami.com/managed: "true"}}}
  - name: sealed-secrets-scope
    kinds: [bitnami.com/SealedSecret]
    only_copies: true
    unless: {/metadata/annotations/sealedsecrets.bitnami.com~1cluster-wide: ["true"]}
    warn: it is encrypted for the original namespace; encrypt it for the new one with kubeseal

  # Argo CD: `argocd admin export` and `import`, and the "Skip Application Reconcile" page.
  - name: argo-cd-applications
    kinds: [argoproj.io/Application]
    drop: [/operation, /status/operationState]
    volatile: [/operation, /status, /metadata/annotations/argocd.argoproj.io~1refresh]
    order: 2
    # An ApplicationSet would otherwise generate them without their history.
    before_owners: true
  - name: argo-cd-application-sets
    kinds: [argoproj.io/ApplicationSet]
    order: 3
  - name: argo-cd-copied-sets
    kinds: [argoproj.io/ApplicationSet]
    only_copies: true
    skip: a copy would generate Applications that manage the original's resources
  - name: argo-cd-copies
    kinds: [argoproj.io/Application]
    only_copies: true
    keep_paused: true
    pause: {metadata: {annotations: {argocd.argoproj.io/skip-reconcile: "true"}}}
    warn: it may manage the original's resources; check its destination before you resume it

  - name: argo-cd-delete-hooks
    kinds: [batch/Job, core/Pod]
    when: {/metadata/annotations/argocd.argoproj.io~1hook: [PreDelete, PostDelete]}
    skip: it is a hook for the deletion of an Application, and would run against the restored one

  # Helm: the "Chart Hooks" guide.
  - name: helm-delete-hooks
    kinds: [batch/Job, core/Pod]
    when: {/metadata/annotations/helm.sh~1hook: [pre-delete, post-delete]}
    skip: it is a hook of `helm uninstall`, and would run against the restored release

  # Flux: release state detection in helm-controller, and the inventory of kustomize-controller. A copy
  # gets no status, with which the controllers would uninstall or prune the original.
  - name: flux-reconcilers
    kinds: &flux-reconcilers [helm.toolkit.fluxcd.io/HelmRelease, kustomize.toolkit.fluxcd.io/Kustomization]
    keep_status: [inventory]
    drop: [/metadata/annotations/reconcile.fluxcd.io~1forceAt, /metadata/annotations/reconcile.fluxcd.io~1resetAt]
    volatile: &flux-requests
      - /metadata/annotations/reconcile.fluxcd.io~1requestedAt
      - /metadata/annotations/reconcile.fluxcd.io~1forceAt
      - /metadata/annotations/reconcile.fluxcd.io~1resetAt
    pause: {spec: {suspend: true}}
    order: 2
    ready: [Ready]
  # A Kustomization also has a history, but it changes with every reconcile and is only informational.
  - name: flux-helm-releases
    kinds: [helm.toolkit.fluxcd.io/HelmRelease]
    keep_status: [history, storageNamespace, observedPostRenderersDigest, observedCommonMetadataDigest]
  - name: flux-sources
    kinds: [source.toolkit.fluxcd.io/*]
    volatile: *flux-requests
  - name: flux-copies
    kinds: *flux-reconcilers
    only_copies: true
    keep_paused: true
    warn: it may manage the original's resources; check its target namespace before you resume it

  # These tools can respond to any change by deleting PVCs in any namespace. Argo Rollouts and Argo Workflows
  # share Argo CD's API group.
  - name: gitops-tools
    kinds:
      - argoproj.io/Application
      - argoproj.io/ApplicationSet
      - argoproj.io/AppProject
      - fluxcd.controlplane.io/*
      - helm.toolkit.fluxcd.io/*
      - image.toolkit.fluxcd.io/*
      - kustomize.toolkit.fluxcd.io/*
      - notification.toolkit.fluxcd.io/*
      - source.extensions.fluxcd.io/*
      - source.toolkit.fluxcd.io/*
    gitops: true

  # Cluster API: the steps of `clusterctl move`, which restores no status.
  - name: cluster-api-clusters
    kinds: [cluster.x-k8s.io/Cluster]
    pause: {spec: {paused: true}}
    order: 1
  - name: cluster-api-objects
    kinds: &cluster-api
      - cluster.x-k8s.io/*
      - bootstrap.cluster.x-k8s.io/*
      - controlplane.cluster.x-k8s.io/*
      - infrastructure.cluster.x-k8s.io/*
    # Also protects objects that are restored into an existing Cluster.
    pause: {metadata: {annotations: {cluster.x-k8s.io/paused: "true"}}}
  - name: cluster-api-machines
    kinds: [cluster.x-k8s.io/Machine]
    before_owners: true
  - name: cluster-api-copies
    kinds: *cluster-api
    only_copies: true
    keep_paused: true
    warn: it refers to the same machines as the original

  # Crossplane: the "Managed Resources" page, and the import order of Upbound's migration tool.
  - name: crossplane-resources
    categories: &crossplane [managed, composite, claim]
    pause: {metadata: {annotations: {crossplane.io/paused: "true"}}}
    volatile:
      - /metadata/annotations/crossplane.io~1external-create-pending
      - /metadata/annotations/crossplane.io~1external-create-succeeded
      - /metadata/annotations/crossplane.io~1external-create-failed
    order: 1
    ready: [Ready, Synced]
  - name: crossplane-packages
    kinds: [pkg.crossplane.io/Provider, pkg.crossplane.io/Function, pkg.crossplane.io/Configuration]
    ready: [Installed, Healthy]
  - name: crossplane-lock
    kinds: [pkg.crossplane.io/Lock]
    skip: the package manager rebuilds it
  - name: crossplane-copies
    categories: *crossplane
    only_copies: true
    keep_paused: true
    warn: it refers to the same external resource as the original

  # VolSync: the state machine starts a sync as soon as it sees an object without a status, whatever its
  # trigger. Pausing stops only the mover's pods.
  - name: volsync-sources
    kinds: [volsync.backube/ReplicationSource]
    pause: {spec: {paused: true}}
    keep_paused: true
    warn: >-
      VolSync would back up the volume at once, even if it is empty. When the volume has its data, set spec.paused to
      false. If it had none yet and copyMethod is not Direct, first delete this object and restore it again, because
      VolSync copies the volume even while paused
  - name: volsync-destinations
    kinds: [volsync.backube/ReplicationDestination]
    pause: {spec: {paused: true}}
    keep_paused: true
    warn: >-
      VolSync would overwrite the destination volume at once. To restore the volume's data, stop its workloads and set
      spec.paused to false
  - name: volsync-movers
    kinds: [batch/Job]
    when: {/metadata/ownerReferences/*/kind: [ReplicationSource, ReplicationDestination]}
    skip: it would run a VolSync sync, even if its owner is paused

  # Istio: istiod's namespace controller, and the VirtualService reference.
  - name: istio-root-certificates
    kinds: [core/ConfigMap]
    when: {/metadata/name: [istio-ca-root-cert, istio-ca-crl]}
    skip: istiod writes it into every namespace
  - name: istio-routes
    kinds: [networking.istio.io/VirtualService]
    order: 1
  - name: istio-copies
    kinds: [networking.istio.io/VirtualService]
    only_copies: true
    when: {/spec/gateways: []}
    warn: it can take the original's traffic if both have the same host and gateway

  # Traefik: provider namespaces, and the Kubernetes CRD provider's source.
  - name: traefik-annotations
    kinds: [networking.k8s.io/Ingress, core/Service]
    only_copies: true
    when:
      /metadata/annotations/traefik.ingress.kubernetes.io~1router.middlewares: []
      /metadata/annotations/traefik.ingress.kubernetes.io~1router.tls.options: []
      /metadata/annotations/traefik.ingress.kubernetes.io~1service.serverstransport: []
    namespace_references: &traefik-references ["{namespace}-{name}@kubernetescrd"]
  - name: traefik-references
    kinds: [traefik.io/*, traefik.containo.us/*]
    only_copies: true
    namespace_references: *traefik-references
  - name: traefik-defaults
    kinds: [traefik.io/TLSOption, traefik.containo.us/TLSOption, traefik.io/TLSStore, traefik.containo.us/TLSStore]
    only_copies: true
    when: {/metadata/name: [default]}
    skip: Traefik ignores the default TLS option or store if several namespaces have one

  # Zalando's Postgres Operator sets no finalizer or owner reference by default.
  - name: zalando-postgres
    kinds: [acid.zalan.do/postgresql]
    never_delete: its operator would delete the database's volumes

  # Fields for --map-image and --map-storage-class, from each project's CRDs. These rules have no other effect.
  - name: prometheus-operator-fields
    kinds:
      - monitoring.coreos.com/Prometheus
      - monitoring.coreos.com/PrometheusAgent
      - monitoring.coreos.com/Alertmanager
      - monitoring.coreos.com/ThanosRuler
    images: [/spec/image, /spec/thanos/image, /spec/containers/*/image, /spec/initContainers/*/image]
  - name: cloudnative-pg-fields
    kinds: [postgresql.cnpg.io/Cluster, postgresql.cnpg.io/ImageCatalog, postgresql.cnpg.io/ClusterImageCatalog]
    images: [/spec/imageName, /spec/images/*/image]
  - name: strimzi-fields
    kinds: [kafka.strimzi.io/Kafka, kafka.strimzi.io/KafkaNodePool]
    images: [/spec/kafka/image, /spec/zookeeper/image]
    storage_classes:
      - /spec/storage/class
      - /spec/storage/volumes/*/class
      - /spec/kafka/storage/class
      - /spec/kafka/storage/overrides/*/class
      - /spec/kafka/storage/volumes/*/class
      - /spec/kafka/storage/volumes/*/overrides/*/class
      - /spec/zookeeper/storage/class
      - /spec/zookeeper/storage/overrides/*/class
  - name: pod-template-fields
    kinds: [argoproj.io/Rollout, serving.knative.dev/Service]
    images: [/spec/template/spec/containers/*/image, /spec/template/spec/initContainers/*/image]
