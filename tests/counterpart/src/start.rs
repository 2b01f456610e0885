//! What a test chooses: how a controller starts, and what goes wrong in it.

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

/// The numbered keys of the store Secret. The highest number is the current key.
pub type Keys = BTreeMap<u32, Vec<u8>>;

/// A TLS certificate with its key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate, as PEM.
    pub certificate: String,
    /// Its private key, as PEM.
    pub key: String,
}

impl Identity {
    /// A new self-signed certificate whose common name and only DNS name are `neuvector`.
    pub fn new() -> Self {
        let key = rcgen::KeyPair::generate().expect("a key pair");
        let mut params = rcgen::CertificateParams::new(["neuvector".to_owned()]).expect("a name");
        params.distinguished_name.push(rcgen::DnType::CommonName, "neuvector");
        let certificate = params.self_signed(&key).expect("a certificate").pem();
        Self { certificate, key: key.serialize_pem() }
    }
}

impl Default for Identity {
    fn default() -> Self {
        Self::new()
    }
}

/// All that a controller is started with.
#[derive(Clone, Debug)]
pub struct Start {
    /// A loopback address. The ports are fixed: 10443 for REST, 20443 and 30443 for the webhooks,
    /// 18500 for `/ready`.
    pub ip: IpAddr,
    /// The certificate of the REST port.
    pub identity: Identity,
    /// The store Secret. From v5.4.7 on it needs a current key of 32 bytes or more.
    pub keys: Keys,
    /// The first password of `admin`, if the state brings no such user.
    pub bootstrap_password: String,
    /// Such as `v5.6.0`. Below v5.4.7 fields are sealed with the fixed key.
    pub version: String,
    /// What the controller holds when it comes up.
    pub state: State,
}

/// What a controller holds when it comes up.
#[derive(Clone, Debug)]
pub enum State {
    /// A new installation, which waits for the bootstrap login.
    Empty,
    /// The pairs of this gzip export, byte for byte.
    Export(Vec<u8>),
    /// The `*.backup` files of this directory. Endpoints without a file are as if newly installed.
    Volume(PathBuf),
    /// A small invented installation, all of whose names begin with `quay`.
    Example,
}

/// Something that goes wrong in a real controller.
#[derive(Clone, Debug)]
pub enum Fault {
    /// Exports lack whole endpoints, with status 200 and a clean gzip. REST lists still show them.
    MissedLocks {
        /// Such as `group`.
        endpoints: Vec<String>,
        /// How many exports from now on.
        times: u32,
        /// How long each of them takes.
        wait: Duration,
    },
    /// The next import purges, writes some pairs and ends with status 500, code 18. Sessions go
    /// on; its temporary token does not, nor does an API key that it purged.
    ImportFailsAfter {
        /// How many pairs of the file it gets through.
        pairs: usize,
    },
    /// The next import purges as usual, does not write one endpoint, and ends as `done`.
    ImportSkips {
        /// Such as `server`.
        endpoint: String,
    },
    /// The next import stalls: polls get status 200 and `no_response`. Then it goes on.
    NoResponse {
        /// How many polls get that answer.
        polls: u32,
    },
    /// Whether `GET /v1/eula` answers 500.
    EulaBroken(bool),
}

/// A loopback address that neither this process nor another running one was given.
pub fn free_ip() -> IpAddr {
    // A socket that stays bound until the process ends is the claim on its address.
    static CLAIMS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    for _ in 0..1000 {
        let ip = [127, fastrand::u8(64..255), fastrand::u8(..), fastrand::u8(1..255)].into();
        if let Ok(claim) = UdpSocket::bind((ip, 18499)) {
            CLAIMS.lock().expect("the claims").push(claim);
            return ip;
        }
    }
    panic!("no address of 127.0.0.0/8 can be bound");
}
