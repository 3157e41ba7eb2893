//! One real server process.

use std::net::TcpStream;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::binaries::{self, Binary};
use crate::client::Client;
use crate::wait::{eventually, slowdown};
use crate::{exposition, http};

/// Startup timeout. etcd itself takes one to three seconds.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// etcd stops within 1.5 s; the rest is slack for a loaded machine.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The default of `--election-timeout`.
const DEFAULT_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The highest `--election-timeout` that a member accepts.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(50);
/// The log message that signals readiness.
const READY_TEXT: &str = "ready to serve client requests";
/// Number of log lines printed when a test fails.
const LOG_TAIL_LINES: usize = 80;
/// The ports for test servers. They are below the kernel's ephemeral port range, so that no client
/// can take a port before the server binds it.
const PORTS: Range<u16> = 10_000..32_000;
/// Ports that a test process reserves at once.
const PORT_BLOCK: u16 = 100;

/// Returns an unused port on 127.0.0.1. No other test gets the same port, even while its member is
/// restarting.
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut reserved = RESERVED.lock();
    loop {
        match reserved.next() {
            None => *reserved = reserve_ports(),
            // Probe by connecting, not binding: a process that another test is spawning could
            // inherit a bound socket, and briefly keep the port in use.
            Some(port) if TcpStream::connect(("127.0.0.1", port)).is_err() => return port,
            Some(_) => {}
        }
    }
}

/// Reserves a block of ports for the lifetime of this test process. Binding an abstract Unix socket
/// that is named after the block keeps other test processes from reserving it.
fn reserve_ports() -> Range<u16> {
    for first in PORTS.step_by(PORT_BLOCK.into()) {
        let name = SocketAddr::from_abstract_name(format!("metastore-test-ports-{first}"));
        if let Ok(lock) = UnixDatagram::bind_addr(&name.expect("a short name")) {
            std::mem::forget(lock);
            return first..first + PORT_BLOCK;
        }
    }
    panic!("tests have reserved all ports of {PORTS:?}");
}

/// Configures and starts a member.
#[derive(Clone, Debug)]
pub struct MemberBuilder {
    binary: Binary,
    executable: Option<PathBuf>,
    name: String,
    client_scheme: &'static str,
    client_port: u16,
    peer_scheme: &'static str,
    peer_port: u16,
    /// `host:port` of the fault-injecting TCP proxy through which peers connect.
    advertised_peer: Option<String>,
    /// Latency added to each fsync.
    sync_delay: Option<Duration>,
    read_delay: Option<Duration>,
    /// The names and peer URLs of all initial members; empty for a single-member cluster.
    initial_cluster: Vec<(String, String)>,
    is_joining: bool,
    uses_discovery: bool,
    dir: Arc<TempDir>,
    data_dir: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
}

impl MemberBuilder {
    /// Configures a single-member cluster with free ports and an empty data directory.
    pub fn new(binary: Binary) -> Self {
        let dir = Arc::new(
            tempfile::Builder::new()
                .prefix("metastore-test-")
                .tempdir()
                .expect("the temporary directory is writable"),
        );
        let data_dir = dir.path().join("data");
        Self {
            binary,
            executable: None,
            name: "default".into(),
            client_scheme: "http",
            client_port: free_port(),
            peer_scheme: "http",
            peer_port: free_port(),
            advertised_peer: None,
            sync_delay: None,
            read_delay: None,
            initial_cluster: Vec::new(),
            is_joining: false,
            uses_discovery: false,
            dir,
            data_dir,
            arguments: Vec::new(),
            environment: Vec::new(),
        }
    }

    /// Sets the member's name.
    pub fn name(mut self, name: &str) -> Self {
        self.name = name.to_owned();
        self
    }

