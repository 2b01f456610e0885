//! Backs up NeuVector: reads the store Secret before and after the export, and checks that it
//! decrypts every field.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use agent_neuvector::{ApiKey, Export, Standing, Verdict, endpoint};
use proto_types::Code;

use super::api::{Controller, Credential};
use super::cluster::{Cluster, GROUP};
use super::items::{Backup, Installation, SECRET, Taken, key_of};
use super::judge::{self, Sight};
use super::take::{Doubt, Taking};
use super::{NeuVectorConfig, read_api_key, troubles};
use crate::archives::{Miss, blocking};
use crate::kubernetes::{ApiFailure, KindName, KubernetesConfig};
use crate::sources::{Opening, Trouble, configs_of};

type Found = Vec<(Trouble, String)>;

pub(super) async fn take(
    name: &str,
    config: &NeuVectorConfig,
    opening: &Opening<'_>,
) -> Result<Taken, Miss> {
    let api_key = read_api_key(&config.api_key_file);
    let api_key = api_key.map_err(|error| Miss::Other(Code::InvalidConfig, error.to_string()))?;
    let cluster = Cluster::of_agent(config.connection(opening.sources), config.route()?).await?;
    let last = || opening.items.iter().filter(|item| item.key.source == name);
    let known: BTreeSet<String> = last().filter_map(key_of).collect();
    let last_marks = last().find_map(Installation::of).unwrap_or_default().marks;
    let attempt = async |is_last| attempt(&cluster, config, &api_key, &known, is_last).await;
    let (export, doubt, sight) =
        config.patience.within(opening).until(name, opening.progress, attempt).await?;

    let secret = match &sight {
        Sight::Read(secret) => Some(secret.clone()),
        Sight::Forbidden | Sight::Absent => None,
    };
    let now = opening.started.as_millis() / 1000;
    let (own, backup) =
        (config.clone(), Backup { export, secret, api_key: Some(api_key), admin_key: None });
    let (mut backup, verdict, mut found) = blocking(move || prove(backup, &own, now)).await;
    let judged = judge::secret(&sight, &last_marks, &verdict, backup.export.header.has_own_key());
    found
        .extend(judged.troubles.into_iter().map(|trouble| (trouble, fields_of(trouble, &verdict))));
    found.extend(of_doubt(&doubt));
    found.extend(of_resources(&backup.export, &cluster, opening));
    // An endpoint that the controller omitted was not deleted. A controller omits whole endpoints
    // only, and the REST lists can lag.
    let missed =
        doubt.lacking.iter().chain(&doubt.lost).filter(|name| !backup.export.has_endpoint(name));
    let mut left_out: Vec<String> = missed.map(|name| endpoint::path_of(name)).collect();
    left_out.extend(judged.keeps_last.then(|| SECRET.to_owned()));
    backup.secret.take_if(|_| judged.keeps_last);
    let installation = Installation {
        route: cluster.route.clone(),
        cluster: cluster.api.cluster_uid().await?,
        marks: backup.secret.as_ref().map_or(last_marks, Installation::marks_of),
        is_proved: found.iter().all(|(trouble, _)| trouble.details().unproved.is_none()),
    };
    let mut taken = Taken::new(name, &installation, backup);
    found.into_iter().for_each(|(trouble, why)| taken.add_trouble(trouble, why));
    left_out.into_iter().for_each(|path| taken.keep_last(path));
    Ok(taken)
}

async fn attempt(
    cluster: &Cluster,
    config: &NeuVectorConfig,
    key: &ApiKey,
    known: &BTreeSet<String>,
    is_last: bool,
) -> Result<(Export, Doubt, Sight), Miss> {
    let controllers = cluster.controllers(&cluster.pods().await?).await?;
    // Do not wait for the controllers: an outage must be reported within seconds.
    let controller = Controller::first(controllers).await?;
    let controller =
        controller.ok_or_else(|| Miss::Other(Code::Unavailable, cluster.none_runs()))?;
    let before = look(cluster).await?;
    let (by, is_policy_only) = (Credential::Key(key.clone()), config.is_policy_only);
    let taking =
        Taking { controller: &controller, by: &by, is_policy_only, known, slow: config.slow };
    let (export, doubt) = taking.export().await?;
    let after = look(cluster).await?;
    // Key rotation only adds a key, so it does not invalidate the export.
    let is_steady = match (&before, &after) {
        (Sight::Read(before), Sight::Read(after)) => {
            after.union(before).is_ok_and(|both| both == *after)
        }
        (Sight::Read(_), _) => false,
        _ => true,
    };
    match is_steady || is_last {
        true => Ok((export, doubt, after)),
        false => Err(Miss::Spoilt("the store Secret changed during the export".to_owned())),
    }
}

