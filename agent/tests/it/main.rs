//! The agent through its public door: whole backups against a fake fleet that keeps the rules of
//! the protocol and can be told to misbehave, and whole restores of what it kept.

mod backup;
mod command;
mod coordinators;
mod export;
mod fleet;
mod history;
mod keys;
mod local;
mod pruned;
mod restore;
mod seam;
mod sources;
mod story;
mod tables;
mod tree;
mod unprivileged;
mod upload;
