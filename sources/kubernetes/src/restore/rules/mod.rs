//! Rules for selecting, ordering, rewriting and comparing restored objects. They perform no I/O.

pub(crate) mod access;
pub(crate) mod applied_configuration;
pub(crate) mod assigned_fields;
pub(crate) mod decide;
pub(crate) mod filter;
pub(crate) mod helm_record;
pub(crate) mod label_query;
pub(crate) mod legacy_addresses;
pub(crate) mod namespace_mapping;
pub(crate) mod order;
pub(crate) mod reach;
pub(crate) mod reclaim;
pub(crate) mod schema_defaults;
pub(crate) mod user_changes;
pub(crate) mod volume;
