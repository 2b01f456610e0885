//! Startup options and injectable faults of the fake NeuVector controller.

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
    /// The PEM-encoded certificate.
    pub certificate: String,
    /// The PEM-encoded private key.
    pub key: String,
}

impl Identity {
    /// Generates a self-signed certificate whose common name and only DNS name are `neuvector`.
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

/// Startup options for a fake controller.
#[derive(Clone, Debug)]
pub struct ControllerOptions {
    /// A loopback address. The ports are fixed: 10443 for REST, 20443 and 30443 for the webhooks,
    /// 18500 for `/ready`.
    pub ip: IpAddr,
    /// The certificate of the REST port.
    pub identity: Identity,
    /// The store Secret. v5.4.7 and later need a current key of at least 32 bytes.
    pub keys: Keys,
    /// The initial password of `admin`, used if the state has no such user.
    pub bootstrap_password: String,
    /// The version to emulate, such as `v5.6.0`. Versions before v5.4.7 encrypt fields with the
    /// fixed key.
    pub version: String,
    pub state: InitialState,
}

/// The initial state of a fake controller.
#[derive(Clone, Debug)]
pub enum InitialState {
    /// A fresh installation that is waiting for the bootstrap login.
    Empty,
    /// The pairs of this gzip export, byte for byte.
    Export(Vec<u8>),
    /// The `*.backup` files in this directory. Endpoints without a file get the installation
    /// defaults.
    Volume(PathBuf),
    /// A small sample installation with names that start with `quay`.
    Example,
}

/// A failure mode of a real controller that the fake can reproduce.
#[derive(Clone, Debug)]
pub enum Fault {
    /// Exports omit entire endpoints but still return status 200 and valid gzip. REST lists still
    /// show those endpoints.
    MissedLocks {
        /// The endpoints to omit, such as `group`.
        endpoints: Vec<String>,
        /// Number of exports affected.
        times: u32,
        /// Delay of each affected export.
        wait: Duration,
    },
    /// The next import purges, writes some pairs and fails with status 500, code 18. Sessions stay
    /// valid, but its temporary token and any purged API key do not.
    ImportFailsAfter {
        /// Number of pairs written before the failure.
        pairs: usize,
    },
    /// The next import purges as usual, skips one endpoint, and still reports `done`.
    ImportSkips {
        /// The endpoint to skip, such as `server`.
        endpoint: String,
    },
    /// The next import stalls, so that polls return status 200 and `no_response`, and then resumes.
    NoResponse {
        /// Number of polls that return `no_response`.
        polls: u32,
    },
    /// The replica that receives the next export request dies without responding.
    ReplicaDiesDuringExport,
    /// The replica that runs the next import purges, writes some pairs and dies. The other running
    /// replicas then refuse exports with status 409 until the next import.
    ReplicaDiesDuringImport {
        /// Number of pairs written before the replica dies.
        pairs: usize,
    },
    /// All logins and API keys are rejected for this long, as they are after the purge of an import.
    ImportRejectsLogins(Duration),
    /// The next `DELETE` of an object returns status 200, but deletes nothing.
    NextDeleteIsLost,
    /// Whether `GET /v1/eula` returns 500.
    EulaBroken(bool),
    /// A custom resource sets the mode of a group, which takes effect one import late.
    ResourceMode {
        /// The group's name.
        group: String,
        /// The mode, such as `Protect`.
        mode: String,
    },
}

/// Returns a loopback address that no running process has claimed through this function.
pub fn free_ip() -> IpAddr {
    // An address is claimed by a socket that stays bound until the process exits.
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
