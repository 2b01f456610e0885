//! Simulated hosts with their own IP addresses, built from network namespaces on a bridge.
//!
//! The bridge has its own namespace, so the machine's network is not affected. This requires root.
//! Without it, tests report that they were skipped.

use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::runtime::Runtime;

/// A set of hosts on one bridge. The namespaces are deleted on drop.
#[derive(Debug)]
pub struct NamespaceNetwork {
    prefix: String,
    hosts: u8,
}

/// Runs `ip` with whitespace-separated arguments, and returns whether it succeeded.
fn ip(words: &str) -> bool {
    let run = Command::new("ip")
        .args(words.split_whitespace())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    run.is_ok_and(|status| status.success())
}

impl NamespaceNetwork {
    /// Creates `hosts` hosts, numbered from 1. Returns `None` if that is not permitted or `ip` is
    /// missing.
    pub fn create(hosts: u8) -> Option<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let net = Self { prefix: format!("srt-{}-{number}", std::process::id()), hosts };
        net.build().then_some(net)
    }

    fn build(&self) -> bool {
        let wire = self.bridge_namespace();
        ip(&format!("netns add {wire}"))
            && ip(&format!("-n {wire} link add wire type bridge"))
            && ip(&format!("-n {wire} link set wire up"))
            && (1..=self.hosts).all(|number| {
                let host = self.host(number);
                ip(&format!("netns add {host}"))
                    && ip(&format!(
                        "-n {wire} link add port{number} type veth peer name eth0 netns {host}"
                    ))
                    && ip(&format!("-n {wire} link set port{number} master wire up"))
                    && ip(&format!("-n {host} address add {}/24 dev eth0", Self::ip_of(number)))
                    && ip(&format!("-n {host} link set lo up"))
                    && ip(&format!("-n {host} link set eth0 up"))
            })
    }

    fn bridge_namespace(&self) -> String {
        format!("{}-wire", self.prefix)
    }

    /// Returns the name of a host's namespace.
    pub fn host(&self, number: u8) -> String {
        format!("{}-{number}", self.prefix)
    }

    /// Returns a host's IP address.
    pub fn ip_of(number: u8) -> String {
        format!("10.77.0.{number}")
    }

    /// Disconnects a host from the bridge. Its traffic is silently dropped in both directions.
    pub fn disconnect(&self, number: u8) {
        assert!(
            ip(&format!("-n {} link set port{number} down", self.bridge_namespace())),
            "host {number}"
        );
    }

    /// Reconnects a host to the bridge.
    pub fn reconnect(&self, number: u8) {
        assert!(
            ip(&format!("-n {} link set port{number} up", self.bridge_namespace())),
            "host {number}"
        );
    }

    fn enter(&self, number: u8) -> impl Fn() + Send + Sync + 'static {
        let place = format!("/run/netns/{}", self.host(number));
        let place = File::open(&place).unwrap_or_else(|error| panic!("{place}: {error}"));
        move || {
            move_into_link_name_space(place.as_fd(), Some(LinkNameSpaceType::Network))
                .expect("root may enter a namespace");
        }
    }

    /// Returns a runtime whose tasks open their sockets on this host. This does not apply to the
    /// future passed to `block_on`, which is not a task.
    pub fn runtime(&self, number: u8) -> Runtime {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .on_thread_start(self.enter(number))
            .build()
            .expect("a runtime")
    }

    /// Runs `work` on a host and waits for the result. Propagates any panic.
    pub fn on_host<T: Send + 'static, F: Future<Output = T>>(
        &self,
        number: u8,
        work: impl FnOnce() -> F + Send + 'static,
    ) -> T {
        let (enter, runtime) = (self.enter(number), self.runtime(number));
        let thread = std::thread::spawn(move || {
            enter();
            runtime.block_on(work())
        });
        thread.join().unwrap_or_else(|reason| std::panic::resume_unwind(reason))
    }

    /// Installs one-way partitions, replacing any earlier ones. In each pair, the second host drops
    /// all packets from the first.
    ///
    /// Returns an error if no packet filter is available.
    pub fn try_partition(&self, pairs: &[(u8, u8)]) -> Result<(), String> {
        (1..=self.hosts).try_for_each(|host| {
            let silent = pairs.iter().filter(|(_, deaf)| *deaf == host);
            let mut rules = "flush ruleset\ntable ip t {\nchain c {\n".to_owned();
            rules.push_str("type filter hook input priority 0\n");
            for (from, _) in silent {
                let _ = writeln!(rules, "ip saddr {} drop", Self::ip_of(*from));
            }
            rules.push_str("}\n}\n");
            self.filter(host, &rules)
        })
    }

    fn filter(&self, host: u8, rules: &str) -> Result<(), String> {
        let mut nft = Command::new("ip")
            .args(["netns", "exec", &self.host(host), "nft", "-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("ip cannot be run: {error}"))?;
        let mut input = nft.stdin.take().expect("it is piped");
        // If `nft` exits before reading all input, its standard error explains why.
        let _ = input.write_all(rules.as_bytes());
        drop(input);
        let done = nft.wait_with_output().map_err(|error| error.to_string())?;
        let stderr = String::from_utf8_lossy(&done.stderr).trim().to_owned();
        if done.status.success() { Ok(()) } else { Err(format!("nft: {stderr}")) }
    }

    /// Like [`NamespaceNetwork::try_partition`], but panics on failure.
    pub fn partition(&self, pairs: &[(u8, u8)]) {
        self.try_partition(pairs).unwrap_or_else(|reason| panic!("{reason}"));
    }
}

impl Drop for NamespaceNetwork {
    fn drop(&mut self) {
        for number in 1..=self.hosts {
            ip(&format!("netns delete {}", self.host(number)));
        }
        ip(&format!("netns delete {}", self.bridge_namespace()));
    }
}
