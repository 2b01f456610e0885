//! Compiles only if every path, field, variant and method of the released SDK still exists.
//!
//! The list includes the types of other packages that appear in the SDK's signatures. Never remove
//! an entry: when an item moves, re-export it at its released path.

#![allow(dead_code, elided_lifetimes_in_paths, unused_imports)]

use client::files::age_file::KeyPrompt;
use client::restore::{RestoreObserver, UndoObserver};
use client::server::fleet_recovery::{RecoveryPrompt, RecoveryTarget};
use client::{Client, Error, Observer, ProgressIndicator, Session};

/// Uses each item of a list of `module: Item {fields} [variants] (methods) Item ...;`.
macro_rules! use_all {
    ($($($module:ident)::+: $(
        $item:ident $({$($field:ident)*})? $([$($variant:ident)*])? $(($($method:ident)*))?
    )*;)*) => {$(
        const _: fn() = || {
            use $(::$module)+::{$($item),*};
            $(
                $($(let _ = |value: &$item| { let _ = &value.$field; };)*)?
                $($(let _ = |value: &$item| matches!(value, $item::$variant { .. });)*)?
                $($(let _ = $item::$method;)*)?
            )*
        };
    )*};
}

#[rustfmt::skip]
use_all! {
    client: Client (plan_grant plan_revocation plan_sync apply_access_plan list_access has_access
        init_access plan_signer add_signer remove_signer register_personal_key audit_events
        verify_audit export_audit authority_status rotate_authority retire_authority browse changes
        diff_backups export_backup item_history hold_backup list_holds list_backups resolve_backup
        get_backup verify_clusters per_coordinator_clients with_session connection config session
        observer root_pin require_trusted remember_coordinators show_cluster list_cluster_tokens
        revoke_token register_cluster list_clusters revoke_cluster pending_agents decide_enrollment
        rotate_cluster_key pin_signing_key approve_lineage label_cluster find_agent_drill
        list_drills run_restore_drill list_erasures delete_cluster list_findings clear_finding
        confirm_time set_bundle_location bundle_location describe_keys record_attestation
        rotate_recovery_key finish_recovery_rotation brief_status full_status complete_status
        clusters select_clusters holds enrollments key_status authority select_nodes scrub_node
        list_nodes add_node promote_node remove_node abandon_membership_change move_node
        transfer_leader create_join_token preview_change pending_changes decide_change
        set_change_delay show_policies report restore abandon_snapshot_restore restore_snapshot
        save_snapshot fleet_status create_task task wait_for_task list_tasks cancel_task revoke_user
        limit_user list_users audit_events_without_reads rotate_recovery_key_for inspect_access
        confirm_access_review init_access_at_login reset_sso_user deleted_namespaces
        test_notifications preview_time require_quorum require_no_emptied_source cluster_timeline
        restore_agent_keys undo) Config {coordinators pins tls met port_forward} (load user
        chain_above) Error (io and_remedy during found_in_file code message is_cancelled remedy
        from_api caused_by with_writes writes found_in_bucket detail cli_message cli_remedy)
        Observer ProgressIndicator ProgressUnit [Bytes Items] ReadLeases (release_all) Result
        Selector Session (personal_key_path personal_key_file save_personal_key new with_time_zone
        with_observer read_leases time_zone set_interrupt_message env observer operator_dir connect
        connect_with last_connection sync_authority renew_if_due repository with_undo_directory
        with_vault_seal with_identities identities undo_directory with_bucket bucket adapt_advice)
        detail;
    client::access: AccessChangeView {granted revoked removed_signer shared pending replaced_keys}
        AccessKeys {personal recovery} AccessListView {signers grants pending review} AccessPlan
        {grants} (lockout_warning) AccessReviewView {reason users clusters} AgentState [Applied
        Backfilling Pending Offline Unsupported Diverged UnverifiedKey] (describe) ClusterChoice
        [Named Matching] GrantView {user fingerprint is_current_key selectors clusters without_keys
        unsigned has_new_key} LoadedRecoveryKey PendingCluster {cluster state} PlannedGrant {key}
        (added) SignerPlan {key} SignersView {signers} UserKey {user is_confirmed} (fingerprint
        confirm require_confirmed) UserKeyView {user fingerprint};
    client::access::audit: AuditExportView AuditFilter AuditVerificationView NodeAuditView
        ProblemView verify_file;
    client::access::audit::entry: ActorView AuditPositionView EntryView SubjectView non_empty;
    client::access::audit::file: AuditFileSummary list read refuse_existing;
    client::access::authority: AuthorityRotatedView AuthorityStatusView PreviousCaClientView;
    client::access::enrollment: EnrolledOperator operator;
    client::access::keys: AttestationView AttestedView ClusterKeyView FleetKeyStatusView
        KeyRotatedView PendingRewrapView PreviousKeyView RecoveryPubView RewrapResultView
        RotationOptions SharesView attest;
    client::access::keys::recover: KeyRecoveryView RecoveredPointView recover_keys;
    client::access::keys::split: NewShares ShareHolders (parse get) SplitOptions split_key
        split_key_for;
    client::access::keys::verify: KeyVerifyView verify_key;
    client::access::login: LoginMethod LoginOptions LoginView login;
    client::access::login::sso: SignInPage [Browser Device] SignInPrompt SsoFlow [Browser Device
        PreferDevice] SsoOptions {profile flow prompt} SsoProfileView {profile issuer}
        SsoSessionView {identity expires cluster_limit};
    client::access::tokens::bulk: BulkEnrollView ClusterListEntry enroll_clusters;
    client::access::tokens::clusters: ClusterTokenView TokenRevokedView parse_token_id;
    client::access::tokens::enroll: EnrollToken TokenKind;
    client::access::tokens::issuer: EnrollTokenIssuer EnrollTokenSpec TokenView;
    client::access::tokens::join: JoinToken;
    client::access::tokens::profile: SsoProfile {fleet root recovery coordinators} (to_text
        from_text);
    client::access::users: OperatorView SsoUserResetView {operator reset} UserLimitView
        UserRevokedView;
    client::agent_pod: AgentPodConfig (load) run;
    client::agent_rbac: RbacOptions {kubeconfig source name namespace restore all_kinds} objects;
    client::archive: flaw_to_error is_within open;
    client::audit: AuditExportView {file entries head} AuditFilter {since until actor act cluster
        refused} AuditVerificationView {verdict file head missing nodes continues} NodeAuditView
        {node_id verdict head segments problems} ProblemView {first last what} verify_file;
    client::audit::entry: ActorView {kind name role certificate_sha256 via_node_id cluster}
        AuditPositionView {number hash} EntryView {number time time_ms log_index actor act subject
        outcome code count hash} (of of_entry without_names entry actor_label subject_label result)
        SubjectView {cluster_id cluster sequence node_id text} non_empty;
    client::audit::file: AuditFileSummary {head} list read refuse_existing;
    client::authority: AuthorityRotatedView {number root root_stays} AuthorityStatusView {number
        root ends overlaps since left} PreviousCaClientView {kind name};
    client::backup: ApiServerOptions {source namespace include_secrets} BackupApiServer {backup
        committed kubeconfig} (start serve) BackupBrowser (id entries entry warn close read
        read_pair search item_restore_args folder_restore_args trust diff_pair usual_target_flag)
        BackupList {backups revoked_clusters} BackupLocation [Fleet File] BackupOptions {limit_rate
        full} BackupRef {cluster sequence} (parse) BackupReport {backup incomplete unconfirmed}
        BucketReader (open url fleet require_complete list_objects read_object) BundleView {id kind
        bytes holders in_bucket in_log} BurstView {cluster old_point new_point first_at last_at
        after said} ChangeView {path kind change point at after said attribution told}
        ChangesRequest {clusters selector since until items all lines} ChangesView {since until
        groups left_out clusters incomplete deleted_namespaces} ClusterChangesView {cluster
        newest_at origin late_sources notes unread error is_quiet} ClusterSearchView {cluster points
        matches origin notes unread error} ClusterVerification {cluster point result report error}
        DeletedNamespace {source name held last_backup deleted is_time_exact is_recreated
        has_other_sources} DiffOptions {brief full} DiffRequest {old new items labels lines}
        DiffView {old new trust old_trust notes diff} ErrorView {code message} ExportView {point
        file bytes bundles} ExportedView {point file bytes bundles proved committed_known committed
        committed_ms committed_local} FindRequest {names items clusters selector limit key_args}
        FindView {items total clusters incomplete unmatched} FoundItem {cluster source path kind
        state periods last_point command restore_args caveat id is_namespace} GroupView {source home
        clusters changes} HistoryRequest {object cluster from items labels lines key_args}
        HistoryView {cluster points gaps items unread} HoldView {point until by finding}
        IncompleteView {point proved committed committed_ms lacks} ItemDiff {rendered has_secrets}
        ItemFilter {namespace source} (is_empty) ItemHistory {source path states} ItemId (new parse
        name) ItemText {text extension has_secrets unavailable} ItemVersionView {change first_point
        last_point since or_earlier after since_local size command restore_args caveat attribution
        told contents_args} ListOptions {cluster selector limit stale} MissingBundleView {id kind
        bytes what} NameFilter {pattern kinds only_deleted} NamespaceDeletionView {cluster name id
        at at_local objects last_point restore_args} OfflineExportRequest {point cluster at all out}
        OfflineView {data_dir node_id fleet fleet_id last_index committed_index log_time log_time_ms
        freshness problems exported incomplete log_time_local failed} PeriodView {first_point
        last_point first_seen last_seen deleted first_seen_local deleted_local} PointKey
        (from_personal_key missing) PointView {point cluster cluster_id sequence committed
        committed_ms taken taken_ms epoch lineage proved proofs items logical_bytes added_bytes
        unchanged full manifest base_manifest key_bundle wraps absent_bundles bucket_bundles
        bucket_seen log_index safety_file bundles unreadable_bundles} (backup_type status condition
        is_bucket_unchecked) ProofView {source state reason} Repository [Fleet Bucket] (changes
        diff_backups find export_backup clusters list_backups verify_clusters) SearchResult {entries
        unsearched} ShowOptions {key items labels} ShowView {point trust contents damage}
        TimeArgument TreeEntry {id folders name kind size is_key} TrustView {origin signer_replaced
        signer freshness newer_seen safety_file lost withheld} (of warn warn_of_problems summary)
        UnreadView {point reason} VerifyOutcome [Intact Unchecked Damaged] VerifySummary {intact
        damaged unchecked decrypted clusters} (names) VerifyView {point decrypted proved report}
        export_offline gaps_note history request_backup show status_word verify;
    client::backup::formats::archive: flaw_to_error is_within open;
    client::backup::formats::neuvector: key_filter open require_intact warn_if_incomplete;
    client::backup::formats::neuvector::convert: NeuVectorWriteView join split;
    client::backup::formats::neuvector::diff: ExportDiffView FieldChangeView KeyChangeView
        diff_exports;
    client::backup::formats::vault: ConfigItemChange VaultDiffView VaultPathChange diff
        not_found_error;
    client::bootstrap_from_snapshot: DEFAULT_ADMIN_NAME free_name require_lost seed;
    client::bulk_enrollment: BulkEnrollView {cluster state token file expires} ClusterListEntry
        {name labels} enroll_clusters;
    client::cluster_detail: ClusterDetailView {status recent_points sources policy holds findings
        needs stale now clock_warning} ClusterPolicyView {file time_zone verdict};
    client::cluster_tokens: ClusterTokenView {id cluster auto_approve uses_left labels expires
        expires_ms} TokenRevokedView {id enrolled_clusters} parse_token_id;
    client::clusters: AgentView {version last_seen silent_ms stopped} ApprovedView {cluster
        signing_key fingerprint approved} ClusterLabelView {cluster labels change diff}
        ClusterRevokedView {cluster revoked} ClusterView {name cluster_id labels signing_key
        signing_key_fingerprint kube_system_uid epoch head_sequence head_manifest registered revoked
        agent protection verdict} (state rpo_ms agent_has_stopped last_seen) EnrollmentDecisionView
        {cluster_id approved} PendingAgentView {name cluster_id labels signing_key_fingerprint
        kube_system_uid since since_ms token rejected} PinnedView {cluster signing_key fingerprint}
        RotatableKey [Cluster Data] RotationRequestView {cluster key order done};
    client::config: Config FILE UserIdentity {name role expires} (is_sso require_unexpired);
    client::config_file: read;
    client::coordinator_files: CONFIG CoordinatorFiles {node_id name data_dir listen metrics_listen
        join fleet fleet_name recovery members root certificate key authority authority_key sealed
        admin policy settings} (write) NODE_KEY TLS advertised_address parse_reachable_address;
    client::coordinator_pod: Pod PodConfig (load pod) check prepare supervise;
    client::datetime: TimeArgument {time description} TimeArgumentUsage [AsOf Since Until Deadline]
        age duration format_millis local local_now parse_duration_ms parse_time rfc3339
        rfc3339_to_local seconds;
    client::detail: BUCKET_URL CAUSE CONFIG_SECTION OPTIONS OS_ERROR SSO_SESSION_ENDED
        SUGGESTED_BACKUP UNCHANGED UNREADABLE_SOURCE;
    client::discovery: SourceDiscoveryView {applications} discover_sources;
    client::drill: DrillObjects {held_back unchanged skipped failed readiness} DrillRecordView
        {point passed depth items duration_ms error} RestoreDrillRequest {backup source connection
        into_cluster allow_workloads wait_timeout} RestoreDrillView {drill target objects}
        (require_passed);
    client::enroll_token: EnrollToken {kind fleet root recovery coordinators} (generate secret hash
        id to_text from_text) TokenKind [Agent Operator Agents];
    client::enroll_token_issuer: EnrollTokenIssuer (connect new issue issue_limited client
        sso_profile) EnrollTokenSpec {cluster operator role labels again count ttl_ms auto_approve}
        TokenView {token id cluster cluster_id operator cluster_limit command expires expires_ms}
        (DIR_ARGUMENT);
    client::enrollment: AgentEnrollOptions {name kube_system_uid keys metrics_listen wait} CONFIG
        EnrolledAgent {cluster cluster_id fleet config signing_key_fingerprint again}
        EnrolledOperator {name role fleet operator_dir again} STATE agent operator;
    client::erasure: ErasedView {cluster cluster_id act erased requested_by approved_by complete
        nodes objects_left copies} KeyCopyView {what entry time by of} NodeErasureView {node_id
        state since};
    client::files::age_file: KeyPrompt;
    client::files::identities: Identities (from_files from_home load);
    client::files::recipients: Holder (parse name);
    client::findings: FindingKey {kind cluster node subject} FindingView {severity kind cluster
        node_id subject since since_ms message remedy held_points} (scope name is_data_loss);
    client::fleet: BundleLocationView {home settled bucket bundles bytes in_bucket bytes_in_bucket
        bucket_seen on_disks objects_to_delete objects_kept_for_snapshots bytes_kept_for_snapshots}
        ConfirmedView {was_frozen log_time log_time_ms} TimePreview {log_time confirmed_time
        expiring_holds pruned_backups};
    client::fleet::cluster_detail: ClusterDetailView ClusterPolicyView;
    client::fleet::clusters: AgentView ApprovedView ClusterLabelView ClusterRevokedView ClusterView
        EnrollmentDecisionView PendingAgentView PinnedView RotatableKey RotationRequestView;
    client::fleet::discovery: SourceDiscoveryView discover_sources;
    client::fleet::erasure: ErasedView KeyCopyView NodeErasureView;
    client::fleet::findings: FindingKey FindingView;
    client::fleet::listing: brief_status full_status;
    client::fleet::lookup: LOOKUP_TIMEOUT clusters points;
    client::fleet::nodes: JoinTokenView MembershipChangeResultView MovedView NodeAddedView
        ScrubView;
    client::fleet::notifications: NotificationTestView {coordinator receivers} ReceiverTestView
        {name error};
    client::fleet::pending: ActView ChangeDecisionView ChangeRequestedView DelayChange
        PendingChangesView reduces_retention;
    client::fleet::policies: PolicyApplyView PolicyCheckView PolicyShowView RetentionScope apply
        check diff;
    client::fleet::policies::setting_changes: SettingChangeView;
    client::fleet::policies::views: ClusterVerdictView EffectiveRetentionView LabelTermView
        PointVerdictView PolicySetView PolicyView RetentionChangeView RuleView VerdictsView;
    client::fleet::protection: AgentPolicyStatus AgentScheduleView LastDrillView
        OverriddenSettingView PolicyRolloutView PolicySettingView ProtectionView
        SourceFreshnessView;
    client::fleet::report: BackupGapView ClusterProblem ClusterReport DrillReport DrillSignature
        FleetReport MissingCluster ReportRequest RpoReport RpoResult;
    client::fleet::report::cells: RPO_NOTE drill_row drills finding_row findings heading last_drill
        longest_gap missing_reason name retention rpo rpo_result;
    client::fleet::report::html: render;
    client::fleet::status: ClusterStatusView NodeView StatusFailure StatusOptions StatusReportView
        StatusView VoterChangeView;
    client::fleet::status::cluster_health: ClusterHealth;
    client::fleet::status::health_summary: HealthProblem HealthSummary ProblemCause
        [CoordinatorUnreachable Verdict AgentStopped Finding];
    client::fleet::tasks: TaskRequest TaskRunView TaskView;
    client::fleet::timeline: ClusterTimeline {backups is_truncated} (events) TimelineBackup
        {sequence committed_ms items condition} (of is_usable) TimelineEvent {kind start_ms end_ms}
        TimelineEventKind [Gap Failure Deletion];
    client::fleet::verdict: Reason {kind message help source finding} (label) Verdict {protected
        reasons} (has_any) kind verdict_cell;
    client::fleet::verdict::kind: BACKUP_DAMAGED BACKUP_EMPTY BACKUP_UNCHECKED CRITICAL_FINDING
        DATA_LOSS DRILL_FAILED DRILL_OVERDUE NO_BACKUP REVOKED RPO_MISSED SOURCE_EMPTIED
        SOURCE_FAILING;
    client::fleet_bootstrap: FirstNode {id name listen address metrics_listen data_dir operator
        writes_operator_files settings policy} FleetSeed {id name recovery} (generate reopen
        temporary_viewer_tls handoff recovery_admin_tls) OPERATOR initialize;
    client::fleet_init: FleetInitView {fleet_id fleet node_id name address directory config operator
        operator_dir recovery_key_fingerprint settings keeps} InitOptions {recovery_key name
        from_snapshot partial settings auto_promote policy dir listen advertise metrics_listen
        data_dir node_name operator} find_initialized initialize_fleet;
    client::join_token: JoinToken {fleet root coordinators} (secret hash to_text from_text);
    client::joining: JoinOptions {listen advertise metrics_listen data_dir check_membership}
        JoinedView {node_id name fleet config already settings} join;
    client::key_files: damaged_share recovery_public recovery_public_file recovery_secret share
        signing signing_public token;
    client::keys: AttestationView {attested share set threshold total fingerprint told} AttestedView
        {set share threshold total at} ClusterKeyView {cluster lineage kek_ordered dek_ordered
        unapproved} FleetKeyStatusView {fingerprint former owed rotating attested attest_overdue
        clusters} KeyRotatedView {fingerprint former recovery_pub share_files set threshold total
        owed} PendingRewrapView {cluster key_bundles} PreviousKeyView {fingerprint finished until
        needed_by_snapshot} RecoveryPubView {fingerprint shares} RewrapResultView {cluster renewed
        left} RotationOptions {out shares threshold seed_file} SharesView {set threshold total}
        attest;
    client::keys::recover: KeyRecoveryView {fingerprint recovered} RecoveredPointView {point
        cluster_id directory kek older_keks signing_key trust} recover_keys;
    client::keys::split: NewShares {shares share_files recovery_pub files} SplitOptions {shares
        threshold out seed_file} split_key;
    client::keys::verify: KeyVerifyView {opened fingerprint set fleet_id cluster_id point key_bundle
        signer keks deks} verify_key;
    client::listing: brief_status full_status;
    client::login: LoginMethod [Token HelmRelease Existing Sso] LoginOptions {method kubeconfig
        default_kubeconfig context} LoginView {name role fleet recovery_key_fingerprint operator_dir
        port_forward already_logged_in sso} login;
    client::lookup: LOOKUP_TIMEOUT clusters points;
    client::name_list: first_names;
    client::neuvector: key_filter open require_intact warn_if_incomplete;
    client::neuvector::convert: NeuVectorWriteView {to keys needs_keys opened advisory} join split;
    client::neuvector::diff: ExportDiffView {keys sections_left_out} FieldChangeView {field unopened
        old new} KeyChangeView {key change about fields} diff_exports;
    client::nodes: JoinTokenView {token name address expires expires_ms} MembershipChangeResultView
        {node_id name change done} MovedView {node_id name address} NodeAddedView {node_id name
        address} ScrubView {node_id checked damaged missing repaired unrepaired};
    client::offline_renewal: RenewedView {node_id certificate_ends authority_ends authority_renewed
        operator} renew;
    client::operator_files: OperatorFiles {coordinators root certificate key recovery} (write)
        RECOVERY_PUB;
    client::pending: ActView {act what cluster cluster_id delay_ms requested_by requested
        approved_by due} ChangeDecisionView {act approved due diff} ChangeRequestedView {act copies}
        DelayChange [Applied Requested] PendingChangesView {delay_ms floor frozen acts}
        reduces_retention;
    client::policies: PolicyApplyView {change policies diff rollout} PolicyCheckView {file time_zone
        policies tests tests_run settings} PolicyShowView {in_force applied_by since since_ms
        waiting act frozen restored stale rollout cluster clusters cluster_limit} RetentionScope
        {cluster points} apply check diff;
    client::policies::setting_changes: SettingChangeView {name from to clusters};
    client::policies::views: ClusterVerdictView {cluster now then keeps_less points points_going
        going bundles_freed bytes_freed labels_act verdicts protection} EffectiveRetentionView
        {labels time_zone keep points_most rules} (effective_rules) LabelTermView {key values
        negated} PointVerdictView {sequence committed committed_ms stays reasons} PolicySetView
        {file time_zone policies unnamed_clusters} PolicyView {name selector clusters keep
        points_most settings} RetentionChangeView {counts act due due_ms withdrawn_act} RuleView
        {rule number policy line} (display_value parsed_rule) VerdictsView {keeps_less frozen
        points_going bundles_freed bytes_freed clusters setting_changes cluster_limit} (add retain);
    client::port_forward: PortForwardConfig {kubeconfig context} (resolve) apply is_pod_address;
    client::private_file: CreatedFilesGuard (keep) create create_all make_directory refuse_existing;
    client::protection: AgentPolicyStatus [Applied Pending Unsupported Offline] (as_str)
        AgentScheduleView {pattern time_zone} LastDrillView {point passed error depth items
        duration_ms recorded user} OverriddenSettingView {setting clusters} PolicyRolloutView
        {applied pending unsupported offline overridden} (of) PolicySettingView {name value policy
        line pending overridden} ProtectionView {settings rpo_ms drill_interval_ms status
        agent_schedule is_agent_schedule_known sources last_drill last_passed_drill drill_overdue
        last_supplementary_drill} (of late_sources) SourceFreshnessView {source last_complete age_ms
        rpo_missed};
    client::quorum_recovery: RecoveredView {node_id name recovered removed last_index
        committed_index index lost_bundles lost_points points} RecoveryPrompt {name warnings}
        force_single;
    client::recovery: LoadedRecoveryKey (from_file from_shares check secret into_parts set)
        ProvidedShare {share place} (read decrypt) combine_error reject_inline_share;
    client::relocation: RelocatedView {address name node_id} announce_address;
    client::report: BackupGapView {source duration_ms ended} ClusterProblem [NoBackup
        IncompleteSource RpoMissed DrillFailed BadSignature CriticalFinding DrillOverdue
        WarningFinding Revoked] ClusterReport {cluster labels revoked problems rpo last_drill
        retention findings verdict last_supplementary_drill} (has_passed_drill) DrillReport {point
        passed error depth items duration_ms finished user signature signer} DrillSignature
        [Verified Unpinned OldKey UserCertificate WrongKey Invalid] (is_bad) FleetReport {summary
        needs_attention fleet fleet_id selection cluster_limit since generated clusters missing
        fleet_findings} MissingCluster {cluster enrolled} ReportRequest {cluster selector since
        expected} RpoReport {result rpo_ms known_since longest_gap} RpoResult [Missed NoBackup NoRpo
        MetSince Met];
    client::report::cells: RPO_NOTE drill_row drills finding_row findings heading last_drill
        longest_gap missing_reason name retention rpo rpo_result;
    client::report::html: render;
    client::restore: BackupBeforeDeletion {cluster sequence reason warnings} (location)
        CompleteBackup {point committed} ConflictPolicy [Skip Overwrite Recreate Fail] (as_str)
        DifferenceView {path action reason changes text} DirectoryPlanView {totals items}
        DirectoryReportView {totals bytes_written safety_file compared unequal details}
        DirectoryView {to warnings plan diff report} ExtraView {item failure} HeldBackup {point
        finding source command} ItemView {path kind action reason changes bytes parent_only recreate
        failure} JournalState [Unfinished Restored PartlyUndone Undone] (as_str) JournaledRestore
        {id point started expires state to} KubeContext {name cluster is_current} ManifestTarget
        (new) ObjectQuery {names kinds namespaces selector helm_releases default_namespace_from}
        ReportView {objects safety_file safety_point readiness compared bytes_written details}
        RestoreMode [Apply DryRun Diff] RestoreObserver RestoreOutputOptions {is_dry_run
        on_conflict} RestoreReport {point at committed taken changed trust not_proved newest_proved
        held_backups unmet dangling targets would_fail terminating agent undo} RestoreRequest
        {targets mode source include exclude objects on_conflict safety_dir is_other_cluster
        agent_socket} (validate) RestoreSummary {warnings targets error undo} (is_actionable)
        RestoreWrites {written deleted unknown} (is_empty items summary) TargetSummary {kind
        destination context totals differences report validation extras exclude_patterns}
        (has_changes deletions kept_extras predicted_failures) TargetView {target to context totals
        warnings rules plan diff report not_validated extras} TargetsView [Directory One Several]
        (of) UndoAction [Conflict Keep Revert Delete Unchanged] UndoCommand {id command}
        (instruction) UndoItem {path action reason} (decide) UndoObserver UndoReport {restore
        changed targets} (items) UndoRequest {id is_dry_run on_conflict kubeconfig context}
        UndoSummary {targets changed error} (count is_actionable) UndoTargetView {target to plan
        warnings command failed safety_files} UnequalView {path what} WriteLog (begin finish freeze
        snapshot) WrittenItem {to path} before_deletion journaled_restores list_contexts preview
        remove_expired_journals restore restore_as_previewed summarize summarize_undo undo;
    client::restore::agent_reinstall: AgentInstallView {install_command needs_manifests
        approve_command old_keys_flags} AgentInstaller [Helm Manifests] AgentKeysView {release
        is_restored} AgentRelease {namespace name installer} AgentTarget {connection into_cluster
        signer} DEFAULT_AGENT RepeatedArgs {fleet key} approve_command install_command;
    client::restore::drill: DrillObjects DrillRecordView RestoreDrillRequest RestoreDrillView;
    client::selector: Selector (parse select) unknown_cluster;
    client::server::admin_recovery: recover_admin;
    client::server::agent_enrollment: AgentEnrollOptions CONFIG EnrolledAgent STATE agent;
    client::server::agent_pod: AgentPodConfig run signing_key_fingerprint;
    client::server::agent_rbac: RbacOptions objects;
    client::server::bootstrap: FirstNode FleetHandoff {id name recovery roots intermediate
        encrypted_key} FleetSeed OPERATOR initialize initialize_recovering;
    client::server::bootstrap_from_snapshot: DEFAULT_ADMIN_NAME free_name require_lost seed;
    client::server::coordinator_files: CONFIG CoordinatorFiles NODE_KEY TLS advertised_address
        parse_reachable_address;
    client::server::coordinator_pod: Pod PodConfig check check_upgrade host_cluster prepare
        supervise;
    client::server::fleet_recovery: FleetRecoveryView {fleet fleet_id generation restored_before
        newest_backups left_out damaged_backups voters expected_voters has_waited user is_new_user
        operator_dir agent} (require_complete) HelmTarget (connect with_session bucket_url)
        MachineOptions {dir listen advertise metrics_listen data_dir settings start_command}
        MachineTarget (new join_commands) RecoveredAgentView {cluster install_command
        needs_manifests} RecoveryOptions {snapshot record partial old_fleet_is_off ca_fingerprint
        cluster connection wait} RecoveryPlan {fleet source written signer_authority users clusters
        agent} RecoveryPrompt RecoveryTarget TargetAddresses {first all port_forward} recover;
    client::server::init: FleetInitView InitOptions find_initialized initialize_fleet;
    client::server::joining: JoinOptions JoinedView join;
    client::server::offline_renewal: RenewedView renew;
    client::server::quorum_recovery: RecoveredView RecoveryPrompt force_single;
    client::server::relocation: RelocatedView announce_address;
    client::server::snapshots: SaveOptions SnapshotView inspect_file require_absent;
    client::server::snapshots::catalog: CatalogView;
    client::server::snapshots::damage: DamageView open;
    client::server::snapshots::fetch: FetchOptions fetch_scheduled;
    client::server::snapshots::restore: SnapshotRestoreOptions SnapshotRestoreView;
    client::server::snapshots::schedule: FindingLine ScheduledView SnapshotsView;
    client::shell: quoted restore_command;
    client::snapshots: SaveOptions {include_bundles limit} SnapshotView {file bytes verdict fleet
        fleet_id index confirmed_index sealed_index term leader_id log_time log_time_ms state_bytes
        state includes_bundles bundles bundle_bytes absent_bundles audit_head audit_missing
        audit_bytes state_sha256 sums_sha256 retries skipped} inspect_file require_absent;
    client::snapshots::catalog: CatalogView {backups newest new_clusters rejected forked_clusters
        renumbered} (require_complete);
    client::snapshots::damage: DamageView {lost_bundles lost_points state_is_proved} (is_harmless
        into_error) open;
    client::snapshots::fetch: FetchOptions {config name partial} fetch_scheduled;
    client::snapshots::restore: SnapshotRestoreOptions {bundles_from partial force skip_catalog}
        SnapshotRestoreView {file fleet fleet_id generation clusters points bundles bundles_sent
        bundles_absent bundles_in_bucket retries restored_before catalog damage damaged_points}
        (require_complete);
    client::snapshots::schedule: FindingLine {kind message remedy} ScheduledView {due due_ms ended
        ended_ms good target name log_index term bytes took_ms sha256 problem} SnapshotsView
        {generation restoring entries_since last_good last findings} (of);
    client::staging: StagingDir (begin resume recover clear_except path finish);
    client::status: ClusterStatusView {cluster newest newest_proved points stored_bytes verdict}
        (health last_good_backup_ms is_backed_up freshness_rank gap_limit_ms) NodeView {node_id name
        address external_address reachable leader voter term last_log_index applied_index lag
        disk_free_bytes bundle_bytes bundle_count missing_bundles version level_max clock_offset_ms
        log_sync_median_micros log_sync_p99_micros disk_free_inodes disk_bytes_end_in_ms
        disk_inodes_end_in_ms} StatusFailure {error partial} StatusOptions {stale wait quiet
        partial} StatusReportView {standing status now warnings} (new) StatusView {fleet_id fleet
        generation restoring absent_bundles recovery_key_fingerprint leader_id term log_time
        log_time_ms log_index answered_by stale level time_frozen_since nodes change cluster_limit
        clusters findings} VoterChangeView {voters remove sealed bundles_waited_for};
    client::status::cluster_health: ClusterHealth [NoBackup RpoMissed DataMissing CriticalFinding
        Outdated AgentOffline WarningFinding Protected Revoked];
    client::status::health_summary: HealthProblem {severity what help cause} HealthSummary {summary
        clusters_behind clusters_with_loss needs clusters_unprotected} (of);
    client::tasks: TaskRequest {kind clusters selector ttl_ms sequence} TaskRunView {cluster state
        updated point error agent_offline} TaskView {task kind created_by created state clusters
        succeeded failed runs} (require_success);
    client::users: OperatorView {name role state since ends cluster_limit sso_identity}
        UserLimitView {operator cluster_limit} UserRevokedView {operator revoked was_known}
        recover_admin;
    client::vault: ConfigItemChange {path change description lines} VaultDiffView {rekeyed mounts
        secrets config_items} VaultPathChange {path change what fields} diff not_found_error;
    agent: AgentError;
    agent::config: ConfigError;
    bundle: CombineError [None Mixed Twice Contradiction TooFew OtherKey OddOne] (code) ItemKey
        {source path} PersonalKey (generate public signing_key safety_file_kek to_text)
        PersonalKeyFile [Plain Encrypted] (from_text public) RecoveryPublic {hpke signing}
        (from_text to_text fingerprint leads_to) RecoveryPublicFile {public shares} (from_text
        to_text) RecoverySecret (sign_admission generate from_text to_text public signing_key split
        from_shares sign_successor) RecoveryShare (set index digest from_text to_text to_file_text)
        ShareError [Missing NotAShare Character TooShort TooLong OneCharacter Checksum Version
        Contents] (code) ShareSet (id threshold total is_of id_bytes) SigningKey (generate from_text
        to_text public sign_statement sign_drill sign_access_entry sign_acknowledgement
        sign_lineage);
    coordinator: LocalControl (is_leader facts is_enroll_token_open create_join_token
        create_first_admin_token apply_policies initialization_blocker is_recovering);
    coordinator::config: AuthorityFiles {certificate key sealed} Config {node_id name data_dir
        listen external_address metrics_listen tls authority fleet members join membership raft
        limits scrub bucket snapshots never_snapshots certificates findings retention
        upgrade sso notifications host_cluster file} (load parse scheduled_snapshots is_for_recovery
        locations settings) HostCluster {ca_fingerprint} SharedFleetSettings (load received
        with_auto_promotion text files sections) ConfigError;
    coordinator::maintenance::offline: OfflinePoint {point committed_known proved lacks};
    coordinator::snapshot_file: RestorableSnapshot {meta state counts state_bytes state_sha256
        bundles damage} (uses_bucket needs_catalog addresses knows_operator accepts_user_certificate
        first_node points_with from_fleet_record add_key_packages) SnapshotRowCounts {clusters
        points bundles uploads reads findings nodes};
    coordinator_core: AuditEntry {number time index sender act subject refusal count} (is_refused)
        AuditHead {number hash} (skip_entry read_entry first link) RecordedMember {id name address}
        RetentionRule [Last Within Hourly Daily Weekly Monthly Yearly] (ALL CALENDAR as_str
        max_value format_value);
    neuvector_format: Export {header pairs remarks} (read of_volume value has_endpoint
        missing_endpoints empty_endpoints user_created_keys has_resources gzip volume)
        ExportValidation {lacking fields} (of undecryptable_fields by_key fixed_key_field_count
        is_damaged lacks_a_key state) FieldDecryptor (is_empty prepare open decrypt_value);
    point: OpenedPoint (open info with_items manifest manifest_sequence keyring signer origin
        is_signer_replaced freshness newer_seen is_safety_file lost withheld store env secrets
        secret confirm_signer external_keys with_external_keys);
    point::diff: ItemGrouping {within app} RenderedChange {lines more_lines note likeness
        has_other_attributes attribution home mark unread} (of is_significant finished
        add_attributes);
    point::diff::field_managers: ChangeAttribution {field_managers partly_attributed} (of_added
        of_changed is_empty);
    point::export: ExportError;
    point::files: HomeError;
    point::history: ItemChangeKind [Added Changed Attributes Sealed Deleted];
    point::history::pair: ItemChangeKind;
    point::inspect: ItemListing {source path kind size mode uid gid modified_ms link_target about
        secret} (of) VerifyReport {bundles signer origin_proven freshness_proven blobs_opened};
    point::label_selector: LabelSelector (is_empty terms);
    point::opened: OpenedPoint PointError;
    point::pin_store: HeadsError;
    point::point_store: PointInfo {fleet cluster cluster_name sequence original_sequence manifest
        base key_bundle wraps committed_ms taken_ms epoch lineage items logical_bytes added_bytes
        statement proofs bundles} (has_complete_source is_unchanged check_manifest bundle from_wire)
        PointSelector [Newest At Sequence] (offered_as) PointStore ProofInfo {source state reason}
        StoreError;
    point::progress: ReadinessUpdate {path state reason};
    point::restore: ConflictPolicy DanglingLink {link needs} ExtraItem {path is_deleted reason}
        ItemDifference {path action reason cause changes text rendered} ItemReport {path outcome
        note wave} PlanTotals {create overwrite adjust unchanged skip conflict refused bytes}
        (changes_nothing is_same) PlanValidation {failures recreated unvalidated_reason}
        ReadinessReport {ready time_to_ready_ms not_ready unknown} RestoreAction [Create Overwrite
        Adjust Unchanged Skip Conflict Refused] (writes) RestoreMode RestoreOutcome {plan outputs
        verdict} RestorePlan (make of parts parts_mut sources needs_point is_kept_in dry_run execute
        validate validated_parts matches_targets conflicts predicted_failures preview apply)
        RestoreTarget RestoreTargetOutput {differences report} TargetReport {items kept compared
        bytes_written details notes advice readiness} (count problem first_bad safety_file deleted)
        RestoreError;
    point::source: KubeConnection {kubeconfig context};
    proto: ApiError (code message is_retryable during with_flags with_flags_in caused_by
        with_os_error_from_text metadata cause);
    proto::authority: IntermediateCa (with_link issuer_chain roots from_pem number chain key root
        expires_at certify certify_request);
    proto::ca_rotation: FormerRoot {certificate link ended};
    proto::env: Env {clock random net spawn} (system without_proxy);
    proto::error: ApiError;
    proto::fleet_client: FleetClient (new with_address_cache of_fleet per_coordinator_clients fleet
        env update_members add_members discovered_addresses next_write_id new_session channel
        reconnect_if_ca_changed reconnect current_error set_current_error convert_status prefer
        fail_over move_on_from configured_addresses of_known_fleet bundle_read_permit
        reserve_large_window);
    proto::identity: Role [Viewer Operator Admin] (as_str);
    proto::tls: ClientTls (new pinned) TlsFiles {ca certificate key} (next_key write_next_key
        replace replace_ca adopt_next_key staged_key relative_to load);
    proto::v1: AgentStatus AuditEntry AuditPlace BundleHome BundleHomeStatus BundleInfo Cluster
        Finding GetAuthorityResponse GetKeyStatusResponse GetStatusResponse HeldPoint
        JudgePointsResponse KeepRule ListEnrolmentsResponse OpenToken Point PolicySet PolicySetting
        Promise RetentionChange ScheduledSnapshot SourceProof Task TaskKind TaskRun VoterChange
        WaitingAct WaitingAgent;
    proto_types: AddressError LogTime (ZERO from_millis as_millis plus_millis millis_since
        minus_millis) NodeId PointName {cluster sequence} Code FleetId KeyFingerprint Sequence
        SigningPublicKey;
    proto_types::env: Random;
    source_kubernetes: ApiFailure [Config OutOfReach Unauthenticated Forbidden NotFound Conflict
        Gone Invalid Failed Answer] (code remedy) KubeContext list_contexts;
    source_kubernetes::restore: ObjectReference {kind name} (parse has_known_kind matches)
        KubernetesTarget {connection namespaces into_cluster transforms rules wait extras
        allows_data_loss is_automatic};
    source_neuvector: FileError;
    source_vault: AppBinding {namespace name kind version app address secret source config
        obstacle};
    sources::history: PointDiff {added removed changed};
    vault_format: ArchiveError [Other OtherProduct Cut Lacks Damaged Repacked Unknown Unreadable]
        (code remedy TRUNCATED) Snapshot {product archive records types} (consul consul_catalog
        data_fingerprint check_archive check check_with require_exact bytes chunks vault_folders
        vault consul_objects);
    vault_format::vault: DecryptedVault {catalog shares namespace_shares inventory}
        (requires_same_keys outline) FieldChange {field change old new} SealKey VaultCatalog {mounts
        secrets config_items opened unopened sealed_namespaces audit_files terms cluster_id}
        (sealed_namespace_of);
}

