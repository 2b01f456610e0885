//! Compiles only if every path, field, variant and method of the released SDK still exists.
//!
//! The list includes the types of other packages that appear in the SDK's signatures. Never remove
//! an entry: when an item moves, re-export it at its released path.

#![allow(dead_code, elided_lifetimes_in_paths, unused_imports)]

use client::restore::RestoreObserver;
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
        limit_user list_users) Config {coordinators pins tls met port_forward} (load user
        chain_above) Error (io and_remedy during found_in_file code message is_cancelled remedy)
        Observer ProgressIndicator ProgressUnit [Bytes Items] ReadLeases (release_all) Result
        Session (personal_key_path personal_key_file save_personal_key new with_time_zone
        with_observer read_leases time_zone set_interrupt_message env observer operator_dir connect
        connect_with last_connection sync_authority renew_if_due);
    client::access: AccessChangeView {granted revoked removed_signer shared pending} AccessKeys
        {personal recovery} AccessListView {signers grants pending} AccessPlan {grants} AgentState
        [Applied Backfilling Pending Offline Unsupported Diverged UnverifiedKey] (describe)
        ClusterChoice [Named Matching] GrantView {user fingerprint is_current_key selectors clusters
        without_keys unsigned} PendingCluster {cluster state} PlannedGrant {key} (added) SignerPlan
        {key} SignersView {signers} UserKey {user is_confirmed} (fingerprint confirm
        require_confirmed) UserKeyView {user fingerprint};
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
    client::backup: BackupBrowser (id entries entry warn close read read_pair search
        item_restore_args folder_restore_args) BackupList {backups revoked_clusters} BackupLocation
        [Fleet File] BackupOptions {limit_rate full} BackupRef {cluster sequence} (parse)
        BackupReport {backup incomplete unconfirmed} BundleView {id kind bytes holders in_bucket
        in_log} BurstView {cluster old_point new_point first_at last_at after said} ChangeView {path
        kind change point at after said attribution told} ChangesRequest {clusters selector since
        until items all lines} ChangesView {since until groups left_out clusters incomplete}
        ClusterChangesView {cluster newest_at origin late_sources notes unread error is_quiet}
        ClusterVerification {cluster point result report error} DiffOptions {brief full} DiffRequest
        {old new items labels lines} DiffView {old new trust old_trust notes diff} ErrorView {code
        message} ExportView {point file bytes bundles} ExportedView {point file bytes bundles proved
        committed_known committed committed_ms committed_local} GroupView {source home clusters
        changes} HistoryRequest {object cluster from items labels lines key_args} HistoryView
        {cluster points gaps items unread} HoldView {point until by finding} IncompleteView {point
        proved committed committed_ms lacks} ItemFilter {namespace source} (is_empty) ItemHistory
        {source path states} ItemId (new parse name) ItemText {text extension has_secrets
        unavailable} ItemVersionView {change first_point last_point since or_earlier after
        since_local size command restore_args caveat attribution told} ListOptions {cluster selector
        limit stale} MissingBundleView {id kind bytes what} OfflineExportRequest {point cluster at
        all out} OfflineView {data_dir node_id fleet fleet_id last_index committed_index log_time
        log_time_ms freshness problems exported incomplete log_time_local failed} PointKey
        (from_personal_key missing) PointView {point cluster cluster_id sequence committed
        committed_ms taken taken_ms epoch lineage proved proofs items logical_bytes added_bytes
        unchanged full manifest base_manifest key_bundle wraps absent_bundles bucket_bundles
        bucket_seen log_index safety_file bundles} (backup_type status condition
        is_bucket_unchecked) ProofView {source state reason} SearchResult {entries unsearched}
        ShowOptions {key items labels} ShowView {point trust contents damage} TreeEntry {id folders
        name kind size is_key} TrustView {origin signer_replaced signer freshness newer_seen
        safety_file lost withheld} (of warn warn_of_problems summary) UnreadView {point reason}
        VerifyOutcome [Intact Unchecked Damaged] VerifySummary {intact damaged unchecked decrypted
        clusters} (names) VerifyView {point decrypted proved report} export_offline gaps_note
        history request_backup show status_word verify;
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
        agent protection} (state rpo_ms agent_has_stopped last_seen) EnrollmentDecisionView
        {cluster_id approved} PendingAgentView {name cluster_id labels signing_key_fingerprint
        kube_system_uid since since_ms token rejected} PinnedView {cluster signing_key fingerprint}
        RotatableKey [Cluster Data] RotationRequestView {cluster key order done};
    client::config: Config FILE UserIdentity {name role expires};
    client::config_file: read;
    client::coordinator_files: CONFIG CoordinatorFiles {node_id name data_dir listen metrics_listen
        join fleet fleet_name recovery members root certificate key authority authority_key sealed
        admin policy settings} (write) NODE_KEY TLS advertised_address parse_reachable_address;
    client::coordinator_pod: Pod PodConfig (load pod) check prepare supervise;
    client::datetime: TimeArgument {time description} TimeArgumentUsage [AsOf Since Until Deadline]
        age duration format_millis local local_now parse_duration_ms parse_time rfc3339
        rfc3339_to_local seconds;
    client::discovery: SourceDiscoveryView {applications} discover_sources;
    client::drill: DrillObjects {held_back unchanged skipped failed readiness} DrillRecordView
        {point passed depth items duration_ms error} RestoreDrillRequest {backup source connection
        into_cluster allow_workloads wait_timeout} RestoreDrillView {drill target objects}
        (require_passed);
    client::enroll_token: EnrollToken {kind fleet root recovery coordinators} (generate secret hash
        id to_text from_text) TokenKind [Agent Operator Agents];
    client::enroll_token_issuer: EnrollTokenIssuer (connect new issue issue_limited client)
        EnrollTokenSpec {cluster operator role labels again count ttl_ms auto_approve} TokenView
        {token id cluster cluster_id operator cluster_limit command expires expires_ms};
    client::enrollment: AgentEnrollOptions {name kube_system_uid keys metrics_listen wait} CONFIG
        EnrolledAgent {cluster cluster_id fleet config signing_key_fingerprint again}
        EnrolledOperator {name role fleet operator_dir again} STATE agent operator;
    client::erasure: ErasedView {cluster cluster_id act erased requested_by approved_by complete
        nodes objects_left copies} KeyCopyView {what entry time by of} NodeErasureView {node_id
        state since};
    client::findings: FindingKey {kind cluster node subject} FindingView {severity kind cluster
        node_id subject since since_ms message remedy held_points} (scope name);
    client::fleet: BundleLocationView {home settled bucket bundles bytes in_bucket bytes_in_bucket
        bucket_seen on_disks objects_to_delete objects_kept_for_snapshots bytes_kept_for_snapshots}
        ConfirmedView {was_frozen log_time log_time_ms};
    client::fleet_bootstrap: FirstNode {id name listen address metrics_listen data_dir operator
        writes_operator_files settings policy} FleetSeed {id name recovery} (generate reopen
        temporary_viewer_tls) OPERATOR initialize;
    client::fleet_init: FleetInitView {fleet_id fleet node_id name address directory config operator
        operator_dir recovery_key_fingerprint settings keeps} InitOptions {recovery_key name
        from_snapshot partial trial settings auto_promote policy dir listen advertise metrics_listen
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
        owed} PendingRewrapView {cluster key_bundles} PreviousKeyView {fingerprint finished until}
        RecoveryPubView {fingerprint shares} RewrapResultView {cluster renewed left} RotationOptions
        {out shares threshold seed_file} SharesView {set threshold total} attest;
    client::keys::recover: KeyRecoveryView {fingerprint recovered} RecoveredPointView {point
        cluster_id directory kek older_keks signing_key trust} recover_keys;
    client::keys::split: NewShares {shares share_files recovery_pub files} SplitOptions {shares
        threshold out seed_file} split_key;
    client::keys::verify: KeyVerifyView {opened fingerprint set fleet_id cluster_id point key_bundle
        signer keks deks} verify_key;
    client::listing: brief_status full_status;
    client::login: LoginMethod [Token HelmRelease Existing] LoginOptions {method kubeconfig
        default_kubeconfig context} LoginView {name role fleet recovery_key_fingerprint operator_dir
        port_forward already_logged_in} login;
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
        waiting act frozen restored stale rollout cluster clusters} RetentionScope {cluster points}
        apply check diff;
    client::policies::setting_changes: SettingChangeView {name from to clusters};
    client::policies::views: ClusterVerdictView {cluster now then keeps_less points points_going
        going bundles_freed bytes_freed labels_act verdicts protection} EffectiveRetentionView
        {labels time_zone keep points_most rules} (effective_rules) LabelTermView {key values
        negated} PointVerdictView {sequence committed committed_ms stays reasons} PolicySetView
        {file time_zone policies unnamed_clusters} PolicyView {name selector clusters keep
        points_most settings} RetentionChangeView {counts act due due_ms withdrawn_act} RuleView
        {rule number policy line} (display_value parsed_rule) VerdictsView {keeps_less frozen
        points_going bundles_freed bytes_freed clusters setting_changes} (add retain);
    client::port_forward: PortForwardConfig {kubeconfig context} apply is_pod_address;
    client::private_file: CreatedFilesGuard (keep) create create_all make_directory refuse_existing;
    client::protection: AgentPolicyStatus [Applied Pending Unsupported Offline] (as_str)
        AgentScheduleView {pattern time_zone} LastDrillView {point passed error depth items
        duration_ms recorded user} OverriddenSettingView {setting clusters} PolicyRolloutView
        {applied pending unsupported offline overridden} (of) PolicySettingView {name value policy
        line pending overridden} ProtectionView {settings rpo_ms drill_interval_ms status
        agent_schedule is_agent_schedule_known sources last_drill last_passed_drill drill_overdue}
        (of late_sources) SourceFreshnessView {source last_complete age_ms rpo_missed};
    client::quorum_recovery: RecoveredView {node_id name recovered removed last_index
        committed_index index lost_bundles lost_points points} RecoveryPrompt {name warnings}
        force_single;
    client::recovery: LoadedRecoveryKey (from_file from_shares check secret into_parts set)
        ProvidedShare {share place} (read) combine_error reject_inline_share;
    client::relocation: RelocatedView {address name node_id} announce_address;
    client::report: BackupGapView {source duration_ms ended} ClusterProblem [NoBackup
        IncompleteSource RpoMissed DrillFailed BadSignature CriticalFinding DrillOverdue
        WarningFinding Revoked] ClusterReport {cluster labels revoked problems rpo last_drill
        retention findings} (has_passed_drill) DrillReport {point passed error depth items
        duration_ms finished user signature signer} DrillSignature [Verified Unpinned OldKey
        UserCertificate WrongKey Invalid] (is_bad) FleetReport {summary needs_attention fleet
        fleet_id selection cluster_limit since generated clusters missing fleet_findings}
        MissingCluster {cluster enrolled} ReportRequest {cluster selector since expected} RpoReport
        {result rpo_ms known_since longest_gap} RpoResult [Missed NoBackup NoRpo MetSince Met];
    client::report::cells: RPO_NOTE drill_row drills finding_row findings heading last_drill
        longest_gap missing_reason name retention rpo rpo_result;
    client::report::html: render;
    client::restore: CompleteBackup {point committed} ConflictPolicy [Skip Overwrite Recreate Fail]
        (as_str) DifferenceView {path action reason changes text} DirectoryPlanView {totals items}
        DirectoryReportView {totals bytes_written safety_file compared unequal details}
        DirectoryView {to warnings plan diff report} HeldBackup {point finding source command}
        ItemView {path kind action reason changes bytes parent_only} KubeContext {name cluster
        is_current} ManifestTarget (new) ObjectQuery {names kinds namespaces selector helm_releases
        default_namespace_from} ReportView {objects safety_file safety_point readiness compared
        bytes_written details} RestoreMode [Apply DryRun Diff] RestoreObserver RestoreOutputOptions
        {is_dry_run on_conflict} RestoreReport {point at committed taken changed trust not_proved
        newest_proved held_backups unmet dangling targets} RestoreRequest {targets mode source
        include exclude objects on_conflict safety_dir is_other_cluster agent_socket} (validate)
        RestoreSummary {warnings targets error} (is_actionable) TargetSummary {kind destination
        context totals differences report} TargetView {target to context totals warnings rules plan
        diff report} TargetsView [Directory One Several] (of) UnequalView {path what} list_contexts
        preview restore restore_as_previewed;
    client::selector: Selector (parse select) unknown_cluster;
    client::shell: quoted restore_command;
    client::snapshots: SaveOptions {include_bundles limit} SnapshotView {file bytes verdict fleet
        fleet_id index confirmed_index sealed_index term leader_id log_time log_time_ms state_bytes
        state includes_bundles bundles bundle_bytes absent_bundles audit_head audit_missing
        audit_bytes state_sha256 sums_sha256 retries} inspect_file require_absent;
    client::snapshots::catalog: CatalogView {backups newest new_clusters rejected}
        (require_complete);
    client::snapshots::damage: DamageView {lost_bundles lost_points state_is_proved} (is_harmless
        into_error) open;
    client::snapshots::fetch: FetchOptions {config name partial} fetch_scheduled;
    client::snapshots::restore: SnapshotRestoreOptions {bundles_from partial force skip_catalog}
        SnapshotRestoreView {file fleet fleet_id generation clusters points bundles bundles_sent
        bundles_absent bundles_in_bucket retries restored_before catalog damage} (require_complete);
    client::snapshots::schedule: FindingLine {kind message remedy} ScheduledView {due due_ms ended
        ended_ms good target name log_index term bytes took_ms sha256 problem} SnapshotsView
        {generation restoring entries_since last_good last findings} (of);
    client::staging: StagingDir (begin resume recover clear_except path finish);
    client::status: ClusterStatusView {cluster newest newest_proved points stored_bytes} (health
        last_good_backup_ms is_backed_up freshness_rank) NodeView {node_id name address
        external_address reachable leader voter term last_log_index applied_index lag
        disk_free_bytes bundle_bytes bundle_count missing_bundles version level_max clock_offset_ms
        log_sync_median_micros log_sync_p99_micros disk_free_inodes disk_bytes_end_in_ms
        disk_inodes_end_in_ms} StatusFailure {error partial} StatusOptions {stale wait quiet
        partial} StatusReportView {standing status now warnings} (new) StatusView {fleet_id fleet
        generation restoring absent_bundles recovery_key_fingerprint leader_id term log_time
        log_time_ms log_index answered_by stale level time_frozen_since nodes change cluster_limit
        clusters findings} VoterChangeView {voters remove sealed bundles_waited_for};
    client::status::cluster_health: ClusterHealth [NoBackup RpoMissed DataMissing CriticalFinding
        Outdated AgentOffline WarningFinding Protected Revoked];
    client::status::health_summary: HealthProblem {severity what help} HealthSummary {summary
        clusters_behind clusters_with_loss needs} (of);
    client::tasks: TaskRequest {kind clusters selector ttl_ms sequence} TaskRunView {cluster state
        updated point error agent_offline} TaskView {task kind created_by created state clusters
        succeeded failed runs} (require_success);
    client::users: OperatorView {name role state since ends cluster_limit} UserLimitView {operator
        cluster_limit} UserRevokedView {operator revoked was_known} recover_admin;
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
        create_first_admin_token apply_policies);
    coordinator::config: AuthorityFiles {certificate key sealed} Config {node_id name data_dir
        listen external_address metrics_listen tls authority fleet members join membership raft
        limits scrub bucket snapshots never_snapshots certificates findings retention is_trial
        upgrade} (load parse) SharedFleetSettings (load received for_trial with_auto_promotion text
        files sections) ConfigError;
    coordinator::snapshot_file: RestorableSnapshot {meta state counts state_bytes state_sha256
        bundles damage} (uses_bucket needs_catalog addresses knows_operator accepts_user_certificate
        first_node points_with) SnapshotRowCounts {clusters points bundles uploads reads findings
        nodes};
    coordinator_core: AuditEntry {number time index sender act subject refusal count} (is_refused)
        RetentionRule [Last Within Hourly Daily Weekly Monthly Yearly] (ALL CALENDAR as_str
        max_value format_value);
    neuvector_format: Export {header pairs remarks} (read of_volume value has_endpoint
        missing_endpoints empty_endpoints user_created_keys has_resources gzip volume)
        ExportValidation {lacking fields} (of undecryptable_fields by_key fixed_key_field_count
        is_damaged lacks_a_key state) FieldDecryptor (is_empty prepare open decrypt_value);
    point: OpenedPoint (open info with_items manifest manifest_sequence keyring signer origin
        is_signer_replaced freshness newer_seen is_safety_file lost withheld store env secrets
        secret);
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
    point::opened: OpenedPoint;
    point::pin_store: HeadsError;
    point::point_store: PointSelector [Newest At Sequence] PointStore ProofInfo {source state
        reason} StoreError;
    point::restore: ConflictPolicy DanglingLink {link needs} ItemDifference {path action reason
        cause changes text} ItemReport {path outcome note wave} PlanTotals {create overwrite adjust
        unchanged skip conflict refused bytes} (changes_nothing is_same) ReadinessReport {ready
        time_to_ready_ms not_ready unknown} RestoreAction [Create Overwrite Adjust Unchanged Skip
        Conflict Refused] (writes) RestoreMode RestoreOutcome {plan outputs verdict} RestorePlan
        (make of parts parts_mut sources needs_point is_kept_in dry_run execute) RestoreTarget
        RestoreTargetOutput {differences report} TargetReport {items kept compared bytes_written
        details notes advice readiness} (count problem first_bad safety_file) RestoreError;
    point::source: KubeConnection {kubeconfig context};
    proto: ApiError (code message is_retryable during);
    proto::ca_rotation: FormerRoot {certificate link ended};
    proto::env: Env {clock random net spawn} (system);
    proto::error: ApiError;
    proto::fleet_client: FleetClient (new with_address_cache of_fleet per_coordinator_clients fleet
        env update_members add_members discovered_addresses next_write_id new_session channel
        reconnect_if_ca_changed reconnect current_error set_current_error convert_status prefer
        fail_over move_on_from configured_addresses);
    proto::identity: Role [Viewer Operator Admin] (as_str);
    proto::tls: ClientTls (new pinned) TlsFiles {ca certificate key} (next_key write_next_key
        replace replace_ca adopt_next_key staged_key relative_to load);
    proto::v1: AuditEntry BundleHome Cluster GetAuthorityResponse GetKeyStatusResponse
        GetStatusResponse HeldPoint JudgePointsResponse ListEnrolmentsResponse Point TaskKind;
    proto_types: AddressError LogTime (ZERO from_millis as_millis plus_millis millis_since)
        PointName {cluster sequence} Code FleetId KeyFingerprint Sequence SigningPublicKey;
    proto_types::env: Random;
    source_kubernetes: ApiFailure [Config OutOfReach Unauthenticated Forbidden NotFound Conflict
        Gone Invalid Failed Answer] (code remedy) KubeContext list_contexts;
    source_kubernetes::restore: ObjectReference {kind name} (parse has_known_kind matches);
    source_vault: AppBinding {namespace name kind version app address secret source config
        obstacle};
    sources::history: PointDiff {added removed changed};
    vault_format: ArchiveError [Other OtherProduct Cut Lacks Damaged Repacked Unknown Unreadable]
        (code remedy) Snapshot {product archive records types} (consul consul_catalog
        data_fingerprint check_archive check check_with require_exact bytes chunks vault_folders
        vault);
    vault_format::vault: DecryptedVault {catalog shares namespace_shares} (requires_same_keys
        outline) FieldChange {field change old new} VaultCatalog {mounts secrets config_items opened
        unopened sealed_namespaces audit_files terms cluster_id} (sealed_namespace_of);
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

/// The released example program.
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