async fn look(cluster: &Cluster) -> Result<Sight, ApiFailure> {
    match cluster.store_secret().await {
        Ok(Some(live)) if !live.secret.is_empty() => Ok(Sight::Read(live.secret)),
        Ok(_) => Ok(Sight::Absent),
        Err(ApiFailure::Forbidden { .. }) => Ok(Sight::Forbidden),
        Err(failure) => Err(failure),
    }
}

/// Decrypts every field, and keeps the admin API key if the export contains it. Blocks the thread.
fn prove(mut backup: Backup, config: &NeuVectorConfig, now: u64) -> (Backup, Verdict, Found) {
    let mut opener = config.opener.lock().unwrap_or_else(PoisonError::into_inner);
    opener.use_only(&backup.secret);
    let verdict = Verdict::of(&backup.export, &mut opener);
    let named = match config.admin_key_file.as_deref().map(read_api_key).transpose() {
        Ok(named) => named,
        Err(error) => return (backup, verdict, vec![(troubles::NO_ADMIN_KEY, error.to_string())]),
    };
    // A policy-only export has no API keys, and importing it replaces none.
    if config.is_policy_only {
        return (Backup { admin_key: named, ..backup }, verdict, Vec::new());
    }
    let best = named.as_ref().or(backup.api_key.as_ref());
    let standing = best.map(|key| key.standing(&backup.export, now));
    let is_admin = matches!(standing, Some(Standing::Admin(_)));
    backup.admin_key = best.filter(|_| is_admin).cloned();
    let trouble = judge::admin_key(standing.filter(|_| is_admin || named.is_some()), now);
    (backup, verdict, trouble.map(|(trouble, why)| (trouble, why.to_owned())).into_iter().collect())
}

/// Lists the fields that an issue affects.
fn fields_of(trouble: Trouble, verdict: &Verdict) -> String {
    let is_of_fields = [troubles::DAMAGED, troubles::SECRET_WRONG].contains(&trouble);
    let fields = verdict.shut().filter(|_| is_of_fields);
    let fields = fields.map(|(field, why)| format!("{} {}: {why}", field.key, field.pointer));
    fields.collect::<Vec<_>>().join("; ")
}

fn of_doubt(Doubt { lacking, lost, took }: &Doubt) -> Found {
    let all = [
        (troubles::SHORT, lacking.join(", ")),
        (troubles::LOST, lost.join(", ")),
        (troubles::SLOW, took.map(|took| format!("{} s", took.as_secs())).unwrap_or_default()),
    ];
    all.into_iter().filter(|(_, why)| !why.is_empty()).collect()
}

/// Checks that the custom resources are backed up. They are Kubernetes objects, so a Kubernetes
/// source must add them to the same backup.
fn of_resources(export: &Export, cluster: &Cluster, opening: &Opening<'_>) -> Found {
    let kinds = [(GROUP, "NvSecurityRule"), ("apiextensions.k8s.io", "CustomResourceDefinition")];
    let takes_them = |(_, source): (&str, &KubernetesConfig)| {
        source.connection == cluster.connection
            && kinds.iter().all(|(group, kind)| source.policy.lists(&KindName::new(group, kind)))
    };
    let is_by_hand =
        export.made_by_people(true).any(|key| endpoint::of_key(key).is_some_and(|of| of.is_open()));
    let all = [
        (!configs_of(opening.sources).any(takes_them), troubles::RESOURCES_NOT_KEPT),
        (is_by_hand && !export.has_resources(), troubles::NO_RESOURCES),
    ];
    all.into_iter().filter(|(is, _)| *is).map(|(_, trouble)| (trouble, String::new())).collect()
}
