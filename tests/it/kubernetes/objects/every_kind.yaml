# One object of each built-in kind, with a merge patch that changes it.
- object: {apiVersion: v1, kind: Namespace, metadata: {name: yard}}
  change: {metadata: {labels: {team: yard}}}
- object: {apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {key: old}}
  change: {data: {key: new, added: new}}
- object: {apiVersion: v1, kind: Secret, metadata: {name: a}, data: {key: b2xk}}
  change: {data: {key: bmV3}}
- object: {apiVersion: v1, kind: ServiceAccount, metadata: {name: a}}
  change: {automountServiceAccountToken: false}
- object: {apiVersion: v1, kind: Service, metadata: {name: a}, spec: {selector: {app: deployment}, ports: [{port: 80}]}}
  change: {spec: {type: NodePort, ports: [{port: 81}]}}
- object: {apiVersion: v1, kind: Endpoints, metadata: {name: manual}, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]}
  change: {subsets: [{addresses: [{ip: 192.0.2.2}], ports: [{port: 80}]}]}
- object: {apiVersion: v1, kind: LimitRange, metadata: {name: a}, spec: {limits: [{type: PersistentVolumeClaim, max: {storage: 5Gi}}]}}
  change: {spec: {limits: [{type: PersistentVolumeClaim, max: {storage: 6Gi}}]}}
- object: {apiVersion: v1, kind: ResourceQuota, metadata: {name: a}, spec: {hard: {count/leases.coordination.k8s.io: "5"}}}
  change: {spec: {hard: {count/leases.coordination.k8s.io: "6"}}}
- object:
    apiVersion: v1
    kind: PersistentVolume
    metadata: {name: a}
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, nfs: {server: 127.0.0.1, path: /a}, claimRef: {namespace: shop, name: a}}
  change: {spec: {mountOptions: [hard]}}
- object: {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: a}, spec: {volumeName: a, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  change: {metadata: {labels: {team: yard}}}
- object: {apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{name: c, image: old}]}}
  change: {metadata: {labels: {team: yard}}}
- object: {apiVersion: v1, kind: PodTemplate, metadata: {name: a}, template: {spec: &pod {containers: [{name: c, image: old}]}}}
  change: &template {template: {spec: {containers: [{name: c, image: new}]}}}
- object: {apiVersion: v1, kind: ReplicationController, metadata: {name: a}, spec: {template: {metadata: {labels: {app: controller}}, spec: *pod}}}
  change: {spec: *template}
- object:
    apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: a}
    spec: {selector: {matchLabels: {app: daemon}}, template: {metadata: {labels: {app: daemon}}, spec: *pod}}
  change: {spec: *template}
- object:
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: a}
    spec: {selector: {matchLabels: {app: deployment}}, template: {metadata: {labels: {app: deployment}}, spec: *pod}}
  change: {spec: *template}
- object:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: a}
    spec: {selector: {matchLabels: {app: replicas}}, template: {metadata: {labels: {app: replicas}}, spec: *pod}}
  change: {spec: *template}
- object:
    apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: a}
    spec: {selector: {matchLabels: {app: stateful}}, template: {metadata: {labels: {app: stateful}}, spec: *pod}}
  change: {spec: *template}
- object: {apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: manual}, revision: 1, data: {key: old}}
  change: {revision: 2}
- object: {apiVersion: batch/v1, kind: Job, metadata: {name: a}, spec: &job {template: {spec: {restartPolicy: Never, containers: [{name: c, image: old}]}}}}
  change: {spec: {parallelism: 2}}
- object: {apiVersion: batch/v1, kind: CronJob, metadata: {name: a}, spec: {suspend: true, schedule: "@daily", jobTemplate: {spec: *job}}}
  change: {spec: {schedule: "@weekly", jobTemplate: {spec: *template}}}
- object:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: a}
    spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}
  change: {spec: {maxReplicas: 4}}
- object: {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: a}, spec: {maxUnavailable: 1, selector: {matchLabels: {app: deployment}}}}
  change: {spec: {maxUnavailable: 2}}
- object:
    apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    metadata: {name: manual, labels: {endpointslice.kubernetes.io/managed-by: staff}}
    addressType: IPv4
    endpoints: [{addresses: [192.0.2.1]}]
  change: {endpoints: [{addresses: [192.0.2.2]}]}
- object: {apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a}, spec: {rules: [{host: old.example.com}]}}
  change: {spec: {rules: [{host: new.example.com}]}}
- object: {apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: a}, spec: {controller: example.com/a}}
  change: {spec: {parameters: {kind: ConfigMap, name: a}}}
- object: {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, spec: {podSelector: {}}}
  change: {spec: {ingress: [{}]}}
- object: {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: a}, spec: {cidrs: [127.97.0.0/24]}}
  change: {metadata: {labels: {team: yard}}}
- object: {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: a}, rules: []}
  change: &rules {rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]}
- object: {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: a}, rules: []}
  change: *rules
- object: {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: a}, roleRef: {kind: Role, name: a}}
  change: &subjects {subjects: [{kind: User, name: ada}]}
- object: {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: a}, roleRef: {kind: ClusterRole, name: a}}
  change: *subjects
- object: {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: a}, value: 1}
  change: {description: new}
- object: {apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: a}, handler: a}
  change: {overhead: {podFixed: {cpu: 10m}}}
- object: {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: a}, provisioner: example.com/a}
  change: {allowVolumeExpansion: true}
- object: {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: a.example.com}, spec: {}}
  change: {spec: {podInfoOnMount: true}}
- object: {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: a}, driverName: a.example.com, parameters: {iops: "1"}}
  change: {metadata: {labels: {team: yard}}}
- object: {apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: a}, spec: {}}
  change: {spec: {selectors: [{cel: {expression: "true"}}]}}
- object: {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: a}, spec: &devices {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}}
  change: {metadata: {labels: {team: yard}}}
- object: {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: a}, spec: {spec: *devices}}
  change: {metadata: {labels: {team: yard}}}
- object: {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, metadata: {name: a}, spec: {type: Limited, limited: {limitResponse: {type: Reject}}}}
  change: {spec: {limited: {nominalConcurrencyShares: 5}}}
- object: {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, metadata: {name: a}, spec: {priorityLevelConfiguration: {name: a}}}
  change: {spec: {matchingPrecedence: 900}}
# These webhooks have no rules, so they are never called.
- object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: MutatingWebhookConfiguration
    metadata: {name: a}
    webhooks: &old [{name: old.example.com, admissionReviewVersions: [v1], sideEffects: None, clientConfig: {service: {namespace: shop, name: a}}}]
  change: &webhooks {webhooks: [{name: new.example.com, admissionReviewVersions: [v1], sideEffects: None, clientConfig: {service: {namespace: shop, name: a}}}]}
- object: {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: a}, webhooks: *old}
  change: *webhooks
- object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    metadata: {name: a}
    spec:
      matchConstraints: {resourceRules: [{apiGroups: [example.com], apiVersions: [v1], resources: [others], operations: [CREATE]}]}
      validations: [{expression: "true"}]
  change: {spec: {validations: [{expression: "false"}]}}
- object: {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: a}, spec: {policyName: a, validationActions: [Audit]}}
  change: {spec: {validationActions: [Warn]}}
- object:
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: notes.example.com}
    spec:
      group: example.com
      scope: Namespaced
      names: {kind: Note, plural: notes}
      versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
  change: {spec: {names: {shortNames: [nt]}}}
- object: {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.local.example.com}, spec: {group: local.example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 1}}
  change: {spec: {versionPriority: 2}}
