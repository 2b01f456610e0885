//! Demo step that tries to commit a backup without the key bundle that decrypts it, using the
//! cluster's real certificate and signing key. Every coordinator must reject it (invariant B4).

use bundle::{ConfigEncryptor, Encoding, EncryptedBundle, Keyring, SigningKey};
use bytes::Bytes;
use client::{Error, Result};
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::v1;
use proto::v1::backup_client::BackupClient;
use proto_types::env::Random;
use proto_types::{BundleFormat, BundleId, ClusterId, Code, Epoch, FleetId, Sequence, SessionId};

use crate::dev::demo::Demo;

/// Chunk size for bundle uploads.
const PIECE_BYTES: usize = 256 << 10;
/// Upload lease TTL. The probe takes about a second.
const LEASE_MILLIS: u64 = 60_000;

impl Demo<'_> {
    /// Sends two commits that must be rejected: one without a key bundle, and one with an older key
    /// bundle that lacks the data key. The agent is stopped and restarted around this, because the
    /// probe's session fences it as any newer agent would.
    pub(crate) async fn check_keyless_commit_rejected(&mut self) -> Result<()> {
        self.reporter.begin("a commit without its key bundle");
        self.stop_agent().await?;
        let refusals = self.probe().await;
        self.start_agent().await?;
        let [without, with_an_old_one] = refusals?;
        self.reporter.detail(&format!(
            "The coordinators rejected a backup without keys ({without}) and one with \
             outdated keys ({with_an_old_one})."
        ))
    }

    async fn probe(&self) -> Result<[Code; 2]> {
        let signing = client::files::keys::signing(&self.state.path("agent").join("signing.key"))?;
        let tls = crate::dev::setup::agent_tls(self.state.root());
        let (env, addresses) = (self.context.env.clone(), self.state.addresses());
        let client = FleetClient::new(env, addresses, &tls.load()?, RetryPolicy::default())?;
        let random = &*self.context.env.random;
        let request = v1::OpenAgentSessionRequest {
            write_id: Some(client.next_write_id()),
            instance_id: Bytes::copy_from_slice(SessionId::random(random).as_bytes()),
            agent: None,
        };
        let session = client
            .call("opening a session", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).open_agent_session(request).await }
            })
            .await?;
        let head = session.head.clone().ok_or_else(|| {
            Error::new(Code::Internal, "this check needs a cluster that has a backup")
        })?;
        let write_id = Some(client.next_write_id());
        let lease = client
            .call("opening an upload", |channel| {
                let request = v1::OpenUploadRequest {
                    write_id: write_id.clone(),
                    epoch: session.epoch,
                    parent_sequence: head.sequence,
                    ttl_ms: LEASE_MILLIS,
                };
                async move { BackupClient::new(channel).open_upload(request).await }
            })
            .await?;
        let encrypted = self.encrypt(&session, &head, &signing)?;
        let mut added = Vec::new();
        for (bundle, bytes) in &encrypted {
            added.push(upload(&client, &lease, bundle, bytes).await?);
        }
        let manifest = encrypted[1].0.id;
        let mut refusals = Vec::new();
        for (key_bundle_id, wraps_id) in
            [(Bytes::new(), Bytes::new()), (head.key_bundle_id.clone(), head.wraps_id.clone())]
        {
            let content = v1::ChangedPoint {
                added: added.clone(),
                // The new manifest replaces the old one.
                dropped: vec![head.manifest_id.clone()],
                manifest_id: Bytes::copy_from_slice(manifest.as_bytes()),
                key_bundle_id,
                wraps_id,
                carried: Vec::new(),
            };
            refusals.push(
                self.expect_commit_rejected(&client, &session, &head, &lease.lease_id, content)
                    .await?,
            );
        }
        let write_id = Some(client.next_write_id());
        client
            .call("ending the upload", |channel| {
                let request = v1::EndUploadRequest {
                    write_id: write_id.clone(),
                    lease_id: lease.lease_id.clone(),
                    failed: false,
                };
                async move { BackupClient::new(channel).end_upload(request).await }
            })
            .await?;
        Ok([refusals[0], refusals[1]])
    }

    /// Builds a manifest and a config bundle, encrypted with a key that is in no key bundle.
    fn encrypt(
        &self,
        session: &v1::OpenAgentSessionResponse,
        head: &v1::Point,
        signing: &SigningKey,
    ) -> Result<[(EncryptedBundle, Vec<u8>); 2]> {
        let random: &dyn Random = &*self.context.env.random;
        let now = self.context.env.clock.now();
        let unfit = |what: &str| {
            Error::new(Code::Internal, format!("the coordinator's response has no valid {what}"))
        };
        let cluster = session.cluster.clone().unwrap_or_default();
        let identity = bundle::BundleIdentity {
            fleet: FleetId::from_slice(&session.fleet_id).map_err(|_| unfit("fleet ID"))?,
            cluster: ClusterId::from_slice(&cluster.cluster_id).map_err(|_| unfit("cluster ID"))?,
            lineage: head.lineage,
            sequence: Sequence::new(head.sequence).next(),
            epoch: Epoch::new(session.epoch),
            created: now,
        };
        let kek = bundle::Kek::generate(random);
        let keyring = Keyring::create(head.lineage, &kek, signing, now, random);
        let failed = |error: bundle::SealError| {
            Error::new(error.code(), format!("cannot encrypt the test bundle: {error}"))
        };
        let mut config = ConfigEncryptor::new(BundleFormat::V1, Vec::new(), &keyring, identity)
            .map_err(failed)?;
        let blob = keyring.identify(b"configuration that nobody could ever open again");
        config.encrypt(&blob, Encoding::Compress, random).map_err(failed)?;
        let config = config.finish().map_err(failed)?;
        let manifest = bundle::Manifest {
            sequence: identity.sequence,
            key_bundle: BundleId::from_slice(&head.key_bundle_id)
                .map_err(|_| unfit("key bundle"))?,
            form: bundle::ManifestForm::Full,
            items: Vec::new(),
            totals: bundle::ManifestTotals::default(),
            source_statuses: Vec::new(),
            metadata: Default::default(),
        };
        let predecessor = BundleId::from_slice(&head.manifest_id).map_err(|_| unfit("manifest"))?;
        let manifest = bundle::encrypt_manifest(
            Vec::new(),
            &keyring,
            &identity,
            predecessor,
            &manifest,
            random,
        )
        .map_err(failed)?;
        Ok([config, manifest])
    }

    async fn expect_commit_rejected(
        &self,
        client: &FleetClient,
        session: &v1::OpenAgentSessionResponse,
        head: &v1::Point,
        lease_id: &Bytes,
        content: v1::ChangedPoint,
    ) -> Result<Code> {
        let request = v1::CommitPointRequest {
            write_id: Some(client.next_write_id()),
            epoch: session.epoch,
            lease_id: lease_id.clone(),
            sequence: head.sequence + 1,
            parent_manifest_id: head.manifest_id.clone(),
            taken_ms: self.context.env.clock.now().as_millis(),
            content: Some(v1::commit_point_request::Content::Changed(content)),
            proofs: Vec::new(),
            items: 0,
            logical_bytes: 0,
            ..Default::default()
        };
        let answer = client
            .call("committing without the key bundle", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).commit_point(request).await }
            })
            .await;
        match answer {
            Err(error) if error.code() == Code::KeyBundleIncomplete => Ok(error.code()),
            Err(error) => {
                Err(Error::from(error)
                    .during("expected KEY_BUNDLE_INCOMPLETE, but got another error"))
            }
            Ok(_) => Err(Error::new(
                Code::Internal,
                "the demo's check failed: the coordinators accepted a test backup that was sent \
                 without its keys and cannot be decrypted",
            )),
        }
    }
}

async fn upload(
    client: &FleetClient,
    lease: &v1::OpenUploadResponse,
    bundle: &EncryptedBundle,
    bytes: &[u8],
) -> Result<Bytes> {
    let begin = v1::UploadBundleBegin {
        lease_id: lease.lease_id.clone(),
        lease_log_index: lease.log_index,
        bundle_id: Bytes::copy_from_slice(bundle.id.as_bytes()),
        bytes: bundle.bytes,
        offset: 0,
        kind: bundle.header.header().kind.as_str().to_owned(),
    };
    let mut parts = vec![v1::upload_bundle_request::Part::Begin(begin)];
    parts.extend(
        bytes
            .chunks(PIECE_BYTES)
            .map(|piece| v1::upload_bundle_request::Part::Data(Bytes::copy_from_slice(piece))),
    );
    let messages: Vec<v1::UploadBundleRequest> =
        parts.into_iter().map(|part| v1::UploadBundleRequest { part: Some(part) }).collect();
    client
        .call("uploading the test bundle", |channel| {
            let messages = futures::stream::iter(messages.clone());
            async move { BackupClient::new(channel).upload_bundle(messages).await }
        })
        .await?;
    Ok(Bytes::copy_from_slice(bundle.id.as_bytes()))
}
