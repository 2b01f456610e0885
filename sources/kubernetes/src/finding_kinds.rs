//! Finding kinds specific to Kubernetes clusters and monitored controllers. A controller finding's
//! subject is `SOURCE/CONTROLLER`, using the names in `agent.toml`.

proto_types::finding_kinds! {
    /// The agent lacks RBAC permissions to list or watch some kinds. For kinds that it cannot list, backups
    /// keep the objects from the previous backup, and are incomplete.
    FORBIDDEN = "source-forbidden", Critical, ByItself,
        "grant the missing permissions with `strongroom agent rbac --config agent.toml \
         --kubeconfig ADMIN | kubectl apply -f -`, where ADMIN is a cluster admin's kubeconfig. \
         skipped.txt in the agent's state_dir lists each verb and resource";
    /// An aggregated API server or a conversion webhook does not respond, so some objects cannot
    /// be listed. New backups keep the last known version of those objects, and are marked
    /// incomplete.
    API_UNAVAILABLE = "source-api-unavailable", Critical, ByItself,
        "`kubectl get apiservices` shows which API is unavailable, and skipped.txt in the agent's state_dir names the group and \
         the cause. Repair its server or webhook, delete the APIService if it is obsolete, or add the group to `exclude` in \
         agent.toml";
    /// The volume guard is enabled, but does not protect the cluster's volumes. Its admission
    /// policy is missing or has no effect, or the agent lacks access to PVs. Deleting a PVC may
    /// erase its volume at once.
    VOLUME_GUARD_NOT_IN_FORCE = "volume-guard-not-in-force", Critical, ByItself,
        "check that the ValidatingAdmissionPolicy strongroom-volume-guard and its binding exist. \
         To restore them and the agent's permissions, upgrade its Helm release, or repeat the \
         steps in docs/volumes.md";
    /// Kubernetes released a volume for erasure although it was labeled `delayed`. The volume
    /// guard's policy was not in force at that time, and the data is probably lost.
    VOLUME_GUARD_BYPASSED = "volume-guard-bypassed", Critical, ByPerson,
        "find out which PVCs were deleted, and why the ValidatingAdmissionPolicy \
         strongroom-volume-guard was not in force. Then run `strongroom finding clear`";
    /// The agent cannot label volumes, move them into the bin or erase them. New volumes may be
    /// unprotected, and the volumes of deleted PVCs keep using storage. This also happens if you
    /// turn the volume guard off and remove its permissions while volumes are still labeled.
    VOLUME_GUARD_STALLED = "volume-guard-stalled", Warning, ByItself,
        "check that the agent may list and patch PVs, and that no admission webhook rejects its \
         changes. To finish turning the guard off, see docs/volumes.md";
    /// A resource kind that was in the previous backup is no longer backed up. An entry in
    /// `exclude` in `agent.toml` can name a namespace or a kind. An entry that matches no
    /// namespace is treated as a kind. For example, once the namespace `ingress` is deleted, the
    /// entry `ingress` excludes all Ingress objects.
    KIND_EXCLUDED = "source-kind-excluded", Warning, ByPerson,
        "the agent's log names the `exclude` entry and the kind. To exclude only the namespace \
         NAME, write `*/*/NAME/**` instead. Then run \
         `strongroom finding clear`";
    /// A monitored controller has had no ready pods for at least 15 seconds. Scaling to zero counts as maintenance and raises no finding. A
    /// monitored controller is NeuVector's controller, or a workload listed under
    /// `[[sources.controllers]]` in `agent.toml`.
    CONTROLLER_STOPPED = "controller-stopped", Critical, ByItself,
        "run `kubectl describe pod` to find out why its pods are not ready. Existing backups \
         still contain the objects that the controller manages";
    /// A monitored controller restarted, and the objects that it manages are gone.
    /// The backup named in the finding contains the missing objects. The agent restores them
    /// automatically only if you have set `auto_restore = "on_empty"`. A monitored controller is
    /// NeuVector's controller, or a workload listed under `[[sources.controllers]]` in
    /// `agent.toml`.
    CONTROLLER_EMPTY = "controller-empty", Critical, ByItself,
        "restore the objects from that backup with `strongroom restore --cluster NAME \
         --backup NUMBER --to-kubernetes`. To restore them automatically, set auto_restore = \"on_empty\"";
    /// Kubernetes objects that a monitored controller managed in the last seven days are
    /// missing. The agent started
    /// with an empty `state_dir`, so it cannot tell whether the objects were deleted on purpose. It
    /// does not restore them automatically, even if you have set `auto_restore = "on_empty"`. A
    /// monitored controller is NeuVector's controller, or a workload listed under
    /// `[[sources.controllers]]` in `agent.toml`.
    CONTROLLER_IN_DOUBT = "controller-in-doubt", Warning, ByPerson,
        "if you need the objects, restore the last backup that contains them with `strongroom \
         restore --cluster NAME \
         --backup NUMBER --to-kubernetes`. Then run `strongroom finding clear`";
    /// A workload that the agent monitors restarted without its objects, and the automatic
    /// restore failed. The agent restores them because you set `auto_restore = "on_empty"`. It
    /// monitors NeuVector's controller, and the workloads under `[[sources.controllers]]` in
    /// `agent.toml`.
    CONTROLLER_RESTORE_FAILED = "controller-restore-failed", Critical, ByItself,
        "see unrestored.txt in the agent's state_dir for the cause. The agent keeps retrying; to \
         restore manually, run `strongroom restore --cluster NAME --backup NUMBER --to-kubernetes`";
    /// A monitored controller restarted, the objects that it manages were gone, and the agent
    /// restored them. The agent did this because you set `auto_restore = "on_empty"`. The backup
    /// named in this finding has the state from just before the restore. For NeuVector, that
    /// state is saved as a file in `state_dir` instead. A monitored controller is NeuVector's controller, or a
    /// workload listed under `[[sources.controllers]]` in `agent.toml`.
    CONTROLLER_RESTORED = "controller-restored", Warning or Critical "if the agent cannot tell which objects it restored", ByPerson,
        "find out why the controller lost its objects, check that it works, then run `strongroom \
         finding clear`";
    /// The Deployment or StatefulSet of a monitored controller has been missing from the cluster
    /// for 15 seconds. A monitored controller is NeuVector's controller, or a workload listed
    /// under `[[sources.controllers]]` in `agent.toml`.
    CONTROLLER_MISSING = "controller-missing", Warning, ByItself,
        "reinstall the controller, or correct or remove its [[sources.controllers]] table";
    /// The Secret that decrypts a monitored controller's data (`key_secret`) is not in any backup.
    /// Without that Secret, a backup of the data cannot be decrypted. A monitored controller is
    /// NeuVector's controller, or a workload listed under `[[sources.controllers]]` in
    /// `agent.toml`.
    CONTROLLER_KEY_SECRET_NOT_KEPT = "controller-key-secret-not-kept", Warning, ByItself,
        "check that the Secret exists. In agent.toml, include it in the Kubernetes source that \
         monitors the controller. Preferably use the `keys` setting, which marks Secrets as \
         encryption keys";
    /// A monitored controller has fewer than three desired replicas. If it keeps its state only in
    /// its pods, a node failure can destroy that state. A monitored controller is NeuVector's
    /// controller, or a workload listed under `[[sources.controllers]]` in `agent.toml`.
    CONTROLLER_FEW_REPLICAS = "controller-few-replicas", Warning, ByItself,
        "scale the controller to at least three replicas on different nodes";
    /// All replicas of a monitored controller run on one node. If the controller keeps its state
    /// only in its pods, that state is lost when the node fails. A monitored controller is
    /// NeuVector's controller, or a workload listed under `[[sources.controllers]]` in
    /// `agent.toml`.
    CONTROLLER_ON_ONE_NODE = "controller-on-one-node", Warning, ByItself,
        "add nodes, or add pod anti-affinity by hostname";
    /// No scheduling rule spreads a monitored controller's replicas across nodes. One node failure
    /// could stop all of them. A monitored controller is NeuVector's controller, or a workload
    /// listed under `[[sources.controllers]]` in `agent.toml`.
    CONTROLLER_NOT_SPREAD = "controller-not-spread", Warning, ByItself,
        "add pod anti-affinity by hostname, or topology spread constraints";
    /// A monitored controller has no persistent volume. Its state is lost when all replicas stop.
    /// A monitored controller is NeuVector's controller, or a workload listed under
    /// `[[sources.controllers]]` in `agent.toml`.
    CONTROLLER_NO_VOLUME = "controller-no-volume", Warning, ByItself,
        "configure persistent storage for the controller. For NeuVector, you can instead set \
         auto_restore = \"on_empty\" on its source";
    /// The ConfigMap with a monitored controller's initial configuration (`init_config`) is missing
    /// or not backed up. A monitored controller is NeuVector's controller, or a workload listed
    /// under `[[sources.controllers]]` in `agent.toml`.
    CONTROLLER_NO_INIT_CONFIG = "controller-no-init-config", Warning, ByItself,
        "install the controller with its initial configuration in a ConfigMap, and include that \
         ConfigMap in the source";
    /// Custom resources were deleted with their CRD during the backup. They are not in the latest backup.
    KIND_VANISHED = "source-kind-vanished", Warning, ByItself,
        "if the CRD was deleted on purpose, no action is needed: the next backup will be complete \
         without it. Otherwise, restore the CRD and its custom resources from the previous \
         backup. skipped.txt in the agent's \
         state_dir lists the kind";
    /// The volume guard's bin holds the volumes of deleted PVCs. They use storage until their
    /// erasure dates, and a restore can reattach them until then.
    VOLUME_BIN = "volume-bin", Info, ByItself,
        "restore any PVC that you still need before its erasure date, which `strongroom volumes \
         list` shows";
    /// A restore set the reclaim policy of bound volumes to `Retain`, to protect their data. If
    /// their PVCs are deleted, their disks are never erased.
    VOLUMES_RETAINED = "volumes-retained", Info, ByItself,
        "when the restored workloads are running, run `strongroom volumes put-back`";
    /// The volume guard is off, and the cluster has volumes that Kubernetes erases with their
    /// PVCs. Backups do not contain the data in volumes.
    VOLUMES_UNGUARDED = "volumes-unguarded", Info, ByItself,
        "set volumeGuard.enabled in the agent's Helm chart. Without the chart, see docs/volumes.md";
}
