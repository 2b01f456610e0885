//! Tests of `--from` with the logins of the AWS CLI, gcloud and the Azure CLI, and of stores' errors.

use std::sync::{Arc, Mutex};

use proto_types::{Code, lock};
use serde_json::json;
use tests::cli::CliOutput;
use tests::host::binary::write_program;
use tests::host::ports::Port;
use tests::servers::http_helpers::{complete_response, serve};
use tests::servers::peers;
use tests::{Cli, text};
use tokio_util::task::AbortOnDropHandle;

const AWS_PROFILE: &str = "[default]\nregion = eu-west-3\nendpoint_url = URL\n";

/// A home directory, and a server that acts as the AWS SSO portal and as an empty store.
struct Laptop {
    home: tempfile::TempDir,
    port: Port,
    authorizations: Arc<Mutex<Vec<String>>>,
    _server: AbortOnDropHandle<()>,
}

impl Laptop {
    async fn start() -> Self {
        let (port, authorizations) = (Port::reserve(), Arc::<Mutex<Vec<String>>>::default());
        let seen = authorizations.clone();
        let _server = serve(&port, move |request| {
            let header = request.headers().get("authorization");
            lock(&seen).extend(header.map(|it| it.to_str().expect("text").to_owned()));
            let role = json!({"roleCredentials": {"accessKeyId": "sso", "secretAccessKey": "s",
                "sessionToken": "t", "expiration": 4_000_000_000_000_u64}});
            let denial =
                "<Error><Code>AccessDenied</Code><Message>no kms:Decrypt</Message></Error>";
            let unversioned = "<R><IsTruncated>false</IsTruncated><Version><Key>p/a</Key>\
                <VersionId>null</VersionId><IsLatest>true</IsLatest>\
                <LastModified>2020-01-01T00:00:00Z</LastModified></Version></R>";
            std::future::ready(Some(match request.uri().to_string() {
                uri if uri.starts_with("/federation") => complete_response(200, role.to_string()),
                uri if uri.starts_with("/kms") => complete_response(403, denial),
                uri if uri.contains("versions") => complete_response(200, unversioned),
                uri if uri.contains("list") => complete_response(200, "<R><Blobs/></R>"),
                _ => complete_response(404, ""),
            }))
        })
        .await;
        Self { home: tempfile::tempdir().expect("a directory"), port, authorizations, _server }
    }

    fn url(&self) -> String {
        format!("http://{}", self.port.address())
    }

    fn write(&self, name: &str, content: &str) {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("made");
        std::fs::write(path, content.replace("URL", &self.url())).expect("written");
    }

    fn install(&self, name: &str, script: &str) {
        write_program(&self.home.path().join(name), format!("#!/bin/sh\n{script}\n").as_bytes());
    }

    async fn run(&self, line: &str, variables: &[(&str, &str)]) -> CliOutput {
        let mut command = Cli::without_user().command(&line.split(' ').collect::<Vec<_>>());
        command
            .env_clear()
            .current_dir(&self.home)
            .envs(["HOME", "PATH"].map(|it| (it, self.home.path())));
        // Even if a login is overlooked, no request reaches a cloud or its metadata service.
        let urls = "GOOGLE_BASE_URL AZURE_STORAGE_ENDPOINT AWS_METADATA_ENDPOINT AZURE_MSI_ENDPOINT HTTP_PROXY HTTPS_PROXY";
        command.envs(urls.split(' ').map(|it| (it, self.url())));
        command.envs(["GCE_METADATA_HOST", "GCE_METADATA_IP"].map(|it| (it, self.port.address())));
        command.env("NO_PROXY", "127.0.0.1").env("AWS_EC2_METADATA_DISABLED", "true");
        command.envs(variables.iter().copied());
        Cli::finish(command).await
    }

    /// Reads the empty store, and returns the `Authorization` header of each request.
    async fn read(&self, url: &str, variables: &[(&str, &str)]) -> Vec<String> {
        let listed = self.run(&format!("backup list --from {url}"), variables).await;
        listed.assert_refused(url, Code::NothingMatches, &["found no backups"]);
        std::mem::take(&mut lock(&self.authorizations))
    }
}

