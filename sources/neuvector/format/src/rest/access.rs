//! REST calls that restore authentication servers and registries. These calls contain plaintext
//! passwords.

use serde_json::{Value, json};

use super::{
    OTHER_CREATOR_DOMAINS, Refusal, RestCallPlan, RestObject, USER_CREATED, flag,
    has_other_creator_domains, list, number, text, with_texts,
};

/// The registry type whose address and credentials the controller fetches from AWS.
pub(super) const ECR: &str = "Amazon ECR Registry";

const OTHER_TYPE: Refusal =
    "an object of a different type has the same name; delete that object first";

fn protocol(server: &Value) -> Option<&'static str> {
    ["ldap", "saml", "oidc"].into_iter().find(|protocol| server[protocol].is_object())
}

pub(super) fn server(object: &RestObject<'_>, name: &str) -> Result<RestCallPlan, Refusal> {
    let kind = protocol(object.wanted).ok_or("not an LDAP, SAML or OIDC server")?;
    if object.live.is_some_and(|live| protocol(live) != Some(kind)) {
        return Err(OTHER_TYPE);
    }
    let wanted = &object.wanted[kind];
    let mut way = RestCallPlan::default();
    let (settings, texts): (_, &[_]) = match kind {
        "ldap" => (
            json!({
                "directory": text(wanted, "type"),
                "port": number(wanted, "port"),
                "ssl": flag(wanted, "ssl"),
            }),
            &[
                "hostname",
                "base_dn",
                "group_dn",
                "bind_dn",
                "bind_password",
                "group_member_attr",
                "username_attr",
            ],
        ),
        "saml" => (
            json!({
                "x509_cert_extra": list(wanted, "x509_cert_extra"),
                "authn_signing_enabled": flag(wanted, "authn_signing_enabled"),
                "slo_enabled": flag(wanted, "slo_enabled"),
            }),
            &[
                "sso_url",
                "issuer",
                "x509_cert",
                "group_claim",
                "signing_cert",
                "signing_key",
                "slo_url",
            ],
        ),
        _ => {
            way.differs
                .push("the endpoints are rediscovered from the issuer, which must be reachable");
            (
                json!({"scopes": list(wanted, "scopes"), "use_proxy": flag(wanted, "use_proxy")}),
                &["issuer", "client_id", "client_secret", "group_claim"],
            )
        }
    };
    let mut settings = with_texts(settings, wanted, texts);
    settings["enable"] = flag(object.wanted, "enable").into();
    settings["default_role"] = text(wanted, "default_role").into();
    settings["group_mapped_roles"] = list(wanted, "group_mapped_roles").into();
    way.put(object, "/v1/server", name, json!({"name": name, kind: settings}));
    Ok(way)
}

pub(super) fn registry(object: &RestObject<'_>, name: &str) -> Result<RestCallPlan, Refusal> {
    let wanted = object.wanted;
    let kind = text(wanted, "type");
    if object.live.is_some_and(|live| text(live, "type") != kind) {
        return Err(OTHER_TYPE);
    }
    if has_other_creator_domains(object) {
        return Err(OTHER_CREATOR_DOMAINS);
    }
    // The controller ignores fields that belong to other registry types.
    let config = json!({
        "name": name,
        "cfg_type": USER_CREATED,
        "registry_type": kind,
        "domains": list(wanted, "domains"),
        "filters": list(wanted, "filters"),
        "auth_with_token": flag(wanted, "auth_with_token"),
        "rescan_after_db_update": flag(wanted, "rescan_image"),
        "scan_layers": flag(wanted, "scan_layers"),
        "repo_limit": wanted["repo_limit"],
        "tag_limit": wanted["tag_limit"],
        "schedule": {
            "schedule": text(wanted, "schedule"),
            "interval": number(wanted, "poll_period"),
        },
        "ignore_proxy": flag(wanted, "ignore_proxy"),
        "aws_key": wanted["aws_key"],
        "gcr_key": wanted["gcr_key"],
        "jfrog_aql": flag(wanted, "jfrog_aql"),
        "gitlab_external_url": text(wanted, "gitlab_api_url"),
        "ibm_cloud_account": text(wanted, "ibmcloud_account"),
        "ibm_cloud_token_url": text(wanted, "ibmcloud_token_url"),
    });
    let texts =
        ["registry", "username", "password", "auth_token", "jfrog_mode", "gitlab_private_token"];
    let mut way = RestCallPlan::default();
    if kind == ECR {
        way.differs.push(
            "the address and credentials are fetched again from AWS, which must be reachable",
        );
    }
    way.put(object, "/v1/scan/registry", name, with_texts(config, wanted, &texts));
    Ok(way)
}
