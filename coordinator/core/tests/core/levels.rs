//! The feature levels at which the rules of `apply` change. Stored logs depend on these numbers.

use proto_types::Level;

pub(crate) const ACCESS_LEVEL: Level = Level::new(8);
pub(crate) const MANAGEMENT_LEVEL: Level = Level::new(8);
pub(crate) const NOTIFICATIONS_LEVEL: Level = Level::new(9);
pub(crate) const SSO_LEVEL: Level = Level::new(9);
pub(crate) const TIME_CORRECTION_LEVEL: Level = Level::new(9);
pub(crate) const LOSS_LEVEL: Level = Level::new(10);
pub(crate) const AUTOMATION_LEVEL: Level = Level::new(11);
