//! What is in a snapshot of Consul: keys with their values, and the token that may do everything. All of it is in
//! clear there.

use rmpv::Value;
use zeroize::Zeroizing;

use crate::records::Record;
use crate::{Flaw, Mark, Product, Snapshot, mark};

const TOKEN: u8 = 17;
/// The policy `global-management`.
const MANAGEMENT: &[u8] = b"00000000-0000-0000-0000-000000000001";

/// One key of the key-value store.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    /// Its whole name; that of a folder ends with `/`.
    pub name: Vec<u8>,
    /// Any bytes.
    pub value: Zeroizing<Vec<u8>>,
    /// A number that is its users' to give a meaning.
    pub flags: u64,
    /// The index of its last change.
    pub modify_index: u64,
}

fn field<'v>(record: &'v Value, name: &str) -> Option<&'v Value> {
    let mut fields = record.as_map()?.iter();
    fields.find(|(key, _)| key.as_slice() == Some(name.as_bytes())).map(|(_, value)| value)
}

/// Strings are in MessagePack's old form, in which they are any bytes.
fn bytes<'v>(record: &'v Value, name: &str) -> &'v [u8] {
    field(record, name).and_then(Value::as_slice).unwrap_or_default()
}

impl Key {
    pub(crate) fn of(record: Value) -> Option<Self> {
        let number = |name| field(&record, name).map_or(Some(0), Value::as_u64);
        Some(Self {
            name: field(&record, "Key")?.as_slice()?.to_vec(),
            value: Zeroizing::new(bytes(&record, "Value").to_vec()),
            flags: number("Flags")?,
            modify_index: number("ModifyIndex")?,
        })
    }

    /// Of its value and flags.
    #[must_use]
    pub fn mark(&self) -> Mark {
        mark(&[&self.value, &self.flags.to_be_bytes()])
    }
}

/// What a type of records is called, where that is known.
#[must_use]
pub const fn type_name(kind: u8) -> Option<&'static str> {
    Some(match kind {
        0 => "nodes, services and checks",
        2 => "keys",
        3 => "sessions",
        9 => "autopilot",
        16 => "indexes",
        TOKEN => "ACL tokens",
        19 => "ACL policies",
        22 => "config entries",
        29 => "chunking",
        30 => "federation states",
        _ => return None,
    })
}

impl Snapshot {
    /// Hands over each of Consul's keys. Returns the token from `consul acl bootstrap`, or where that was deleted
    /// another that may do everything and never ends; none where there are no ACLs.
    ///
    /// # Errors
    /// When it is Vault's, or cannot be read again.
    pub fn consul(&self, see: &mut dyn FnMut(Key)) -> Result<Option<Zeroizing<String>>, Flaw> {
        if self.product != Product::Consul {
            return Err(Flaw::OtherProduct(self.product));
        }
        let mut oldest: Option<(u64, Zeroizing<String>)> = None;
        self.each(&mut |record| {
            match record {
                Record::Key(key) => see(key),
                Record::Other(TOKEN, token) if is_management(&token) => {
                    let made = field(&token, "CreateIndex").and_then(Value::as_u64);
                    let made = made.unwrap_or(u64::MAX);
                    if oldest.as_ref().is_none_or(|(before, _)| made < *before) {
                        let secret = String::from_utf8_lossy(bytes(&token, "SecretID"));
                        oldest = Some((made, Zeroizing::new(secret.into_owned())));
                    }
                }
                Record::Other(..) | Record::Header | Record::Entry { .. } => {}
            }
            Ok(())
        })?;
        Ok(oldest.map(|(_, secret)| secret))
    }
}

fn is_management(token: &Value) -> bool {
    let policies = field(token, "Policies").and_then(Value::as_array);
    field(token, "ExpirationTime").is_none_or(Value::is_nil)
        && policies.is_some_and(|all| all.iter().any(|policy| bytes(policy, "ID") == MANAGEMENT))
}
