# The history of the demo's example clusters. All values are fictional.
#
# Each change is made by one field manager. It merges its `apply` objects into the cluster, and `back_up`
# makes the agent take a backup after it. A cluster stops after the number of backups that it is given.

- manager: kube-apiserver
  apply:
    - {apiVersion: v1, kind: Namespace, metadata: {name: default}}
    - {apiVersion: v1, kind: Namespace, metadata: {name: kube-system}}

- manager: argocd-controller
  apply:
    - {apiVersion: v1, kind: Namespace, metadata: {name: berths, labels: {team: quays}}}
    - {apiVersion: v1, kind: Namespace, metadata: {name: payments, labels: {team: billing}}}
    - {apiVersion: v1, kind: Namespace, metadata: {name: tariffs, labels: {team: billing}}}
    - apiVersion: apiextensions.k8s.io/v1
      kind: CustomResourceDefinition
      metadata: {name: quays.harbour.example}
      spec:
        group: harbour.example
        scope: Namespaced
        names: {kind: Quay, listKind: QuayList, plural: quays, singular: quay}
        versions:
          - name: v1
            served: true
            storage: true
            additionalPrinterColumns:
              - {name: Length, type: integer, jsonPath: .spec.lengthMeters}
              - {name: Depth, type: integer, jsonPath: .spec.depthMeters}
              - {name: Cargo, type: string, jsonPath: .spec.cargo}
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  spec:
                    type: object
                    properties:
                      lengthMeters: {type: integer}
                      depthMeters: {type: integer}
                      cargo: {type: string}
    - apiVersion: harbour.example/v1
      kind: Quay
      metadata: {name: north, namespace: berths}
      spec: {lengthMeters: 240, depthMeters: 11, cargo: grain}
    - apiVersion: harbour.example/v1
      kind: Quay
      metadata: {name: south, namespace: berths}
      spec: {lengthMeters: 410, depthMeters: 16, cargo: containers}
    - apiVersion: apps/v1
      kind: Deployment
      metadata: {name: api, namespace: berths, labels: {app: api}}
      spec:
        replicas: 2
        selector: {matchLabels: {app: api}}
        template:
          metadata: {labels: {app: api}}
          spec:
            containers:
              - name: api
                image: images.harbour.example/berths/api:3.2.0
                envFrom: [{configMapRef: {name: api-config}}, {secretRef: {name: db}}]
    - apiVersion: v1
      kind: Service
      metadata: {name: api, namespace: berths, labels: {app: api}}
      spec:
        type: ClusterIP
        selector: {app: api}
        ports: [{name: https, port: 443, targetPort: 8443, protocol: TCP}]
    - apiVersion: v1
      kind: ConfigMap
      metadata: {name: api-config, namespace: berths}
      data: {LOG_LEVEL: info, MAX_WAITING_SHIPS: "40", TIDE_TABLE: /data/tides.csv}
    - apiVersion: apps/v1
      kind: Deployment
      metadata: {name: gateway, namespace: payments, labels: {app: gateway}}
      spec:
        replicas: 3
        selector: {matchLabels: {app: gateway}}
        template:
          metadata: {labels: {app: gateway}}
          spec:
            containers:
              - name: gateway
                image: images.harbour.example/payments/gateway:1.14.2
                envFrom: [{configMapRef: {name: gateway-config}}, {secretRef: {name: card-processor}}]
    - apiVersion: v1
      kind: Service
      metadata: {name: gateway, namespace: payments, labels: {app: gateway}}
      spec:
        type: ClusterIP
        selector: {app: gateway}
        ports: [{name: https, port: 443, targetPort: 8443, protocol: TCP}]
    - apiVersion: apps/v1
      kind: Deployment
      metadata: {name: ledger, namespace: payments, labels: {app: ledger}}
      spec:
        replicas: 2
        selector: {matchLabels: {app: ledger}}
        template:
          metadata: {labels: {app: ledger}}
          spec:
            containers:
              - name: ledger
                image: images.harbour.example/payments/ledger:2.0.7
                envFrom: [{secretRef: {name: ledger-db}}]
    - apiVersion: v1
      kind: Service
      metadata: {name: ledger, namespace: payments, labels: {app: ledger}}
      spec:
        type: ClusterIP
        selector: {app: ledger}
        ports: [{name: https, port: 443, targetPort: 8443, protocol: TCP}]
    - apiVersion: v1
      kind: ConfigMap
      metadata: {name: gateway-config, namespace: payments}
      data: {CURRENCIES: "EUR,USD,SGD", LEDGER_URL: "https://ledger.payments.svc", TIMEOUT: 8s}

- manager: external-secrets
  apply:
    - apiVersion: v1
      kind: Secret
      metadata: {name: db, namespace: berths}
      type: Opaque
      stringData: {username: berths, password: fake-password-november}
    - apiVersion: v1
      kind: Secret
      metadata: {name: card-processor, namespace: payments}
      type: Opaque
      stringData: {API_KEY: fake-api-key}
    - apiVersion: v1
      kind: Secret
      metadata: {name: ledger-db, namespace: payments}
      type: Opaque
      stringData: {username: ledger, password: fake-ledger-password}

- manager: helm
  helm_release: tariffs
  back_up: true
  apply:
    - apiVersion: apps/v1
      kind: Deployment
      metadata: {name: calculator, namespace: tariffs, labels: {app: calculator}}
      spec:
        replicas: 1
        selector: {matchLabels: {app: calculator}}
        template:
          metadata: {labels: {app: calculator}}
          spec:
            containers:
              - name: calculator
                image: images.harbour.example/tariffs/calculator:1.8.0
                envFrom: [{configMapRef: {name: price-list}}]
    - apiVersion: v1
      kind: Service
      metadata: {name: calculator, namespace: tariffs, labels: {app: calculator}}
      spec:
        type: ClusterIP
        selector: {app: calculator}
        ports: [{name: https, port: 443, targetPort: 8443, protocol: TCP}]
    - apiVersion: v1
      kind: ConfigMap
      metadata: {name: price-list, namespace: tariffs}
      data:
        prices.csv: |
          ship,per_day
          trawler,35
          coaster,120
          grain carrier,480

# A release is rolled out.
- manager: argocd-controller
  back_up: true
  apply:
    - apiVersion: apps/v1
      kind: Deployment
      metadata: {name: api, namespace: berths}
      spec: {template: {spec: {containers: [{name: api, image: "images.harbour.example/berths/api:3.3.1"}]}}}

# A Secret is rotated.
- manager: external-secrets
  back_up: true
  apply:
    - apiVersion: v1
      kind: Secret
      metadata: {name: db, namespace: berths}
      stringData: {password: fake-password-december}

# Someone edits objects by hand.
- manager: kubectl-edit
  back_up: true
  apply:
    - apiVersion: v1
      kind: ConfigMap
      metadata: {name: api-config, namespace: berths}
      data: {LOG_LEVEL: debug}
    - apiVersion: v1
      kind: ConfigMap
      metadata: {name: price-list, namespace: tariffs}
      data:
        prices.csv: |
          ship,per_day
          trawler,35
          coaster,135
          grain carrier,480

- manager: kubectl-patch
  back_up: true
  apply:
    - apiVersion: apps/v1
      kind: Deployment
      metadata: {name: api, namespace: berths}
      spec: {replicas: 5}

# The incident.
- manager: kubectl
  back_up: true
  delete_namespace: payments
