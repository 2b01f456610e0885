//! Issues, encodes, lists and revokes the tokens with which agents, users and coordinators join a
//! fleet.

pub mod bulk;
pub mod clusters;
mod codec;
pub mod enroll;
pub mod issuer;
pub mod join;
pub mod profile;
