//! A real S3 server on loopback, with fault injection.
//!
//! By default it is `s3s-fs`, which runs on its own thread and stores objects as files, behind a
//! layer that emulates providers' restrictions. It can also be MinIO. In a simulated test,
//! coordinators bypass the server and use its directory, so no faults apply.

mod minio;
mod objects;
mod rules;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use s3s_fs::FileSystem;
use serde_json::Value;
use storage::bucket::BucketSettings;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};

use crate::host::ports::Port;
use crate::sim::scenario;
use minio::Minio;
pub use minio::program as minio_program;
use objects::S3ObjectAccess;
use rules::EmulatedS3Service;
pub use rules::{S3EmulationRules, S3Operation, S3RequestFault};

/// Environment variable with the path of a MinIO binary. If it is set, all tests that need no
/// emulated rules use MinIO.
const MINIO_PATH_VARIABLE: &str = "STRONGROOM_S3";

const BUCKET: &str = "vault";
const REGION: &str = "local";
const ACCESS: &str = "strongroom-test";
/// Access key of an account that is limited by a policy. It uses the same secret key.
const RESTRICTED: &str = "strongroom-restricted";
const SECRET: &str = "a-secret-that-nothing-may-print";

/// Availability of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum S3Availability {
    /// Serves requests.
    Good,
    /// Closes every connection.
    Down,
    /// Accepts connections but never responds.
    Stuck,
}

/// A running S3 server. It stops when dropped.
pub struct S3 {
    port: Port,
    objects: S3ObjectAccess,
    credentials: PathBuf,
    availability: watch::Sender<S3Availability>,
    end: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
    other: Option<Minio>,
    rules: Arc<Mutex<S3EmulationRules>>,
    is_restricted: AtomicBool,
    /// In a simulated test, the URL of the directory that holds the objects.
    simulated_url: Option<String>,
}

/// The backend that serves requests.
#[derive(Clone)]
enum S3Backend {
    Files(EmulatedS3Service),
    /// The `host:port` of a MinIO server.
    Other(String),
}

impl S3 {
    /// Starts a server that stores its objects in `directory`.
    pub fn start(directory: &Path) -> Self {
        let minio = std::env::var_os(MINIO_PATH_VARIABLE).filter(|_| !scenario::is_simulated());
        Self::start_backend(directory, minio.map(PathBuf::from))
    }

    /// Starts a server that is never MinIO, so that [`S3::rules`] apply.
    pub fn with_rules(directory: &Path) -> Self {
        Self::start_backend(directory, None)
    }

    /// Starts MinIO with a bucket that has Object Lock. Returns an error if MinIO is not installed.
    pub fn minio(directory: &Path) -> Result<Self, String> {
        Ok(Self::start_backend(directory, Some(minio_program()?)))
    }

    fn start_backend(directory: &Path, minio: Option<PathBuf>) -> Self {
        let root = directory.join("s3");
        std::fs::create_dir_all(root.join(BUCKET)).expect("a directory can be made");
        let credentials = directory.join("credentials");
        write_credentials(&credentials, ACCESS);
        let other = minio.map(|program| Minio::start(&program, &root));
        let rules = Arc::<Mutex<S3EmulationRules>>::default();
        let (behind, objects) = match &other {
            None => (
                S3Backend::files(root.clone(), rules.clone()),
                S3ObjectAccess::Files(root.join(BUCKET)),
            ),
            Some(minio) => {
                let settings = settings(&format!("http://{}", minio.address()), "", ACCESS);
                (S3Backend::Other(minio.address()), S3ObjectAccess::Asked(Box::new(settings)))
            }
        };
        let port = Port::reserve();
        let (availability, moods) = watch::channel(S3Availability::Good);
        let (end, ended) = oneshot::channel();
        let (ready, is_ready) = std::sync::mpsc::channel();
        let thread = {
            let address = port.address();
            std::thread::spawn(move || serve(&address, &behind, moods, ended, &ready))
        };
        is_ready.recv().expect("the server listens");
        Self {
            port,
            objects,
            credentials,
            availability,
            end: Some(end),
            thread: Some(thread),
            other,
            rules,
            is_restricted: AtomicBool::new(false),
            simulated_url: scenario::current().map(|_| scenario::bucket_url(&root.join(BUCKET))),
        }
    }

