//! Injects faults into real processes: crashes, network failures, full disks and misbehaving peers.

pub mod crash_points;
pub mod hostile;
pub mod malicious_coordinator;
pub mod netns;
pub mod proxy;
pub mod strace;
pub mod tmpfs;
