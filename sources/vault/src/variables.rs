//! Reads the environment variables of Vault's and OpenBao's clients.

/// Two variables with the same meaning and different values.
#[derive(Debug, thiserror::Error)]
#[error("VAULT_{0} and BAO_{0} have different values; unset one of them")]
pub struct VariableConflict(String);

/// Returns a variable's trimmed value. A `VAULT_` variable may also have the prefix `BAO_`, and an
/// empty variable counts as unset.
pub fn client_variable(name: &str) -> Result<Option<String>, VariableConflict> {
    let read = |name: &str| {
        std::env::var(name).ok().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty())
    };
    let Some(suffix) = name.strip_prefix("VAULT_") else { return Ok(read(name)) };
    match (read(name), read(&format!("BAO_{suffix}"))) {
        (Some(vault), Some(bao)) if vault.trim_end_matches('/') != bao.trim_end_matches('/') => {
            Err(VariableConflict(suffix.to_owned()))
        }
        (vault, bao) => Ok(vault.or(bao)),
    }
}