#[tests::second_tier]
async fn aws_sso_profile_supplies_the_credentials() {
    let skip = |it: String| tests::skip::skip("aws_sso_profile_supplies_the_credentials", &it);
    let Ok(aws) = peers::server("aws", "2.36.47").map_err(skip) else { return };
    let laptop = Laptop::start().await;
    laptop.write(
        ".aws/config",
        "[profile oncall]\nsso_session = corp\nsso_account_id = 1\nsso_role_name = r\nendpoint_url = URL\n\
         [sso-session corp]\nsso_start_url = URL\nsso_region = eu-west-1\n",
    );
    let variables = [("AWS_PROFILE", "oncall"), ("PATH", text(aws.parent().expect("a parent")))];
    let refused = laptop.run("backup list --from s3://b/p", &variables).await;
    refused.assert_refused(
        "logged out",
        Code::Unavailable,
        &["SSO", "aws sso login --profile oncall"],
    );
    // `aws sso login` names this file after the SHA-1 of the session's name.
    let token = r#"{"accessToken": "a", "expiresAt": "2099-01-01T00:00:00Z"}"#;
    laptop.write(".aws/sso/cache/ee0bfd2552fbd840c02cc48b6e823320543c450f.json", token);
    assert!(laptop.read("s3://b/p", &variables).await[0].contains("=sso/"));

    let recover = "fleet recover --from s3://b/p --dir new --listen 127.0.0.1:7401 --shares";
    let refused = laptop.run(recover, &variables).await;
    refused.assert_refused("a recovery", Code::InvalidConfig, &["oncall", "--settings"]);
}

#[tests::second_tier]
async fn cloud_logins_are_used_and_renewed() {
    let laptop = Laptop::start().await;
    laptop.write(".aws/config", &format!("{AWS_PROFILE}role_arn = r\n"));
    laptop.install(
        "aws",
        r#"[ -e ran ] && year=2099 || year=2000; : > ran
        echo '{"AccessKeyId": "'$year'", "SecretAccessKey": "s", "Expiration": "'$year'-01-01T00:00:00+00:00"}'"#,
    );
    let seen = laptop.read("s3://b/p", &[]).await;
    assert!(seen[0].contains("=2000/") && seen[1].contains("=2099/"), "{seen:?}");

    laptop.write(".config/gcloud/credentials.db", "");
    laptop.install("gcloud", "echo $2 $$");
    let seen = laptop.read("gs://b/p", &[]).await;
    assert!(seen[0].starts_with("Bearer print-access-token") && seen[0] == seen[1], "{seen:?}");
    let impersonated = r#"{"type": "impersonated_service_account"}"#;
    laptop.write(".config/gcloud/application_default_credentials.json", impersonated);
    assert!(laptop.read("gs://b/p", &[]).await[0].starts_with("Bearer application-default"));
    laptop.write("federation.json", r#"{"type": "external_account"}"#);
    let file = [("GOOGLE_APPLICATION_CREDENTIALS", "federation.json")];
    assert!(laptop.read("gs://b/p", &file).await[0].starts_with("Bearer application-default"));

    laptop.write(".azure/azureProfile.json", r#"{"subscriptions": [{"user": {}}]}"#);
    let token = json!({"accessToken": "az", "tokenType": "Bearer", "expiresOn": "2099-01-01 00:00:00.000000"});
    laptop.install("az", &format!("echo '{token}'"));
    let account = [("AZURE_STORAGE_ACCOUNT", "home"), ("AZURE_STORAGE_KEY", "a2V5")];
    assert_eq!(laptop.read("az://b/p", &account[..1]).await[0], "Bearer az");
    assert!(laptop.read("az://b/p", &account).await[0].starts_with("SharedKey home:"));
    let tenant = [account[0], ("AZURE_TENANT_ID", "corp")];
    assert_eq!(laptop.read("az://b/p", &tenant).await[0], "Bearer az");

    // AWS CloudShell sets these variables.
    laptop.write(".aws/config", AWS_PROFILE);
    let url = laptop.url();
    let shell =
        [("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url), ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "t")];
    assert!(laptop.read("s3://b/p", &shell).await[0].contains("=2099/"));
}

#[tests::second_tier]
async fn unreadable_bucket_names_the_next_step() {
    let laptop = Laptop::start().await;
    laptop.write(".aws/config", AWS_PROFILE);
    laptop.write(".aws/credentials", "[default]\naws_access_key_id=k\naws_secret_access_key=s\n");
    let seen = laptop.read("s3://b/p", &[]).await;
    assert!(seen[0].contains("=k/") && seen[0].contains("/eu-west-3/"), "{seen:?}");
    for (line, code, part) in [
        (
            "backup list --from s3://kms",
            Code::Unavailable,
            "s3://kms: AccessDenied: no kms:Decrypt",
        ),
        ("changes --from s3://b/p --bucket-at 1h", Code::NothingMatches, "no versioning"),
        ("open a --from file:///b --bucket-at 1h", Code::InvalidArgument, "#damaged-bucket"),
        ("backup show --from a.srx --bucket-at 1h", Code::InvalidArgument, "requires --from s3"),
        ("backup diff a@1 a@2 --bucket-at 1h", Code::InvalidArgument, "requires --from s3"),
    ] {
        laptop.run(line, &[]).await.assert_refused(line, code, &[part]);
    }
}
