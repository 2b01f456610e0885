//! Finding kinds specific to NeuVector. Their subject is the source name in `agent.toml`.
//! Controller problems use the findings shared by all monitored servers.

proto_types::finding_kinds! {
    /// An encryption key in the Secret `neuvector-store-secret` has changed since the previous
    /// backup. The Secret was replaced, or was deleted and then recreated by NeuVector. NeuVector
    /// can no longer decrypt the fields that it encrypted earlier. Its admission webhooks stay down
    /// after a rolling restart if the Secret has changed since all controllers were last stopped.
    /// `strongroom history store-secret.json` lists the backups of each version. If the earlier
    /// Secret is already back, only take a backup and run `strongroom finding clear`. The fix stops
    /// admission control until you scale up again. docs/neuvector.md explains each step, and how to
    /// recover the changes since that backup.
    SECRET_REPLACED = "source-neuvector-secret-replaced", Critical, ByPerson,
        "unless you reinstalled, back up and get the Secret: `strongroom restore --cluster \
         NAME --backup NUMBER --kek kek.key --to DIR --source SOURCE --include \
         store-secret.json`. Without a volume, stopping erases all settings: afterward, restore that backup \
         with --to-neuvector, and --include newer items (`strongroom changes`). Run `kubectl \
         scale -n NAMESPACE deploy/neuvector-controller-pod --replicas 0`; with no pod left, \
         `kubectl replace --force -f DIR/store-secret.json`. Scale up, back up, and clear this \
         finding";
    /// The Secret `neuvector-store-secret`, which holds NeuVector's encryption keys, was deleted.
    /// The latest backup still contains the deleted Secret. A NeuVector controller creates a new
    /// Secret within seconds, but the new keys cannot decrypt existing fields. The fix stops
    /// admission control until you scale up again. docs/neuvector.md explains each step, and how to
    /// recover the changes since that backup.
    SECRET_DELETED = "source-neuvector-secret-deleted", Critical, ByItself,
        "save nothing in NeuVector, and back up. Get the last complete backup's Secret: \
         `strongroom restore --cluster NAME --backup NUMBER --kek kek.key --to DIR --source \
         SOURCE --include store-secret.json`. Without a volume, stopping erases all settings: \
         afterward, restore that backup with --to-neuvector, then --include newer items (`strongroom \
         changes`). Run `kubectl scale -n NAMESPACE deploy/neuvector-controller-pod --replicas \
         0`; with no pod left, `kubectl replace --force -f DIR/store-secret.json`. Scale up";
    /// The Secret `neuvector-store-secret` has the wrong encryption keys. One or more keys do not
    /// match the fields that NeuVector encrypted. If the previous backup had different keys, you
    /// can still restore those keys from the latest backup. The fix stops admission control until
    /// you scale up again. docs/neuvector.md explains each step, and how to recover the changes
    /// since that backup. If no backup has the keys, re-enter the values listed in skipped.txt in
    /// the agent's `state_dir` instead.
    SECRET_WRONG = "source-neuvector-secret-wrong", Critical, ByItself,
        "back up, and get the last complete backup's Secret (if none, re-enter the values): \
         `strongroom restore --cluster NAME --backup NUMBER --kek kek.key --to DIR --source \
         SOURCE --include store-secret.json`. Without a volume, stopping erases all settings: \
         afterward, restore that backup with --to-neuvector, then --include newer items (`strongroom \
         changes`). Run `kubectl scale -n NAMESPACE deploy/neuvector-controller-pod --replicas \
         0`; with no pod left, `kubectl replace --force -f DIR/store-secret.json`. Scale up";
    /// The Secret `neuvector-store-secret`, which holds NeuVector's encryption keys, is not in the
    /// cluster or in any backup. If NeuVector's controllers are lost, the encrypted fields cannot
    /// be recovered.
    SECRET_MISSING = "source-neuvector-secret-missing", Critical, ByItself,
        "check that `namespace` in agent.toml is NeuVector's namespace, and that the \
         controllers have the Role neuvector-binding-secret-controller, which lets them create \
         neuvector-store-secret";
    /// The agent lacks permission to read the Secret `neuvector-store-secret`, which holds
    /// NeuVector's encryption keys. New backups do not contain the current Secret.
    SECRET_UNREAD = "source-neuvector-secret-unread", Critical, ByItself,
        "grant access with `strongroom agent rbac --config agent.toml --kubeconfig ADMIN | \
         kubectl apply -f -`, where ADMIN is a cluster admin's kubeconfig";
    /// The current encryption key in the Secret `neuvector-store-secret` is shorter than 32 bytes.
    /// Running NeuVector controllers keep working, but any controller that starts exits immediately
    /// with code 254.
    SECRET_SHORT = "source-neuvector-secret-short", Critical, ByItself,
        "the data fields of neuvector-store-secret are named 1, 2 and so on, and the highest is \
         the current key. Remove that field, or add a field with the next number and 32 random \
         bytes as its value";
    /// Encrypted NeuVector fields are damaged. Their stored values were edited, or were saved while
    /// NeuVector had another store Secret. NeuVector still uses the damaged values as passwords.
    DAMAGED = "source-neuvector-damaged", Critical, ByItself,
        "fix any finding about the store Secret first. Then re-enter the values, or restore the \
         affected settings from the last complete backup with `strongroom restore --cluster NAME \
         --backup NUMBER --to-neuvector --include PATH --on-conflict overwrite`. The damaged \
         fields are listed in skipped.txt in the agent's state_dir";
    /// A NeuVector controller's admission webhook is down. The controller serves its API and its
    /// readiness port, but port 20443 refused connections for 20 seconds. By default, Kubernetes
    /// admits every pod when the webhook fails. The usual cause is a restart after the Secret
    /// `neuvector-store-secret` was replaced. skipped.txt in the agent's `state_dir` lists the
    /// controllers. The finding stays until a backup reaches every webhook, or admission control is
    /// disabled.
    WEBHOOKS_DOWN = "source-neuvector-webhooks-down", Critical, ByItself,
        "fix any finding about the store Secret first, and take a complete backup. Without a \
         volume, stopping erases all settings: restore that backup afterward with --to-neuvector. \
         Stop all controllers with `kubectl scale -n NAMESPACE deploy/neuvector-controller-pod \
         --replicas 0`. When no pod remains, scale up, so that they create new certificates. The \
         next backup checks the webhooks again, if the agent can reach port 20443. See \
         docs/neuvector.md";
    /// The agent cannot check NeuVector's admission webhook, because the path to it is blocked.
    /// Backups are not affected.
    WEBHOOKS_UNCHECKED = "source-neuvector-webhooks-unchecked", Info, ByItself,
        "to enable the check, let the agent reach the controllers' ports 20443 and 18500 through \
         any NetworkPolicy, and through the Service that `address` names";
    /// NeuVector is older than 5.4.7. It encrypts with a hard-coded key that all installations
    /// share (GHSA-h773-7gf7-9m2x), and strongroom does not restore into it.
    OLD = "source-neuvector-old", Critical, ByItself,
        "upgrade NeuVector to 5.4.7 or later. Existing backups can be restored into the \
         upgraded version";
    /// NeuVector fields are encrypted with a hard-coded key that the agent does not have. The
    /// vendor's builds use a different key than NeuVector's public source code. The fields are backed up, but their decryption was not checked.
    OTHER_BUILD = "source-neuvector-other-build", Warning, ByItself,
        "upgrade NeuVector to 5.4.7 or later, which re-encrypts these fields with the keys in the \
         Secret neuvector-store-secret";
    /// Four NeuVector exports in a row were missing configuration sections that every complete
    /// export has.
    /// This can happen when another operation holds a lock. The latest backup reuses the
    /// previous backup's copy of these sections.
    SHORT = "source-neuvector-short", Warning, ByItself,
        "run another backup. If the problem persists, search the controller logs for `lock`. \
         The affected configuration sections are listed in skipped.txt in the agent's state_dir";
    /// Four NeuVector exports in a row were missing configuration entries. NeuVector's REST API
    /// still lists these entries, so the exports are probably incomplete. After a large
    /// deletion, the API may instead be out of date. The previous backup contains the entries.
    /// If an entire configuration section is missing, the latest backup
    /// reuses the previous backup's copy.
    LOST = "source-neuvector-lost", Warning, ByItself,
        "run another backup. If the problem persists, search the controller logs for `lock`. \
         The affected configuration sections are listed in skipped.txt in the agent's state_dir";
    /// Four NeuVector exports in a row took 20 seconds or more. They may be incomplete: NeuVector
    /// waits 20 seconds for locked data, then leaves it out.
    SLOW = "source-neuvector-slow", Warning, ByItself,
        "run another backup. If your exports are always this slow, raise this source's \
         slow_seconds in agent.toml to the duration of your fastest export plus 20 seconds, so \
         that an export that waits for a lock is still detected";
    /// The agent has no NeuVector admin API key to include in backups. A full restore replaces all
    /// of NeuVector's users and API keys with those in the backup. If the backup has no admin
    /// API key and a restore fails, strongroom cannot log in to retry it. To restore single items,
    /// you would also have to supply credentials yourself.
    NO_ADMIN_KEY = "source-neuvector-no-admin-key", Warning, ByItself,
        "create a non-expiring API key with the admin role (fedAdmin on a primary cluster), and \
         set admin_key_file to its file. If admin_key_file is already set, skipped.txt in the \
         agent's state_dir explains the problem";
    /// The NeuVector admin API key expires within 30 days. After that, the copies of the key in
    /// existing backups stop working too.
    ADMIN_KEY_ENDS = "source-neuvector-admin-key-ends", Warning, ByItself,
        "create a non-expiring API key and save it in admin_key_file";
    /// No source of this agent backs up NeuVector's custom resources and CRDs. Some NeuVector
    /// rules are defined by custom resources. A restore drops such a rule if its custom resource
    /// is missing from the cluster. If you lose the custom resources, you lose their rules too.
    RESOURCES_NOT_KEPT = "source-neuvector-resources-not-kept", Warning, ByItself,
        "add a \"kubernetes\" source for the same cluster that includes neuvector.com/**, \
         CustomResourceDefinition, and the neuvector-init ConfigMap and Secret";
    /// NeuVector generated its encryption Secret, `neuvector-store-secret`, and shows an alert that
    /// asks you to back it up. The backups already contain the Secret. The alert cannot be
    /// acknowledged through the API.
    SECRET_ALERT = "source-neuvector-secret-alert", Info, ByItself,
        "to clear the alert and this finding, run: kubectl patch secret -n NAMESPACE \
         neuvector-store-secret -p '{\"data\":{\"resetByNV\":null}}'";
    /// NeuVector added an encryption key to the Secret `neuvector-store-secret`, as it does every
    /// 90 days. The latest backup contains all keys.
    SECRET_ROTATED = "source-neuvector-secret-rotated", Info, ByItself,
        "no action is needed. If you keep a separate copy of the Secret, update it: the old \
         copy cannot decrypt newly saved settings";
    /// NeuVector's policy is configured only through its console or REST API. The vendor recommends managing it with custom
    /// resources.
    NO_RESOURCES = "source-neuvector-no-resources", Info, ByItself,
        "export groups and admission rules as YAML from the NeuVector console, commit them to \
         Git, and apply them from there";
}