    /// Adds an argument, in etcd's syntax.
    pub fn flag(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Adds several arguments.
    pub fn flags(mut self, arguments: &[impl AsRef<str>]) -> Self {
        self.arguments.extend(
            arguments
                .iter()
                .map(|argument| argument.as_ref().to_owned()),
        );
        self
    }

    /// Uses an `https` client URL. Pass the certificate with flags.
    pub fn client_tls(mut self) -> Self {
        self.client_scheme = "https";
        self
    }

    /// Uses an `https` peer URL. Pass the certificate with flags.
    pub fn peer_tls(mut self) -> Self {
        self.peer_scheme = "https";
        self
    }

    /// `host:port` of the member's client URL.
    pub fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// `host:port` of the member's peer URL.
    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer_port)
    }

    /// Advertises this `host:port` to peers instead of [`peer_address`](Self::peer_address), e.g.
    /// that of a relay.
    pub fn advertise_peer(mut self, address: String) -> Self {
        self.advertised_peer = Some(address);
        self
    }

    /// Adds latency to each fsync, using strace.
    pub fn sync_delay(mut self, delay: Duration) -> Self {
        self.sync_delay = Some(delay);
        self
    }

    /// Delays each read of a block from the member's files, even from the page cache, so that a
    /// small store takes as long to read as a large one. Needs strace.
    pub fn read_delay(mut self, delay: Duration) -> Self {
        self.read_delay = Some(delay);
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Uses this data directory instead of a temporary one.
    pub fn data_dir(mut self, dir: &Path) -> Self {
        self.data_dir = dir.to_owned();
        self
    }

    /// Uses fixed ports, for an existing data directory that already records the members'
    /// addresses.
    pub fn ports(mut self, client: u16, peer: u16) -> Self {
        (self.client_port, self.peer_port) = (client, peer);
        self
    }

    /// Uses a sibling of the default data directory.
    pub fn data_dir_name(mut self, name: &str) -> Self {
        self.data_dir = self.dir.path().join(name);
        self
    }

    /// Returns which server this builder starts.
    pub fn server_binary(&self) -> Binary {
        self.binary
    }

    /// Selects the server to start, keeping the other options.
    pub fn binary(mut self, binary: Binary) -> Self {
        self.binary = binary;
        self
    }

    /// Overrides the path of the binary. `None` uses the default.
    pub fn executable(mut self, executable: Option<PathBuf>) -> Self {
        self.executable = executable;
        self
    }

    /// Whether the member forms an empty single-member cluster. A member that mirrors another
    /// cluster is not empty: it starts from a snapshot of that cluster.
    fn bootstraps_standalone(&self) -> bool {
        let is_mirror = self
            .arguments
            .iter()
            .any(|flag| flag.starts_with("--mirror-endpoints"));
        self.initial_cluster.len() <= 1 && !self.is_joining && !self.uses_discovery && !is_mirror
    }

    fn executable_path(&self) -> PathBuf {
        self.executable
            .clone()
            .unwrap_or_else(|| self.binary.path())
    }

    /// Sets all initial members (name, peer URL), this one included.
    pub fn initial_cluster(mut self, members: Vec<(String, String)>) -> Self {
        self.initial_cluster = members;
        self
    }

    /// Omits the `--initial-cluster*` flags, for use with discovery.
    pub fn without_initial_cluster(mut self) -> Self {
        self.uses_discovery = true;
        self
    }

    /// Joins a running cluster instead of forming one.
    pub fn joining(mut self, members: Vec<(String, String)>) -> Self {
        self.initial_cluster = members;
        self.is_joining = true;
        self
    }

    /// The URL that other members use.
    pub fn peer_url(&self) -> String {
        let address = self
            .advertised_peer
            .clone()
            .unwrap_or_else(|| self.peer_address());
        format!("{}://{address}", self.peer_scheme)
    }

    /// The member's name and peer URL, as listed in `--initial-cluster`.
    pub fn initial_cluster_entry(&self) -> (String, String) {
        (self.name.clone(), self.peer_url())
    }

    /// The member's name.
    pub fn member_name(&self) -> &str {
        &self.name
    }

    /// Returns the command-line arguments.
    pub fn command_line(&self) -> Vec<String> {
        let client = format!("{}://{}", self.client_scheme, self.client_address());
        let peer = self.peer_url();
        let initial_cluster = if self.initial_cluster.is_empty() {
            format!("{}={peer}", self.name)
        } else {
            let members: Vec<_> = self
                .initial_cluster
                .iter()
                .map(|(name, url)| format!("{name}={url}"))
                .collect();
            members.join(",")
        };

        let mut arguments = vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!(
                "--listen-peer-urls={}://{}",
                self.peer_scheme,
                self.peer_address()
            ),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={initial_cluster}"),
            "--initial-cluster-token=metastore-tests".into(),
            format!(
                "--initial-cluster-state={}",
                if self.is_joining { "existing" } else { "new" }
            ),
        ];

        if self.uses_discovery {
            arguments.retain(|argument| !argument.starts_with("--initial-cluster"));
        }
        arguments.extend(self.scaled_timeout_flags());
        arguments.extend(self.arguments.iter().cloned());
        arguments
    }

    /// Returns the flags that lengthen the member's own timeouts if `METASTORE_TEST_TIMEOUT_FACTOR`
    /// is above its default. Without them, a busy machine causes elections and failed requests,
    /// however long a test waits.
    ///
    /// The request timeout has no flag: it is 5 s plus two election timeouts. A test that sets the
    /// election timeout or the heartbeat interval depends on those values, so it keeps them.
    fn scaled_timeout_flags(&self) -> Vec<String> {
        let Some(slowdown) = slowdown() else {
            return Vec::new();
        };
        let has_own_timeouts = self.arguments.iter().any(|flag| {
            flag.starts_with("--election-timeout") || flag.starts_with("--heartbeat-interval")
        });
        if has_own_timeouts {
            return Vec::new();
        }

        let election_timeout = DEFAULT_ELECTION_TIMEOUT
            .mul_f64(slowdown)
            .min(ELECTION_TIMEOUT_MAX);
        vec![
            format!("--election-timeout={}", election_timeout.as_millis()),
            format!("--heartbeat-interval={}", election_timeout.as_millis() / 10),
        ]
    }

    /// Returns the server command, wrapped in strace if syncs or reads are delayed.
    fn command(&self) -> Command {
        let binary = self.executable_path();
        let delays = [
            ("fsync,fdatasync", self.sync_delay),
            ("pread64", self.read_delay),
        ];
        let (calls, delays): (Vec<_>, Vec<_>) = delays
            .into_iter()
            .filter_map(|(calls, delay)| Some((calls, delay?.as_micros())))
            .unzip();
        if calls.is_empty() {
            return Command::new(binary);
        }

        let mut command = Command::new(binaries::strace());
        command
            // Run the tracer as a grandchild, so that our child process is the member itself.
            .args([
                "--daemonize",
                "--follow-forks",
                "--seccomp-bpf",
                "--quiet=all",
            ])
            .arg("--output=/dev/null")
            .arg(format!("--trace={}", calls.join(",")));
        for (calls, delay) in calls.iter().zip(delays) {
            command.arg(format!("--inject={calls}:delay_exit={delay}"));
        }
        command.arg(binary);
        command
    }

    /// Starts the process without waiting until it is ready.
    pub fn spawn(self) -> Member {
        let mut member = Member {
            builder: self,
            child: None,
            start_count: 0,
            has_new_data_dir: false,
            expected_to_fail: false,
        };
        member.respawn();
        member
    }

    /// Starts the process and waits until it serves clients.
    pub async fn start(self) -> Member {
        let mut member = self.spawn();
        member.ready().await;
        member
    }

    /// Starts a process that is expected to exit. Returns its exit status and output.
    pub async fn run_until_exit(self) -> (ExitStatus, String) {
        let mut member = self.spawn();
        member.expected_to_fail = true;
        let status = member
            .wait_for_exit("it refuses to start", STOP_TIMEOUT)
            .await;
        (status, member.log())
    }
}

