//! Formats kube-rs errors without leaking credentials. The library's errors can quote tokens,
//! passwords and keys from the files it reads and the commands it runs, so only text known to be
//! safe is passed on. Performs no I/O.

use std::error::Error;

use ::kube::client::AuthError;
use ::kube::config::KubeconfigError;

use super::error_chain;

/// Describes a failed API request.
pub(crate) fn describe_client_error(error: &::kube::Error) -> String {
    use ::kube::Error as E;
    match error {
        E::Auth(error) => describe_auth_error(error),
        E::Service(error) => match find_auth_error(error.as_ref()) {
            Some(error) => describe_auth_error(error),
            // Connection errors come from our own transport, which has no access to credentials.
            None => error_chain(error.as_ref()),
        },
        E::HyperError(error) => error_chain(error),
        E::ReadEvents(error) => error_chain(error),
        E::InferKubeconfig(error) => describe_kubeconfig_error(error),
        E::RustlsTls(_) => "invalid TLS certificates or key".to_owned(),
        E::SerdeError(error) => {
            format!("invalid response at line {}, column {}", error.line(), error.column())
        }
        _ => "cannot send the request".to_owned(),
    }
}

/// Finds an authentication error in the source chain.
fn find_auth_error<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e AuthError> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(|error| {
        let of_client = error.downcast_ref::<::kube::Error>();
        let of_client = of_client.and_then(|error| match error {
            ::kube::Error::Auth(error) => Some(error),
            _ => None,
        });
        error.downcast_ref::<AuthError>().or(of_client)
    })
}

fn describe_auth_error(error: &AuthError) -> String {
    match error {
        AuthError::AuthExecStart(error) => {
            format!("cannot run the kubeconfig's credential plugin: {error}")
        }
        // Show only the command name: its arguments, environment and output may contain secrets.
        AuthError::AuthExecRun { cmd, out } => {
            let name = std::path::Path::new(cmd).file_name().unwrap_or_default();
            let name = name.to_string_lossy();
            format!("the kubeconfig's credential plugin {name} failed ({})", out.status)
        }
        AuthError::AuthExecParse(_) | AuthError::ExecPluginFailed => {
            "the kubeconfig's credential plugin returned no credentials".to_owned()
        }
        AuthError::MissingCommand => {
            "the kubeconfig's credential plugin has no `command`".to_owned()
        }
        AuthError::ReadTokenFile(error, path) => {
            format!("cannot read the token file {}: {error}", backup::text::escape::path(path))
        }
        AuthError::InvalidBasicAuth(_) | AuthError::InvalidBearerToken(_) => {
            "the token or password contains invalid characters".to_owned()
        }
        _ => "cannot authenticate with the kubeconfig's credentials".to_owned(),
    }
}

/// Describes an unusable kubeconfig.
pub(crate) fn describe_kubeconfig_error(error: &KubeconfigError) -> String {
    use KubeconfigError as E;
    match error {
        E::ReadConfig(error, _) => error.to_string(),
        // The parser's own message quotes the surrounding lines.
        E::Parse(error) => match error.location() {
            Some(place) => {
                format!(
                    "invalid kubeconfig syntax at line {}, column {}",
                    place.line(),
                    place.column()
                )
            }
            None => "invalid kubeconfig syntax".to_owned(),
        },
        E::ParseProxyUrl(_) => "invalid proxy URL in the kubeconfig or HTTPS_PROXY".to_owned(),
        E::ParseCertificates(_) => "cannot parse its certificates".to_owned(),
        E::CurrentContextNotSet
        | E::KindMismatch
        | E::ApiVersionMismatch
        | E::LoadContext(_)
        | E::LoadClusterOfContext(_)
        | E::MissingClusterUrl
        | E::ParseClusterUrl(_)
        | E::LoadCertificateAuthority(_)
        | E::LoadClientCertificate(_)
        | E::LoadClientKey(_) => error_chain(error),
        _ => "invalid kubeconfig".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use ::kube::config::{KubeConfigOptions, Kubeconfig};
    use tower::BoxError;

    use super::*;

    /// Builds a client from a kubeconfig with the given user entry.
    async fn client(user: &str) -> Result<::kube::Client, ::kube::Error> {
        let text = format!(
            "current-context: x\ncontexts: [{{name: x, context: {{cluster: c, user: u}}}}]\n\
             clusters: [{{name: c, cluster: {{server: 'https://127.0.0.1:1'}}}}]\n\
             users: [{{name: u, user: {user}}}]\n"
        );
        let file = Kubeconfig::from_yaml(&text).unwrap();
        let options = KubeConfigOptions::default();
        let config = ::kube::Config::from_custom_kubeconfig(file, &options).await.unwrap();
        super::super::transport::client(config, None, std::time::Duration::ZERO)
    }

    #[tokio::test]
    async fn kubernetes_errors_from_authentication_do_not_leak_secrets() {
        let exec = |script: &str| {
            format!(
                "{{exec: {{apiVersion: client.authentication.k8s.io/v1, interactiveMode: Never, \
                 command: /bin/sh, args: [-c, '{script}', hunter2], env: [{{name: S, value: hunter2}}]}}}}"
            )
        };
        for (user, expected) in [
            (exec("echo hunter2; exit 3"), "sh failed (exit status: 3)"),
            (exec("echo hunter2"), "no credentials"),
            (exec("echo [hunter2"), "no credentials"),
            ("{exec: {command: /none/hunter}}".to_owned(), "No such file"),
            ("{token: \"hunter2\\u0001\"}".to_owned(), "characters"),
            (
                "{client-certificate-data: aHVudGVyMg==, client-key-data: aHVudGVyMg==}".to_owned(),
                "TLS",
            ),
        ] {
            let message =
                describe_client_error(&client(&user).await.err().expect("authentication fails"));
            assert!(
                message.contains(expected) && !message.contains("hunter2"),
                "{user}: {message}"
            );
        }
        // A token with a trailing newline is valid.
        let file = "{token: \"abc\\n\"}";
        assert!(client(file).await.is_ok());
        // Errors during token refresh are redacted too.
        let error = AuthError::AuthExec("hunter2".to_owned());
        let error = ::kube::Error::Service(BoxError::from(error));
        assert_eq!(
            describe_client_error(&error),
            "cannot authenticate with the kubeconfig's credentials"
        );
    }

    #[test]
    fn kubernetes_errors_do_not_quote_kubeconfig_lines() {
        let error = Kubeconfig::from_yaml("users:\n- name: u\n  user: {token: [hunter2]}\n");
        let message = describe_kubeconfig_error(&error.unwrap_err());
        assert!(message.contains("line 3") && !message.contains("hunter2"), "{message}");
    }
}