// The additions of release 0.4.0.
#[rustfmt::skip]
use_all! {
    client: Client (grants_matching missing_for_restore is_signer resolve_user revoke_login
        repository clear_loss) Error (found_in_bucket_at);
    client::access: AccessListView {former_admins} GrantView {outside_limit is_inactive};
    client::access::audit: explain_divergence;
    client::access::tokens::clusters: ClusterTokenView {creator};
    client::access::users: EndedToken {id purpose} EnrolledUser {name role has_grant is_signer}
        OperatorView {invited_by} UserRevokedView {ended_tokens unknown_tokens enrolled_users
        joined_coordinators enrolled_clusters};
    client::backup: BucketReader (open_at time) ChangeView {helm_summary restores} ContentMatchView
        {field value first_point last_point first_seen last_seen ended first_seen_local ended_local}
        ContentQuery {secrets} (public secret fields) FoundItem {matches} ItemHistory {title}
        ItemRestoreView {cluster last_point restore_args} item_title;
    client::backup::formats::server_file: ServerFile [Snapshot NeuVectorExport] (detect diagnose
        is_safety_file has_backup_id existing_key_file key_file);
    client::fleet::findings: FindingView {loss} (last_good_point) LossView {id last_good_point
        end_point items routine expires merged};
    client::fleet::protection: ProtectionView {locked_until};
    client::fleet::report: ClusterReport {locked_until};
    client::fleet::status: retain_cluster;
    client::fleet::verdict::kind: NOT_RESUMED;
    client::restore: BackupBeforeDeletion {alternatives} ItemView {data_loss} ReportView {notes}
        ServerAccess {vault consul neuvector} TargetSummary {data_loss_conflicts} UndoCommand (new)
        UndoItem {data_loss lines} UndoOptions {allows_data_loss servers} UndoReport {is_complete}
        UndoTargetView {notes} WriteLog (log_created_to add_created finish_created has_changes)
        before_loss;
    client::restore::agent_reinstall: write_agent_token;
    client::server::fleet_recovery: HelmTarget (snapshots_url) MachineTarget (snapshots_url
        lost_settings) copy_bucket_at;
    coordinator::config: SharedFleetSettings (unreadable_files absent_sections table section);
    coordinator::snapshot_file: RestorableSnapshot (set_audit_log catalog_records);
    neuvector_format: Export (clear);
    point: OpenedPoint (with_only);
    point::diff::field_managers: ChangeAttribution (of_writes);
    point::items::content_query: FieldMatch {field value};
    point::items::document: DocumentBody [Fields Text Description Unavailable] (diff) SecretDisplay
        [Masked Fingerprinted Revealed] (hide hide_fields);
    point::point_store: PointInfo (is_server_file);
    point::restore: PlanValidation {report} RestorePlan (data_loss_conflicts) TargetReport {remarks
        missing_data} UndoItemState [Previous Restored Changed] WriteResult [Written Deleted
        Unchanged];
    proto::fleet_client: FleetClient (separate_channel);
    proto_types: Code [Internal InvalidArgument InvalidConfig LocalIo Unavailable DeadlineExceeded
        Busy AddressInUse Unauthenticated PermissionDenied SsoNotConfigured SsoLoginRefused
        SsoUnavailable WrongFleet StaleEpoch StaleHead LeaseGone SessionExpired UpdatesGone
        KeyBundleIncomplete BundleNotDurable LevelTooLow TimeFrozen DigestMismatch TooLarge
        AlreadyExists ClusterNotFound PointNotFound BundleNotFound NothingMatches Damaged
        UnsupportedVersion BadSignature WrongCluster Rollback NotEqual Partial NotReady WrongKey
        KeyMissing KeyTooShort Conflict UploadFirst NoSpace ResourceExhausted LimitReached] (ALL
        as_str is_retryable exit_code meaning remedy LIST_CLUSTERS LIST_BACKUPS) FleetId (LEN ZERO
        from_bytes from_slice random as_bytes is_zero short) KeyFingerprint (LEN ZERO from_bytes
        from_slice random as_bytes is_zero short of of_recovery_key) NodeId (new get next) Sequence
        (new get next) SigningPublicKey (LEN ZERO from_bytes from_slice random as_bytes is_zero
        short fingerprint);
    source_neuvector::restore: NeuVectorTarget {connection into_cluster namespace addresses tls
        store_secret key login keeps_sessions leaves_newer wait slow restorer};
    source_vault::consul::restore: ConsulTarget {address tls token overrides};
    source_vault::restore: VaultTarget {addresses app_binding connection tls token keys keys_to
        version may_be_another may_restart_pods};
    vault_format: Snapshot (root_tokens_fingerprint);
    vault_format::vault: DecryptedVault (revived_credentials) VaultCatalog {damaged tokens}
        (damage_of);
}