    /// Returns the emulated rules and the request log. Panics if the backend is MinIO.
    pub fn rules(&self) -> MutexGuard<'_, S3EmulationRules> {
        assert!(self.other.is_none(), "MinIO has rules of its own");
        assert!(self.simulated_url.is_none(), "a simulated test sends no requests");
        rules::lock(&self.rules)
    }

    /// Switches the settings and credentials to an account with this policy.
    pub fn allow(&self, policy: &Value) {
        let is_new = !self.is_restricted.swap(true, Ordering::Relaxed);
        match &self.other {
            Some(minio) => minio.allow(RESTRICTED, policy, is_new),
            None => drop(self.rules().policies.insert(RESTRICTED.to_owned(), policy.clone())),
        }
        if is_new {
            write_credentials(&self.credentials, RESTRICTED);
        }
    }

    /// Runs the MinIO client as the owner of `store/vault` and returns its output. Panics if it
    /// fails or the backend is not MinIO.
    pub fn minio_client(&self, arguments: &[&str]) -> String {
        self.other.as_ref().expect("a MinIO").client(arguments)
    }

    /// Returns MinIO's own `host:port`, without fault injection. Panics if the backend is not MinIO.
    pub fn minio_address(&self) -> String {
        self.other.as_ref().expect("a MinIO").address()
    }

    /// Returns the URL of MinIO's web console. Panics if the backend is not MinIO.
    pub fn minio_console(&self) -> String {
        format!("http://{}", self.other.as_ref().expect("a MinIO").console_address())
    }

    /// Returns the body of a config section, without its header. `key` is `url` or `to`.
    pub fn config(&self, key: &str, prefix: &str) -> String {
        if let Some(url) = &self.simulated_url {
            return format!("{key} = \"{url}/{prefix}\"\n");
        }
        format!(
            "{key} = \"{}\"\nendpoint = \"http://{}\"\nregion = \"{REGION}\"\n\
             allow_http = true\ncredentials = \"{}\"\n",
            url(prefix),
            self.port.address(),
            self.credentials.display()
        )
    }

    /// Returns the bucket settings for objects under `prefix`.
    pub fn settings(&self, prefix: &str) -> BucketSettings {
        let key = if self.is_restricted.load(Ordering::Relaxed) { RESTRICTED } else { ACCESS };
        settings(&format!("http://{}", self.port.address()), prefix, key)
    }

    /// Returns the environment variables with which the CLI reads this server's bucket.
    pub fn variables(&self) -> Vec<(String, String)> {
        let BucketSettings { endpoint, options, .. } = self.settings("");
        let address = [("AWS_ENDPOINT_URL", endpoint), ("AWS_REGION", Some(REGION.to_owned()))];
        let address = address.into_iter().filter_map(|(name, it)| Some((name.to_owned(), it?)));
        options.into_iter().chain(address).collect()
    }

    /// Returns the URL of a prefix.
    pub fn url(&self, prefix: &str) -> String {
        url(prefix)
    }

    /// Returns the path of the credentials file.
    pub fn credentials(&self) -> &Path {
        &self.credentials
    }

    /// Returns the secret key, which must never appear in any output.
    pub const fn secret() -> &'static str {
        SECRET
    }

    /// Changes the server's availability and closes all open connections.
    pub fn set_availability(&self, availability: S3Availability) {
        assert!(self.simulated_url.is_none(), "a simulated test sends no requests");
        self.availability.send_replace(availability);
    }

    /// Creates or replaces an object, as a third party would.
    pub fn put(&self, name: &str, content: &[u8]) {
        self.objects.put(name, content);
    }

    /// Returns an object's contents.
    pub fn read(&self, name: &str) -> Vec<u8> {
        self.objects.read(name)
    }

    /// Deletes an object.
    pub fn remove(&self, name: &str) {
        self.objects.remove(name);
    }

    /// Returns the sorted full names of all objects under `prefix`.
    pub fn objects(&self, prefix: &str) -> Vec<String> {
        self.objects.names(prefix)
    }
}

fn url(prefix: &str) -> String {
    format!("s3://{BUCKET}/{prefix}")
}

fn write_credentials(file: &Path, key: &str) {
    let text = format!("AWS_ACCESS_KEY_ID={key}\nAWS_SECRET_ACCESS_KEY={SECRET}\n");
    std::fs::write(file, text).expect("a file can be made");
}

fn settings(endpoint: &str, prefix: &str, key: &str) -> BucketSettings {
    let options = [("AWS_ACCESS_KEY_ID", key), ("AWS_SECRET_ACCESS_KEY", SECRET)];
    BucketSettings {
        url: url(prefix),
        endpoint: Some(endpoint.to_owned()),
        region: Some(REGION.to_owned()),
        allow_http: true,
        options: options.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..BucketSettings::default()
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl S3Backend {
    fn files(root: PathBuf, rules: Arc<Mutex<S3EmulationRules>>) -> Self {
        let files = FileSystem::new(&root).expect("the directory is there");
        let mut accounts = SimpleAuth::from_single(ACCESS, SECRET);
        accounts.register(RESTRICTED.to_owned(), SECRET.into());
        let mut builder = S3ServiceBuilder::new(files);
        builder.set_auth(accounts);
        Self::Files(EmulatedS3Service { service: builder.build(), root, rules })
    }

    /// Serves a connection until it closes. Connection errors are for the client to handle.
    async fn serve_connection(self, mut socket: TcpStream) {
        match self {
            Self::Files(ruled) => {
                let service = hyper::service::service_fn(|request| ruled.clone().answer(request));
                let http = Builder::new(TokioExecutor::new());
                let _ = http.serve_connection(TokioIo::new(socket), service).await;
            }
            Self::Other(address) => {
                let Ok(mut other) = TcpStream::connect(address).await else { return };
                let _ = tokio::io::copy_bidirectional(&mut socket, &mut other).await;
            }
        }
    }
}

fn serve(
    address: &str,
    behind: &S3Backend,
    availability: watch::Receiver<S3Availability>,
    ended: oneshot::Receiver<()>,
    ready: &std::sync::mpsc::Sender<()>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async move {
        let listener = TcpListener::bind(address).await.expect("the port is free");
        ready.send(()).expect("the test waits");
        let accept = async {
            loop {
                let Ok((socket, _)) = listener.accept().await else { continue };
                let (behind, mut availability) = (behind.clone(), availability.clone());
                let now = *availability.borrow_and_update();
                tokio::spawn(async move {
                    let answer = async {
                        match now {
                            S3Availability::Good => behind.serve_connection(socket).await,
                            S3Availability::Down => drop(socket),
                            S3Availability::Stuck => std::future::pending().await,
                        }
                    };
                    tokio::select! {
                        () = answer => {}
                        _ = availability.changed() => {}
                    }
                });
            }
        };
        tokio::select! {
            () = accept => {}
            _ = ended => {}
        }
    });
}