/// A server process, which may be running, paused or killed. Dropping it kills the process, and
/// prints its log if the test is failing.
#[derive(Debug)]
pub struct Member {
    builder: MemberBuilder,
    child: Option<Child>,
    start_count: usize,
    /// Whether the data directory did not exist yet at the most recent start.
    has_new_data_dir: bool,
    expected_to_fail: bool,
}

impl Member {
    /// Starts a member with default options and waits until it is ready.
    pub async fn start(binary: Binary) -> Self {
        MemberBuilder::new(binary).start().await
    }

    /// Returns the configuration that the member was started with.
    pub fn builder(&self) -> &MemberBuilder {
        &self.builder
    }

    /// The member's client URL.
    pub fn endpoint(&self) -> String {
        let builder = &self.builder;
        format!("{}://{}", builder.client_scheme, builder.client_address())
    }

    /// `host:port` of the member's client URL.
    pub fn address(&self) -> String {
        self.builder.client_address()
    }

    /// The member's data directory.
    pub fn data_dir(&self) -> &Path {
        &self.builder.data_dir
    }

    /// A new client with a new connection.
    pub fn client(&self) -> Client {
        Client::new(&self.endpoint())
    }

    /// Returns the process ID, or `None` if the member is not running.
    pub fn process_id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the value of a metric, summed over all labels.
    pub fn metric(&self, sample: &str) -> f64 {
        self.metric_where(sample, |_| true)
    }