/// Uses the methods that the list cannot name: those of traits, and those with generic arguments.
#[rustfmt::skip]
fn use_other_methods(client: &Client, session: &Session, changes: &client::backup::ChangesRequest) {
    let _ = (<dyn Observer>::warn, <dyn Observer>::note, <dyn Observer>::start_progress,
        <dyn Observer>::prepare_for_interrupt);
    let _ = (<dyn ProgressIndicator>::update, <dyn ProgressIndicator>::note,
        <dyn ProgressIndicator>::finish);
    let _ = (<dyn RestoreObserver>::planned, <dyn RestoreObserver>::finished,
        <dyn RestoreObserver>::how_to_select, <dyn RestoreObserver>::restore_command);
    let _ = (Error::usage("").with_remedy(""), Error::cancelled(""));
    let _ = |code| Error::new(code, "");
    let _ = |id, random| client::join_token::JoinToken::generate(id, [0; 32], [], random);
    let _ = session.personal_key(|| Ok(String::new().into()));
    drop(client.changes_progressively(changes, &[], |_| std::ops::ControlFlow::Break(())));
}

/// Uses the trait methods and generic methods that release 0.3.0 added.
#[rustfmt::skip]
fn use_other_methods_0_3<T: RecoveryTarget>(client: &Client, session: &Session) {
    let _ = (<dyn KeyPrompt>::show, <dyn KeyPrompt>::ask);
    let _ = <dyn ProgressIndicator>::readiness;
    let _ = (<dyn RecoveryPrompt>::confirm_root, <dyn RecoveryPrompt>::recovery_key,
        <dyn RecoveryPrompt>::confirm);
    let _ = (T::installed_fleet, T::install, T::save_members, T::start_command, T::addresses,
        T::invite_others);
    let _ = (<dyn RestoreObserver>::writing, <dyn RestoreObserver>::stopped,
        <dyn RestoreObserver>::journaled, <dyn RestoreObserver>::confirmed_fingerprint,
        <dyn RestoreObserver>::before_deletion_command, <dyn RestoreObserver>::repeated_args);
    let _ = (<dyn UndoObserver>::planned, <dyn UndoObserver>::confirm, <dyn UndoObserver>::finished,
        <dyn UndoObserver>::repeated_args);
    let _ = |holder| session.encrypt_personal_key(holder, || Ok(String::new().into()));
    let _ = |keys, wait| client.renew_grants("", move || Ok(keys), wait);
    let stop = std::ops::ControlFlow::Break(());
    let _ = |changes, names| client.change_feed(changes, names, &[], move |_| stop);
    let _ = |request| client.find_progressively(request, &[], move |_| stop);
}

