//! Encodes SSO logins and users, in log entries and in the state.

use super::retention::WireSelector;
use crate::command::{ResetSsoUser, SsoLogin};
use crate::model::{SsoLoginRecord, SsoUser};

wire_messages! {
    message WireSsoLoginRecord for SsoLoginRecord {
        bytes token = 1;
        bytes key = 2;
        uint64 issued = 3;
        uint64 ends = 4;
    }

    message WireSsoLogin for SsoLogin {
        bytes subject = 1;
        string identity = 2;
        uint32 role = 3;
        message<WireSelector> limit = 4;
        message<WireSsoLoginRecord> login = 5;
    }

    message WireResetSsoUser for ResetSsoUser {
        string user = 1;
    }

    message WireSsoUserEntry for String => SsoUser {
        #[key] string user = 1;
        bytes subject = 2;
        string identity = 3;
        uint32 resets = 4;
        list<WireSsoLoginRecord> logins = 5;
    }
}