    /// Returns the value of a metric, summed over the labels that `is_selected` accepts.
    pub fn metric_where(
        &self,
        sample: &str,
        is_selected: impl Fn(&exposition::Labels) -> bool,
    ) -> f64 {
        let families = exposition::parse(&http::get(&self.address(), "/metrics").text());
        let samples = families.values().flat_map(|family| &family.samples);
        samples
            .filter(|((name, labels), _)| name == sample && is_selected(labels))
            .map(|(_, value)| value)
            .sum()
    }

    /// Returns the output of the most recent process.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    fn log_path(&self) -> PathBuf {
        self.builder
            .dir
            .path()
            .join(format!("log-{}.txt", self.start_count))
    }

    /// Like [`restart`](Self::restart), without waiting for readiness, which may require other
    /// members to start.
    pub fn respawn(&mut self) {
        assert!(
            self.child.is_none(),
            "{} is already running",
            self.builder.name
        );
        self.start_count += 1;
        self.has_new_data_dir = !self.builder.data_dir.exists();
        let log = std::fs::File::create(self.log_path()).expect("the test directory is writable");
        let child = self
            .builder
            .command()
            .args(self.builder.command_line())
            .envs(self.builder.environment.iter().cloned())
            .current_dir(self.builder.dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file handle can be shared"))
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| {
                panic!(
                    "cannot start {}: {error}",
                    self.builder.executable_path().display()
                )
            });
        self.child = Some(child);
    }

    /// Waits until the member serves clients. For a new single-member cluster, also waits until the
    /// cluster and storage versions are set.
    pub async fn ready(&mut self) {
        self.wait_for_ready_log().await;
        if self.has_new_data_dir && self.builder.bootstraps_standalone() {
            self.wait_for_versions().await;
        }
    }

    /// Waits until the member logs that it serves clients.
    pub async fn wait_for_ready_log(&mut self) {
        self.wait_for_log_line(&[READY_TEXT]).await;
    }

    /// Waits until a new member has set the cluster and storage versions. That happens up to four
    /// seconds after it starts serving, and changes its status, metrics and downgrade
    /// responses.
    pub async fn wait_for_versions(&mut self) {
        // METASTORE_TEST_ETCD may name an older etcd, which never logs storage version 3.7.0.
        if std::env::var_os("METASTORE_TEST_ETCD").is_some() {
            return;
        }
        self.wait_for_log_line(&["updated storage version", "3.7.0"])
            .await;

        // etcd logs this before it unlocks the transaction (`UpdateStorageVersion`), so it can
        // still report the old version. Ask the peer port, which needs no credentials without TLS.
        if self.builder.binary == Binary::Etcd && self.builder.peer_scheme == "http" {
            let address = self.builder.peer_address();
            eventually(
                "etcd reports its storage version",
                START_TIMEOUT,
                || async {
                    let versions = http::get(&address, "/version").text();
                    let is_updated = versions.contains(r#""storage":"3.7.0""#);
                    is_updated.then_some(()).ok_or(versions)
                },
            )
            .await;
        }
    }

    async fn wait_for_log_line(&mut self, texts: &[&str]) {
        let name = self.builder.name.clone();
        let start = Instant::now();
        loop {
            if self
                .log()
                .lines()
                .any(|line| texts.iter().all(|text| line.contains(text)))
            {
                return;
            }
            if let Some(status) = self.try_wait() {
                panic!("{name} exited ({status}) before it was ready");
            }
            assert!(
                start.elapsed() < crate::scaled_timeout(START_TIMEOUT),
                "timed out after {START_TIMEOUT:?} waiting until {name} logs {texts:?}"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Reaps the process and returns its status, if it has exited.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        let status = self
            .child
            .as_mut()?
            .try_wait()
            .expect("the child can be waited for")?;
        self.child = None;
        Some(status)
    }

    /// Waits until the process exits.
    pub async fn wait_for_exit(&mut self, reason: &str, timeout: Duration) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.try_wait() {
                return status;
            }
            assert!(
                start.elapsed() < crate::scaled_timeout(timeout),
                "timed out after {timeout:?} waiting until {} exits because {reason}",
                self.builder.name
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        let child = self
            .child
            .as_ref()
            .unwrap_or_else(|| panic!("{} is not running", self.builder.name));
        let id = i32::try_from(child.id())
            .ok()
            .and_then(Pid::from_raw)
            .expect("a process id");
        kill_process(id, signal).expect("the child can be signalled");
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("the child can be killed");
            child.wait().expect("the child can be waited for");
        }
    }

    /// Freezes the process with SIGSTOP until [`resume`](Self::resume), like a paused VM.
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
    }

    /// Resumes a paused process with SIGCONT.
    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGTERM and waits until the process exits.
    pub async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_for_exit("it got SIGTERM", STOP_TIMEOUT).await
    }

    /// Starts the process again with the same flags, ports and data.
    pub async fn restart(&mut self) {
        self.respawn();
        self.ready().await;
    }

    /// Adds a flag for the next start.
    pub fn add_flag(&mut self, argument: &str) {
        self.builder.arguments.push(argument.to_owned());
    }

    /// Sets the binary for the next start.
    pub fn set_executable(&mut self, executable: PathBuf) {
        self.builder.executable = Some(executable);
    }

    /// Waits until the member serves a linearizable read.
    pub async fn wait_until_serving(&self) {
        let client = self.client();
        eventually("a linearizable read succeeds", START_TIMEOUT, || async {
            client
                .get("health")
                .await
                .map(drop)
                .map_err(|status| status.to_string())
        })
        .await;
    }

    /// Asserts that the log contains no panic and no entry at level `error` or above.
    pub fn assert_log_is_clean(&self) {
        for line in self.log().lines() {
            let is_error = line.contains("panicked at")
                || [
                    "\"level\":\"error\"",
                    "\"level\":\"fatal\"",
                    "\"level\":\"panic\"",
                ]
                .iter()
                .any(|level| line.contains(level));
            assert!(!is_error, "{} logged: {line}", self.builder.name);
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // SIGKILL also kills a paused process. An error means that it has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() && !self.expected_to_fail {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let from = lines.len().saturating_sub(LOG_TAIL_LINES);
            eprintln!(
                "--- {} {} (run #{}), last lines of its log:",
                self.builder.binary.name(),
                self.builder.name,
                self.start_count
            );
            for line in &lines[from..] {
                eprintln!("{line}");
            }
        }
    }
}