/// Uses the trait methods and generic methods that release 0.4.0 added.
#[rustfmt::skip]
fn use_other_methods_0_4<T: RecoveryTarget>(client: &Client, repository: &client::backup::Repository) {
    let _ = (<dyn RestoreObserver>::selected_loss, <dyn RestoreObserver>::credential_args,
        <dyn UndoObserver>::options, T::update_settings);
    let _ = |key, options, holders| client.rotate_recovery_key_if(key, options, holders, |_, _| Ok(()));
    let stop = std::ops::ControlFlow::Break(());
    let _ = |changes, names| repository.filtered_changes(changes, names, false, &[], move |_| stop);
    let _ = |request| repository.search(request, None, &[], move |_| stop);
    let _ = |log: &client::restore::WriteLog, report| log.finish_batch(std::iter::empty(), report);
    let _ = |item| client::restore::UndoItem::keep(item, "");
}

/// The example program of release 0.2.0.
mod restore_file {
    use client::backup::{BackupLocation, ListOptions, PointKey};
    use client::restore::RestoreRequest;
    use client::{Client, Result};

    #[tokio::main]
    async fn main() -> Result<()> {
        // The directory with operator.toml, as written by `strongroom operator enroll`.
        let client = Client::connect("operator")?;

        let options = ListOptions { cluster: Some("harbour".into()), ..Default::default() };
        for backup in client.list_backups(&options).await?.backups {
            println!("{}  {}  {}", backup.point, backup.committed, backup.status());
        }

        // Backups are decrypted here. The coordinators never see the key.
        let key = PointKey::from_cluster_key_file("harbour.key")?;
        let request = RestoreRequest {
            include: vec!["policies/admin.hcl".into()],
            ..RestoreRequest::to_directory("restored")
        };
        let report = client.restore(&BackupLocation::newest("harbour"), &key, request).await?;
        println!("restored from {}", report.point);
        Ok(())
    }
}

