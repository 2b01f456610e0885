//! Finding kinds specific to Kubernetes clusters and monitored controllers. A controller finding's
//! subject is `SOURCE/CONTROLLER`, using the names in `agent.toml`.

proto_types::finding_kinds! {
    /// The agent lacks RBAC permissions to list or watch some kinds. For kinds that it cannot list, backups
    /// keep the objects from the previous backup, and are incomplete.
    FORBIDDEN = "source-forbidden", Critical, ByItself,
        "grant the missing permissions with `strongroom agent rbac --config agent.toml \
         --kubeconfig ADMIN | kubectl apply -f -`. skipped.txt in the agent's state_dir lists \
         each verb and resource";
    /// The server behind a Kubernetes API does not answer, usually an aggregated API server or a conversion webhook.
    /// Backups keep its objects from the previous backup, and are incomplete.
    API_UNAVAILABLE = "source-api-unavailable", Critical, ByItself,
        "`kubectl get apiservices` shows which API is unavailable, and skipped.txt in the agent's state_dir names the group and \
         the cause. Repair its server or webhook, delete the APIService if it is obsolete, or add the group to `exclude` in \
         agent.toml";
    /// A resource kind that was in the previous backup is no longer backed up. An entry in
    /// `exclude` in `agent.toml`, such as `ingress`, can name a namespace or a kind. No namespace
    /// has that name, so the agent now skips all objects of that kind.
    KIND_EXCLUDED = "source-kind-excluded", Warning, ByPerson,
        "the agent's log names the word and the kind. If you meant a namespace, write `*/*/NAME/**` instead. Then run \
         `strongroom finding clear`";
    /// No pod of a monitored controller has been ready for 15 seconds, although replicas are
    /// desired. Scaling to zero counts as maintenance and raises no finding. The agent monitors the
    /// workloads listed under `[[sources.controllers]]` in `agent.toml`, and the controller of each
    /// NeuVector source.
    CONTROLLER_STOPPED = "controller-stopped", Critical, ByItself,
        "run `kubectl describe pod` to find out why its pods are not ready. Its objects remain in \
         the backups";
    /// A monitored application, such as NeuVector, restarted and lost its Kubernetes objects.
    /// The backup named in the finding contains the missing objects. The agent restores them
    /// automatically only if you have set `auto_restore = "on_empty"`. The agent monitors the
    /// workloads listed under `[[sources.controllers]]` in `agent.toml`, and the controller of each
    /// NeuVector source.
    CONTROLLER_EMPTY = "controller-empty", Critical, ByItself,
        "restore the objects from that backup with `strongroom restore --to-kubernetes --point \
         ID`. To restore them automatically, set auto_restore = \"on_empty\"";
    /// Kubernetes objects that a monitored controller managed in the last seven days are
    /// missing. The agent started
    /// with an empty `state_dir`, so it cannot tell whether the objects were deleted on purpose. It
    /// does not restore them automatically, even if you have set `auto_restore = "on_empty"`. The
    /// agent monitors the workloads listed under `[[sources.controllers]]` in `agent.toml`, and the
    /// controller of each NeuVector source.
    CONTROLLER_IN_DOUBT = "controller-in-doubt", Warning, ByPerson,
        "if you need the objects, restore the last backup that contains them with `strongroom \
         restore --to-kubernetes --point ID`. Then run `strongroom finding clear`";
    /// A monitored controller restarted, the objects that it manages were gone, and restoring
    /// them failed. The
    /// agent tries to restore the objects because you set `auto_restore = "on_empty"`. The agent
    /// monitors the workloads listed under `[[sources.controllers]]` in `agent.toml`, and the
    /// controller of each NeuVector source.
    CONTROLLER_RESTORE_FAILED = "controller-restore-failed", Critical, ByItself,
        "see unrestored.txt in the agent's state_dir for the cause. The agent keeps retrying; to \
         restore manually, run `strongroom restore --to-kubernetes`";
    /// A monitored controller restarted, the objects that it manages were gone, and the agent
    /// restored them. The agent did this because you set `auto_restore = "on_empty"`. The state
    /// that was overwritten is saved in the backup shown in this finding or, for a NeuVector
    /// source, in a file in `state_dir`. The agent monitors the workloads listed under
    /// `[[sources.controllers]]` in `agent.toml`, and the controller of each NeuVector source.
    CONTROLLER_RESTORED = "controller-restored", Warning or Critical "if some objects could not be restored", ByPerson,
        "find out why the controller lost its objects, check that it works, then run `strongroom \
         finding clear`";
    /// The Deployment or StatefulSet of a monitored controller has been missing from the cluster
    /// for 15 seconds. The agent monitors the workloads listed under `[[sources.controllers]]` in
    /// `agent.toml`, and the controller of each NeuVector source.
    CONTROLLER_MISSING = "controller-missing", Warning, ByItself,
        "reinstall the controller, or correct or remove its [[sources.controllers]] table";
    /// The Secret that decrypts a monitored controller's data (`key_secret`) is not in any backup.
    /// Without that Secret, a backup of the data cannot be decrypted. The agent monitors the
    /// workloads listed under `[[sources.controllers]]` in `agent.toml`, and the controller of each
    /// NeuVector source.
    CONTROLLER_KEY_SECRET_NOT_KEPT = "controller-key-secret-not-kept", Warning, ByItself,
        "check that the Secret exists and include it in the source, preferably in `keys`";
    /// A monitored controller has fewer than three desired replicas. If it keeps its state only in
    /// its pods, a node failure can destroy that state. The agent monitors the workloads listed
    /// under `[[sources.controllers]]` in `agent.toml`, and the controller of each NeuVector
    /// source.
    CONTROLLER_FEW_REPLICAS = "controller-few-replicas", Warning, ByItself,
        "scale the controller to at least three replicas on different nodes";
    /// All replicas of a monitored controller run on one node. If the controller keeps its state
    /// only in its pods, that state is lost when the node fails. The agent monitors the workloads
    /// listed under `[[sources.controllers]]` in `agent.toml`, and the controller of each NeuVector
    /// source.
    CONTROLLER_ON_ONE_NODE = "controller-on-one-node", Warning, ByItself,
        "add nodes, or add pod anti-affinity by hostname";
    /// No scheduling rule spreads a monitored controller's replicas across nodes. One node failure
    /// could stop all of them. The agent monitors the workloads listed under
    /// `[[sources.controllers]]` in `agent.toml`, and the controller of each NeuVector source.
    CONTROLLER_NOT_SPREAD = "controller-not-spread", Warning, ByItself,
        "add pod anti-affinity by hostname, or topology spread constraints";
    /// A monitored controller has no persistent volume. Its state is lost when all replicas stop.
    /// The agent monitors the workloads listed under `[[sources.controllers]]` in `agent.toml`, and
    /// the controller of each NeuVector source.
    CONTROLLER_NO_VOLUME = "controller-no-volume", Warning, ByItself,
        "configure persistent storage for the controller. For NeuVector, you can instead set \
         auto_restore = \"on_empty\" on its source";
    /// The ConfigMap with a monitored controller's initial configuration (`init_config`) is missing
    /// or not backed up. The agent monitors the workloads listed under `[[sources.controllers]]` in
    /// `agent.toml`, and the controller of each NeuVector source.
    CONTROLLER_NO_INIT_CONFIG = "controller-no-init-config", Warning, ByItself,
        "install the controller with its initial configuration in a ConfigMap, and include that \
         ConfigMap in the source";
    /// Custom resources were deleted with their CRD during the backup. They are not in the latest backup.
    KIND_VANISHED = "source-kind-vanished", Warning, ByItself,
        "if the CRD was deleted on purpose, no action is needed: the next backup will be complete \
         without it. Otherwise, restore it from the previous backup. skipped.txt in the agent's \
         state_dir lists the kind";
}
