//! Signs, with the fleet's recovery key, the statement that makes the redeemer of an enrollment
//! token an admin.

use proto_types::AdminAdmission;

use crate::keys::RecoverySecret;

impl RecoverySecret {
    /// Signs a statement that the redeemer of a token becomes an admin.
    pub fn sign_admission(&self, admission: &AdminAdmission) -> [u8; 64] {
        self.signing_key().sign_raw(&admission.signing_input())
    }
}