/// An example program of release 0.3.0.
mod fleet_status {
    // Prints every cluster, with the reasons why it is not protected, if any.

    use client::{Client, Result, Selector};

    #[tokio::main]
    async fn main() -> Result<()> {
        // The directory with operator.toml, as written by `strongroom user enroll`.
        let client = Client::connect("operator")?;

        for cluster in client.list_clusters(&Selector::default(), false).await? {
            println!("{}: {}", cluster.name, cluster.state());
            for reason in cluster.verdict.into_iter().flat_map(|verdict| verdict.reasons) {
                println!("  {} ({})", reason.message, reason.help);
            }
        }
        Ok(())
    }
}

/// An example program of release 0.3.0.
mod initialize_fleet {
    // Writes the files of a new fleet's first coordinator and admin.

    use std::sync::Arc;

    use client::server::init::{InitOptions, initialize_fleet};
    use client::{Error, Result, Session};
    use proto::env::Env;

    #[tokio::main]
    async fn main() -> Result<()> {
        proto::tls::install_crypto_provider();
        let session = Session::new(None, Env::system(), Arc::new(()));
        let options = InitOptions {
            name: Some("production".into()),
            recovery_key: Some("recovery.pub".into()),
            dir: "coordinator".into(),
            listen: "127.0.0.1:7401".into(),
            ..Default::default()
        };
        // The private recovery key is needed only to replace a lost fleet from a snapshot.
        let private_key = || Err(Error::usage("no private recovery key"));
        let fleet = initialize_fleet(options, private_key, &session).await?;
        println!("strongroom coordinator run --config {}", fleet.config.display());
        Ok(())
    }
}

