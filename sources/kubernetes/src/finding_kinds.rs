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
    /// A kind that the previous backup contains is no longer backed up. An entry in `exclude`, such as `ingress`,
    /// matches no namespace, so it was treated as a resource kind. All objects of that kind are now skipped.
    KIND_EXCLUDED = "source-kind-excluded", Warning, ByPerson,
        "the agent's log names the word and the kind. If you meant a namespace, write `*/*/NAME/**` instead. Then run \
         `strongroom finding clear`";
    /// No pod of a watched controller has been ready for 15 seconds, although replicas are desired. Its
    /// objects remain in the backups. Scaling to zero counts as maintenance and raises no finding.
    CONTROLLER_STOPPED = "controller-stopped", Critical, ByItself,
        "run `kubectl describe pod` to find out why its pods are not ready. Its objects remain in \
         the backups";
    /// A watched controller is running again, but has only the objects of a fresh installation. The backup
    /// named in the finding contains the missing objects.
    CONTROLLER_EMPTY = "controller-empty", Critical, ByItself,
        "restore the objects from that backup with `strongroom restore --to-kubernetes --point \
         ID`. To restore them automatically, set auto_restore = \"on_empty\"";
    /// A watched controller lacks objects that it had in the last seven days, and the agent has no record
    /// of why. The agent started on an empty volume. The deletion may have been intended, so it does not
    /// restore them automatically.
    CONTROLLER_IN_DOUBT = "controller-in-doubt", Warning, ByPerson,
        "if you need the objects, restore the last backup that contains them with `strongroom \
         restore --to-kubernetes --point ID`. Then run `strongroom finding clear`";
    /// A controller that the agent protects, such as NeuVector, restarted without its objects.
    /// The agent's automatic restore of them failed, and it keeps retrying.
    CONTROLLER_RESTORE_FAILED = "controller-restore-failed", Critical, ByItself,
        "see unrestored.txt in the agent's state_dir for the cause. The agent keeps retrying; to \
         restore manually, run `strongroom restore --to-kubernetes`";
    /// A controller restarted without its objects, and the agent restored them. The finding names the
    /// backup that contains the state before the restore.
    CONTROLLER_RESTORED = "controller-restored", Warning or Critical "if some objects could not be restored", ByPerson,
        "find out why the controller lost its objects, check that it works, then run `strongroom \
         finding clear`";
    /// A Deployment or StatefulSet named in `agent.toml` has been missing from the cluster for 15 seconds.
    CONTROLLER_MISSING = "controller-missing", Warning, ByItself,
        "reinstall the controller, or correct or remove its [[sources.controllers]] table";
    /// The Secret that decrypts a controller's data is not in any backup. Without it, a backup of that data
    /// cannot be decrypted.
    CONTROLLER_KEY_SECRET_NOT_KEPT = "controller-key-secret-not-kept", Warning, ByItself,
        "check that the Secret exists and include it in the source, preferably in `keys`";
    /// A controller has fewer than three desired replicas. Its state will not survive a node failure.
    CONTROLLER_FEW_REPLICAS = "controller-few-replicas", Warning, ByItself,
        "scale the controller to at least three replicas on different nodes";
    /// All replicas of a controller run on one node. Its state is lost if that node fails.
    CONTROLLER_ON_ONE_NODE = "controller-on-one-node", Warning, ByItself,
        "add nodes, or add pod anti-affinity by hostname";
    /// No scheduling rule spreads a controller's replicas across nodes.
    CONTROLLER_NOT_SPREAD = "controller-not-spread", Warning, ByItself,
        "add pod anti-affinity by hostname, or topology spread constraints";
    /// A controller has no persistent volume. Its state is lost when all replicas stop.
    CONTROLLER_NO_VOLUME = "controller-no-volume", Warning, ByItself,
        "configure persistent storage for the controller. For NeuVector, you can instead set \
         auto_restore = \"on_empty\" on its source";
    /// The ConfigMap with a controller's initial configuration is missing or not backed up.
    CONTROLLER_NO_INIT_CONFIG = "controller-no-init-config", Warning, ByItself,
        "install the controller with its initial configuration in a ConfigMap, and include that \
         ConfigMap in the source";
    /// Custom resources were deleted with their CRD during the backup. They are not in the latest backup.
    KIND_VANISHED = "source-kind-vanished", Warning, ByItself,
        "if the CRD was deleted on purpose, no action is needed: the next backup will be complete \
         without it. Otherwise, restore it from the previous backup. skipped.txt in the agent's \
         state_dir lists the kind";
}
