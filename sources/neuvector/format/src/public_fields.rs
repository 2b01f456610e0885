//! The settings whose values a diff may show, although their key also holds secrets.

use crate::endpoint;

/// Fields by endpoint. A field that is not listed stays hidden, including any that a later
/// NeuVector version adds.
const PUBLIC_FIELDS: [(&str, &str); 8] = [
    (
        "system",
        "new_service_policy_mode new_service_profile_mode new_service_profile_baseline \
         net_service_policy_mode net_service_status disable_net_policy detect_unmanaged_wl \
         enable_icmp_policy strict_group_mode mode_auto_d2m mode_auto_d2m_duration mode_auto_m2p \
         mode_auto_m2p_duration unused_group_aging auth_by_platform enable_tls_verification \
         no_telemetry_report tap_proxymesh xff_enabled output_event_to_logs syslog_enable \
         syslog_level syslog_port syslog_in_json registry_http_proxy.enable \
         registry_https_proxy.enable scanner_autoscale.strategy scanner_autoscale.min_pods \
         scanner_autoscale.max_pods",
    ),
    ("scan", "auto_scan enable_auto_scan_workload enable_auto_scan_host"),
    (
        "registry",
        "type schedule poll_period rescan_image scan_layers repo_limit tag_limit ignore_proxy",
    ),
    ("server", "enable ldap.port ldap.ssl ldap.default_role saml.default_role oidc.default_role"),
    ("user", "role timeout locale"),
    ("apikey", "role expiration_type"),
    (
        "pwd_profile",
        "min_len min_uppercase_count min_lowercase_count min_digit_count min_special_count \
         enable_password_expiration password_expire_after_days enable_password_history \
         password_keep_history_count enable_block_after_failed_login \
         block_after_failed_login_count block_minutes session_timeout",
    ),
    ("federation", "fed_role"),
];

/// Returns whether a field of a key is known not to be secret.
pub fn is_public_field(key: &str, field: &str) -> bool {
    PUBLIC_FIELDS.iter().any(|(name, fields)| {
        *name == endpoint::split(key).0 && fields.split(' ').any(|public| public == field)
    })
}