/// An example program of release 0.3.0.
mod invite_user {
    // Invites a read-only user, and prints the token for `strongroom user enroll`.

    use client::access::tokens::issuer::{EnrollTokenIssuer, EnrollTokenSpec};
    use client::{Client, Result};

    #[tokio::main]
    async fn main() -> Result<()> {
        // The directory with operator.toml, as written by `strongroom user enroll`.
        let client = Client::connect("operator")?;

        let issuer = EnrollTokenIssuer::connect(client.session(), None).await?;
        let invitation = EnrollTokenSpec {
            operator: "dashboard".into(),
            role: "viewer".into(),
            count: 1,
            ttl_ms: 60 * 60 * 1000,
            ..Default::default()
        };
        println!("{}", issuer.issue(&invitation).await?.token);
        Ok(())
    }
}

/// An example program of release 0.3.0.
mod verify_backup {
    // Lists a cluster's backups, then decrypts and verifies the newest.

    use client::backup::{BackupLocation, ListOptions, PointKey, verify};
    use client::{Client, Result};

    #[tokio::main]
    async fn main() -> Result<()> {
        // The directory with operator.toml, as written by `strongroom user enroll`.
        let client = Client::connect("operator")?;

        let options = ListOptions { cluster: Some("harbour".into()), ..Default::default() };
        for backup in client.list_backups(&options).await?.backups {
            println!("{}  {}  {}", backup.point, backup.committed, backup.status());
        }

        let keys = [PointKey::from_cluster_key_file("harbour.key")?];
        let verified = verify(client.session(), &BackupLocation::newest("harbour"), &keys).await?;
        println!("{} is intact", verified.point);

        // Read leases are released in the background, so wait for that before exiting.
        client.session().read_leases().release_all().await;
        Ok(())
    }
}
