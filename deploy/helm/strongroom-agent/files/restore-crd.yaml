# The NamespaceRestore resource, and who may use it. The agent chart installs these objects if restoreRequests.enabled is set.
# See docs/restore-requests.md.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: namespacerestores.strongroom.internal
  annotations:
    # Deleting the CRD would delete the requests, whose status names the backups that reverse them.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: strongroom.internal
  scope: Namespaced
  names: {kind: NamespaceRestore, plural: namespacerestores, singular: namespacerestore, shortNames: [nsrestore]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Reason, type: string, jsonPath: .status.reason}
        - {name: Backup, type: string, jsonPath: .status.backup}
        - {name: Previous, type: string, jsonPath: .status.previousBackup}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Message, type: string, jsonPath: .status.message, priority: 1}
      schema:
        openAPIV3Schema:
          description: A request to the strongroom agent to restore objects in this namespace from a backup. It runs at most once.
          type: object
          required: [spec]
          properties:
            spec:
              description: The backup and the objects to restore. It cannot be changed.
              type: object
              x-kubernetes-validations:
                - rule: self == oldSelf
                  message: the spec cannot be changed; create a request with another name
                - rule: "!(has(self.backup) && has(self.at))"
                  message: set either backup or at, not both
                - rule: self.dryRun || has(self.backup) || has(self.at)
                  message: backup or at is required, unless dryRun is true
                - rule: self.dryRun || has(self.expires)
                  message: expires is required, unless dryRun is true; set it to a time within the next 24 hours
              properties:
                backup:
                  description: The ID of the backup, such as harbour@12. A dry run lists IDs in status.history.
                  type: string
                  maxLength: 100
                  pattern: ^[a-z0-9-]+@[0-9]+$
                at:
                  description: >-
                    Selects the latest backup at or before this time, such as 2027-01-05T14:05:00Z. The request fails
                    as Ambiguous if the objects may have had another version at that time. The value
                    before-deletion selects the last backup before the selected objects were deleted, even if they
                    have been recreated. A dry run without backup and at uses the latest backup, or before-deletion if that
                    lacks the objects.
                  type: string
                  anyOf: [{format: date-time}, {enum: [before-deletion]}]
                include:
                  description: >-
                    The objects to restore, each as KIND/NAME or KIND in a spelling that kubectl accepts, such as
                    configmap/web or secrets, without wildcards. The default is the whole namespace. An object must
                    match all of include, helmRelease and selector that are set.
                  type: array
                  minItems: 1
                  maxItems: 100
                  items: {type: string, maxLength: 512, pattern: "^[A-Za-z0-9.-]+(/[^/]+)?$"}
                exclude:
                  description: The objects to leave as they are, in the same form as include.
                  type: array
                  maxItems: 100
                  items: {type: string, maxLength: 512, pattern: "^[A-Za-z0-9.-]+(/[^/]+)?$"}
                helmRelease:
                  description: >-
                    Restores only this Helm release, with its history and its missing PVCs. With onConflict overwrite,
                    a later revision is rolled back.
                  type: string
                  minLength: 1
                  maxLength: 253
                selector:
                  description: >-
                    Restores only the objects whose labels in the backup match this selector, in the syntax of
                    kubectl --selector, such as app=web,tier!=cache.
                  type: string
                  minLength: 1
                  maxLength: 1024
                onConflict:
                  description: >-
                    The action for an object that exists with other content. With fail, nothing is restored. With skip,
                    the object is left as it is. With overwrite, it is replaced, and status.previousBackup keeps it.
                  type: string
                  enum: [fail, skip, overwrite]
                  default: fail
                dryRun:
                  description: Changes nothing, and reports the plan and the recent changes in the status.
                  type: boolean
                  default: false
                expires:
                  description: >-
                    The time after which the request no longer starts, at most 24 hours ahead. It keeps a request that
                    stays in Git from running later. Required unless dryRun is true.
                  type: string
                  format: date-time
            status:
              description: The progress and the result.
              type: object
              default:
                phase: Pending
                reason: WaitingForAgent
                message: >-
                  The strongroom agent has not taken up the request yet. If this lasts, a cluster admin should check
                  that the agent runs, reaches its coordinators and has restore requests enabled.
                # Without a Ready condition, Flux would report a new request as healthy.
                conditions: [{type: Ready, status: Unknown, reason: WaitingForAgent, message: Waiting for the strongroom agent.}]
              properties:
                phase:
                  description: Pending, Running, or one of the results Planned (for a dry run), Succeeded and Failed.
                  type: string
                reason: {description: The cause of the phase in one word., type: string}
                message: {description: The result and the next step., type: string}
                backup: {description: The ID of the selected backup., type: string}
                backupTime: {description: The time of the selected backup., type: string, format: date-time}
                previousBackup:
                  description: >-
                    The backup with the state before the restore, which is kept for seven days if an object was
                    overwritten. Restore from it to reverse the restore. If it is not set, nothing was changed.
                  type: string
                counts:
                  description: The number of objects with each planned or actual result.
                  type: object
                  properties:
                    created: {type: integer}
                    overwritten: {type: integer}
                    unchanged: {type: integer}
                    skipped: {type: integer}
                    failed: {description: Includes conflicts., type: integer}
                objects:
                  description: Up to 100 objects that are not unchanged. Problems come first.
                  type: array
                  items:
                    type: object
                    properties:
                      name: {description: The object as KIND/NAME., type: string}
                      action: {description: "Create, Overwrite, Skip, Conflict, Failed, or Delete if an operator needs that.", type: string}
                      message: {description: The reason for the action., type: string}
                warnings:
                  description: Consequences and limits of the restore.
                  type: array
                  items: {type: string}
                history:
                  description: >-
                    For a dry run, the last 20 backups up to the selected one in which the included objects changed,
                    newest first. To undo a change, restore the backup that is listed after it.
                  type: array
                  items:
                    type: object
                    properties:
                      backup: {description: The ID of the backup., type: string}
                      time: {description: The time of the backup., type: string, format: date-time}
                      changes: {description: The changes since the next entry., type: string}
                conditions:
                  description: >-
                    Finished is True once the request has ended with any result. Ready and Succeeded are then True after
                    a success, and Stalled after a failure.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string, enum: ["True", "False", Unknown]}
                      reason: {type: string}
                      message: {type: string}
                      lastTransitionTime: {type: string, format: date-time}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: strongroom-restores-admin
  labels: {rbac.authorization.k8s.io/aggregate-to-admin: "true"}
rules:
  - {apiGroups: [strongroom.internal], resources: [namespacerestores], verbs: [create, delete, deletecollection, patch, update]}
---
# The role `view` is left out, because a plan names Secrets and their keys.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: strongroom-restores-read
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true"}
rules:
  - {apiGroups: [strongroom.internal], resources: [namespacerestores], verbs: [get, list, watch]}
