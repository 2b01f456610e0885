//! Encodes the queue of notification events and its commands.

use proto_types::ClusterId;

use super::commands::WireFindingKey;
use crate::command::{ObservedVerdict, RecordDelivery, RecordVerdicts, SetReceivers};
use crate::model::{NotificationEvent, ReceiverProgress, VerdictReasons};

wire_messages! {
    message WireSetReceivers for SetReceivers {
        repeated<string> names = 1;
        bytes unprotected = 2;
    }

    message WireObservedVerdict for ObservedVerdict {
        bytes cluster = 1;
        string reason = 2;
        string message = 3;
        string remedy = 4;
        repeated<uint64> reasons = 5;
    }

    message WireVerdictReasons for ClusterId => VerdictReasons as "verdict row" {
        #[key] bytes cluster = 1;
        repeated<uint64> hashes = 2;
    }

    message WireRecordVerdicts for RecordVerdicts {
        list<WireObservedVerdict> verdicts = 1;
    }

    message WireRecordDelivery for RecordDelivery {
        string receiver = 1;
        uint64 delivered = 2;
        uint64 sending = 3;
    }

    message WireReceiverEntry for String => ReceiverProgress as "receiver row" {
        #[key] string name = 1;
        uint64 delivered = 2;
        uint64 sending = 3;
        uint64 since = 4;
    }

    message WireNotificationEntry for u64 => NotificationEvent as "notification row" {
        #[key] uint64 number = 1;
        uint32 change = 2;
        uint64 time = 3;
        message<WireFindingKey> key = 4;
        uint32 severity = 5;
        uint32 previous_severity = 6;
        string cluster_name = 7;
        map<string, string> labels = 8;
        string message = 9;
        string remedy = 10;
        repeated<uint64> held = 11;
    }
}
