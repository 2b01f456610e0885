//! What is told of Kubernetes clusters alone, and of the controllers that a policy names. The subject of those is
//! `SOURCE/CONTROLLER`, as `agent.toml` calls them.

proto_types::finding_kinds! {
    /// The agent's account may not list or watch some kinds of objects. Points have what they cannot list as
    /// the one before did, and are not proved complete.
    FORBIDDEN = "source-forbidden", Critical, ByItself,
        "`strongroom agent rbac --config agent.toml --kubeconfig ADMIN | kubectl apply -f -` grants what is missing; \
         skipped.txt in the agent's state_dir names verb and resource";
    /// The server behind a Kubernetes API does not answer, usually an aggregated API server or a conversion webhook.
    /// Backups keep its objects from the previous backup, and are incomplete.
    API_UNAVAILABLE = "source-api-unavailable", Critical, ByItself,
        "`kubectl get apiservices` shows which API is unavailable, and skipped.txt in the agent's state_dir names the group and \
         the cause. Repair its server or webhook, delete the APIService if it is obsolete, or add the group to `exclude` in \
         agent.toml";
    /// A kind that the previous backup contains is no longer backed up. A lowercase word in `exclude`, such as `ingress`, is
    /// a kubectl name of that kind, and no namespace has that name.
    KIND_EXCLUDED = "source-kind-excluded", Warning, ByPerson,
        "the agent's log names the word and the kind. If you meant a namespace, write `*/*/NAME/**` instead. Then run \
         `strongroom finding clear`";
    /// No pod of a watched controller has been ready for 15 seconds, although some are desired. Its objects
    /// are in the points. Scaled to zero is maintenance, and no finding.
    CONTROLLER_STOPPED = "controller-stopped", Critical, ByItself,
        "see why its pods do not run (`kubectl describe pod`); its objects are in the recovery points, whatever happens to \
         the cluster";
    /// A watched controller runs again, and its objects are gone, but for what a fresh installation makes
    /// by itself. The point that the finding names holds them.
    CONTROLLER_EMPTY = "controller-empty", Critical, ByItself,
        "`strongroom restore --to-kubernetes --point` with that point brings them back; auto_restore = \"on_empty\" lets the \
         agent do it";
    /// A watched controller lacks objects that it had in the last seven days, and the agent has no notes of why. It began
    /// on an empty volume. Somebody may have taken them away, so it restores nothing by itself.
    CONTROLLER_IN_DOUBT = "controller-in-doubt", Warning, ByPerson,
        "if they are wanted, `strongroom restore --to-kubernetes --point` with the last point that holds them; then \
         `strongroom finding clear`";
    /// The agent tried to restore a controller's objects, and could not restore all of them. It tries again.
    CONTROLLER_RESTORE_FAILED = "controller-restore-failed", Critical, ByItself,
        "unrestored.txt in the agent's state_dir says why; it tries again, and `strongroom restore --to-kubernetes` does the \
         same by hand";
    /// A controller came back without its objects, and the agent restored them. What was there before is in
    /// the point that the finding names.
    CONTROLLER_RESTORED = "controller-restored", Warning or Critical "where some could not be restored", ByPerson,
        "find out what emptied it, check that it works, then `strongroom finding clear`";
    /// A Deployment or StatefulSet that `agent.toml` names has not been in the cluster for 15 seconds.
    CONTROLLER_MISSING = "controller-missing", Warning, ByItself,
        "install it again, or correct or remove its [[sources.controllers]] table";
    /// The Secret that opens a controller's data is in no point. A backup of that data could not be opened.
    CONTROLLER_KEY_SECRET_NOT_KEPT = "controller-key-secret-not-kept", Warning, ByItself,
        "let the source take that Secret, best by its `keys`, and see that it exists";
    /// Fewer than three replicas of a controller are desired. Its state does not outlive a node.
    CONTROLLER_FEW_REPLICAS = "controller-few-replicas", Warning, ByItself,
        "scale it to three or more, on different nodes";
    /// All replicas of a controller run on one node. Its state is lost with that.
    CONTROLLER_ON_ONE_NODE = "controller-on-one-node", Warning, ByItself,
        "add nodes, or a pod anti-affinity by host name";
    /// Nothing keeps a controller's replicas on different nodes.
    CONTROLLER_NOT_SPREAD = "controller-not-spread", Warning, ByItself,
        "give it a pod anti-affinity by host name, or topology spread constraints";
    /// A controller has no persistent volume. When all replicas stop, its own state is gone.
    CONTROLLER_NO_VOLUME = "controller-no-volume", Warning, ByItself,
        "configure persistent storage for it; for NeuVector auto_restore = \"on_empty\" of its source does as well";
    /// The ConfigMap that a controller is set up from is not there, or not among what is backed up.
    CONTROLLER_NO_INIT_CONFIG = "controller-no-init-config", Warning, ByItself,
        "install it with its initial configuration in a ConfigMap, and let the source take it";
    /// Kinds of objects went away with their definition while they were read. They are not in the newest
    /// point.
    KIND_VANISHED = "source-kind-vanished", Warning, ByItself,
        "nothing, if the definition was deleted on purpose: the next point is whole without it. Else restore it from the \
         point before; skipped.txt in the agent's state_dir names the kind";
}
