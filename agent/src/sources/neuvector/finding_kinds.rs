//! What is told of a NeuVector alone. The subject is its source's name in `agent.toml`. Of its controllers the same is
//! told as of any that are watched over.

proto_types::finding_kinds! {
    /// NeuVector's store Secret has other bytes under the number of a key than the last point had. It was deleted and
    /// NeuVector made a new one, or somebody replaced it. What was sealed before does not open any more, and at the next
    /// start of a controller the webhooks of admission control stay down.
    SECRET_REPLACED = "source-neuvector-secret-replaced", Critical, ByPerson,
        "before any controller starts, and before anybody saves a setting, put the old one back: `strongroom backup \
         history store-secret.json --cluster NAME --kek kek.key` prints the command that writes each version, and `kubectl \
         replace -f` takes that of before this finding. Then, or if NeuVector was installed anew, `strongroom finding clear`";
    /// NeuVector's store Secret is gone. The newest point has that of the one before. A controller makes a new one
    /// within seconds, which opens nothing.
    SECRET_DELETED = "source-neuvector-secret-deleted", Critical, ByItself,
        "put it back before any controller starts: `strongroom restore --cluster NAME --kek kek.key --to DIR --source \
         SOURCE --include store-secret.json`, then `kubectl create -f DIR/store-secret.json`";
    /// NeuVector's store Secret, or one of its keys, opens none of the fields that it should. Where the last point had
    /// other keys, the newest has those.
    SECRET_WRONG = "source-neuvector-secret-wrong", Critical, ByItself,
        "put back the store-secret.json of the last proved point, and save nothing in NeuVector until then; if there is \
         none, type in again what skipped.txt in the agent's state_dir names";
    /// NeuVector has no store Secret, and no point has one. Its sealed fields are lost with its controllers.
    SECRET_MISSING = "source-neuvector-secret-missing", Critical, ByItself,
        "see that `namespace` in agent.toml is NeuVector's, and that its controllers have the Role \
         neuvector-binding-secret-controller, by which they make neuvector-store-secret";
    /// The agent may not read NeuVector's store Secret. It is in no point that was made since.
    SECRET_UNREAD = "source-neuvector-secret-unread", Critical, ByItself,
        "`strongroom agent rbac --config agent.toml --kubeconfig ADMIN | kubectl apply -f -` grants it";
    /// The current key of NeuVector's store Secret has fewer than 32 bytes. Controllers that run go on; each that starts
    /// ends at once with 254.
    SECRET_SHORT = "source-neuvector-secret-short", Critical, ByItself,
        "remove that key from neuvector-store-secret, or add 32 random bytes under the next number";
    /// Sealed fields of NeuVector are of no use. They were sealed twice while the store Secret was another, or changed.
    /// NeuVector uses them as passwords all the same.
    DAMAGED = "source-neuvector-damaged", Critical, ByItself,
        "skipped.txt in the agent's state_dir names them: restore those keys from the last proved point with \
         --to-neuvector --include, or type them in again";
    /// NeuVector is older than 5.4.7. It seals under a key that is the same everywhere (GHSA-h773-7gf7-9m2x), and
    /// nothing is restored into it.
    OLD = "source-neuvector-old", Critical, ByItself,
        "upgrade it to 5.4.7 or later; its points can be restored into that";
    /// Fields of NeuVector are under the fixed key of the vendor's own build, which the agent does not know. They are
    /// kept, and nobody has seen that they open.
    OTHER_BUILD = "source-neuvector-other-build", Warning, ByItself,
        "upgrade NeuVector to 5.4.7 or later, which seals them anew under its store Secret";
    /// Four exports of NeuVector lacked endpoints that always have a key, as when a lock is held elsewhere. The newest
    /// point has those as the one before.
    SHORT = "source-neuvector-short", Warning, ByItself,
        "back up again; if it stays, look for `lock` in the controllers' logs. skipped.txt in the agent's state_dir names \
         the endpoints";
    /// Four exports of NeuVector lacked keys that the last point has and that its REST lists still show. Just after
    /// large deletions the lists lag. An endpoint that is missing altogether the newest point has as the one before.
    LOST = "source-neuvector-lost", Warning, ByItself,
        "back up again; if it stays, look for `lock` in the controllers' logs. skipped.txt in the agent's state_dir names \
         the endpoints";
    /// Four exports of NeuVector took 20 seconds or more. So long a controller waits for a lock before it leaves out
    /// what that guards.
    SLOW = "source-neuvector-slow", Warning, ByItself,
        "back up again; if its exports always take so long, set slow_seconds to 20 more than the fastest";
    /// The agent knows no API key of NeuVector that is in the export and may import. An import replaces all users and
    /// keys, so one that fails half way could not be repeated, and no part could be restored by the point alone.
    NO_ADMIN_KEY = "source-neuvector-no-admin-key", Warning, ByItself,
        "make an API key of the role admin (on a primary: fedAdmin) that does not end, and name its file as \
         admin_key_file; skipped.txt in the agent's state_dir says what is wrong with one that is named";
    /// The admin's API key of NeuVector ends within 30 days. From then on it is of no use in any point.
    ADMIN_KEY_ENDS = "source-neuvector-admin-key-ends", Warning, ByItself,
        "make one that does not end, and put it into admin_key_file";
    /// No source of this agent takes NeuVector's custom resources and their definitions. An import removes the policy
    /// of those that are not in the cluster.
    RESOURCES_NOT_KEPT = "source-neuvector-resources-not-kept", Warning, ByItself,
        "add a source of kind \"kubernetes\" for the same cluster that includes neuvector.com/** and \
         CustomResourceDefinition, and the ConfigMap and Secret neuvector-init";
    /// NeuVector made its store Secret itself, and shows an alert that asks for a backup of it. It is in the points.
    /// The alert cannot be accepted by the API.
    SECRET_ALERT = "source-neuvector-secret-alert", Info, ByItself,
        "the alert and this go with: kubectl patch secret -n NAMESPACE neuvector-store-secret -p \
         '{\"data\":{\"resetByNV\":null}}'";
    /// NeuVector added a key to its store Secret, as it does every 90 days. The newest point has all keys.
    SECRET_ROTATED = "source-neuvector-secret-rotated", Info, ByItself,
        "nothing, unless you keep a copy of the Secret elsewhere: that does not open what is saved from now on";
    /// NeuVector's policy was made by hand, and none of it by custom resources, as its vendor advises.
    NO_RESOURCES = "source-neuvector-no-resources", Info, ByItself,
        "export groups and admission rules as YAML in NeuVector's console, keep them in Git, and apply them from there";
}
