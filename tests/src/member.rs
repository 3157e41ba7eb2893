//! One real server process.

use std::collections::BTreeSet;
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

use crate::client::Client;
use crate::patience::eventually;
use crate::programs::{self, Program};
use crate::{exposition, http};

/// A member that is not ready by then never will be. etcd itself needs one to three seconds.
const START_LIMIT: Duration = Duration::from_secs(30);
/// etcd promises to stop in 1.5 s; the rest is for a loaded machine.
const STOP_LIMIT: Duration = Duration::from_secs(15);
/// The log line that reports that clients are served.
const READY_TEXT: &str = "ready to serve client requests";
/// Lines of a member's log that a failing test shows.
const SHOWN_LOG_LINES: usize = 80;
/// Below the kernel's range for outgoing connections, so that no client takes a port between our
/// choosing it and the server's listening on it.
const PORTS: Range<u16> = 10_000..32_000;
/// Ports that a test process reserves at once.
const PORT_BLOCK: u16 = 100;

/// Returns a port of 127.0.0.1 without a listener. No other test gets it, also not while its member restarts.
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut reserved = RESERVED.lock();
    loop {
        match reserved.next() {
            None => *reserved = reserve_ports(),
            // Not by listening: a process that another test is just starting would inherit the socket for a moment.
            Some(port) if TcpStream::connect(("127.0.0.1", port)).is_err() => return port,
            Some(_) => {}
        }
    }
}

/// Reserves a block of ports against other test processes, until this one exits. The lock is an abstract socket.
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

/// How to start one member.
#[derive(Clone, Debug)]
pub struct MemberBuilder {
    program: Program,
    executable: Option<PathBuf>,
    name: String,
    client_scheme: &'static str,
    client_port: u16,
    peer_scheme: &'static str,
    peer_port: u16,
    /// `host:port` of the relay through which the other members come.
    relay: Option<String>,
    /// How much longer each sync of a file takes.
    sync_delay: Option<Duration>,
    /// `name=url` of all initial members; empty for this one alone.
    initial_cluster: Vec<(String, String)>,
    existing: bool,
    finds_members: bool,
    folder: Arc<TempDir>,
    data_folder: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
}

impl MemberBuilder {
    /// A member of a cluster of one, with free ports and an empty data directory.
    pub fn new(program: Program) -> Self {
        let folder = Arc::new(
            tempfile::Builder::new()
                .prefix("metastore-test-")
                .tempdir()
                .expect("the folder for temporary files is writable"),
        );
        let data_folder = folder.path().join("data");
        Self {
            program,
            executable: None,
            name: "default".into(),
            client_scheme: "http",
            client_port: free_port(),
            peer_scheme: "http",
            peer_port: free_port(),
            relay: None,
            sync_delay: None,
            initial_cluster: Vec::new(),
            existing: false,
            finds_members: false,
            folder,
            data_folder,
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

    /// Gives clients an `https` URL. The certificate comes by flags.
    pub fn secure_clients(mut self) -> Self {
        self.client_scheme = "https";
        self
    }

    /// Gives members an `https` URL. The certificate comes by flags.
    pub fn secure_peers(mut self) -> Self {
        self.peer_scheme = "https";
        self
    }

    /// `host:port` of its client URL.
    pub fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// `host:port` of its peer URL.
    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer_port)
    }

    /// Lets the other members come through the relay at this `host:port`, which leads to
    /// [`peer_address`](Self::peer_address).
    pub fn behind(mut self, relay: String) -> Self {
        self.relay = Some(relay);
        self
    }

    /// Makes each sync of a file take so much longer, with strace.
    pub fn sync_delay(mut self, delay: Duration) -> Self {
        self.sync_delay = Some(delay);
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Uses this data directory instead of an own one.
    pub fn data_folder(mut self, folder: &Path) -> Self {
        self.data_folder = folder.to_owned();
        self
    }

    /// Uses these ports instead of free ones: the members in a data directory from elsewhere
    /// address each other by them.
    pub fn ports(mut self, client: u16, peer: u16) -> Self {
        (self.client_port, self.peer_port) = (client, peer);
        self
    }

    /// Uses another data directory beside the first one.
    pub fn data_folder_name(mut self, name: &str) -> Self {
        self.data_folder = self.folder.path().join(name);
        self
    }

    /// The program that it starts.
    pub fn started_program(&self) -> Program {
        self.program
    }

    /// Starts another program with the same flags.
    pub fn program(mut self, program: Program) -> Self {
        self.program = program;
        self
    }

    /// Starts another build of the program. `None`: the usual one.
    pub fn executable(mut self, executable: Option<PathBuf>) -> Self {
        self.executable = executable;
        self
    }

    fn executable_path(&self) -> PathBuf {
        self.executable.clone().unwrap_or_else(|| self.program.path())
    }

    /// Sets all initial members (name, peer URL), this one included.
    pub fn initial_cluster(mut self, members: Vec<(String, String)>) -> Self {
        self.initial_cluster = members;
        self
    }

    /// Names no members at all: they are found.
    pub fn without_initial_cluster(mut self) -> Self {
        self.finds_members = true;
        self
    }

    /// Joins a running cluster instead of forming one.
    pub fn joining(mut self, members: Vec<(String, String)>) -> Self {
        self.initial_cluster = members;
        self.existing = true;
        self
    }

    /// The URL that other members use.
    pub fn peer_url(&self) -> String {
        let address = self.relay.clone().unwrap_or_else(|| self.peer_address());
        format!("{}://{address}", self.peer_scheme)
    }

    /// The member's name.
    pub fn member_name(&self) -> &str {
        &self.name
    }

    /// All arguments of the command line.
    pub fn command_line(&self) -> Vec<String> {
        let client = format!("{}://{}", self.client_scheme, self.client_address());
        let peer = self.peer_url();
        let initial = if self.initial_cluster.is_empty() {
            format!("{}={peer}", self.name)
        } else {
            let members: Vec<_> =
                self.initial_cluster.iter().map(|(name, url)| format!("{name}={url}")).collect();
            members.join(",")
        };
        let mut arguments = vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_folder.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={}://{}", self.peer_scheme, self.peer_address()),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={initial}"),
            "--initial-cluster-token=metastore-tests".into(),
            format!("--initial-cluster-state={}", if self.existing { "existing" } else { "new" }),
        ];
        if self.finds_members {
            arguments.retain(|argument| !argument.starts_with("--initial-cluster"));
        }
        arguments.extend(self.arguments.iter().cloned());
        arguments
    }

    /// The program, or what starts it and delays its syncs.
    fn command(&self) -> Command {
        let program = self.executable_path();
        let Some(delay) = self.sync_delay else {
            return Command::new(program);
        };
        let mut command = Command::new(programs::strace());
        command
            // As a grandchild, so that the process which was started is the member.
            .args(["--daemonize", "--follow-forks", "--seccomp-bpf", "--quiet=all"])
            .args(["--output=/dev/null", "--trace=fsync,fdatasync"])
            .arg(format!("--inject=fsync,fdatasync:delay_exit={}", delay.as_micros()))
            .arg(program);
        command
    }

    /// Starts the process without waiting until it serves.
    pub fn spawn(self) -> Member {
        let mut member = Member {
            builder: self,
            child: None,
            starts: 0,
            stopped: false,
            expected_to_fail: false,
        };
        member.launch();
        member
    }

    /// Starts the process and waits until it serves clients.
    pub async fn start(self) -> Member {
        let mut member = self.spawn();
        member.ready().await;
        member
    }

    /// Starts a process that is expected to end by itself; returns how, and all it wrote.
    pub async fn run_to_end(self) -> (ExitStatus, String) {
        let mut member = self.spawn();
        member.expected_to_fail = true;
        let status = member.wait_for_exit("it refuses to start", STOP_LIMIT).await;
        (status, member.log())
    }
}

/// A running (or killed, or paused) server process. Dropping it kills the process; when the test is
/// failing, its log is shown.
#[derive(Debug)]
pub struct Member {
    builder: MemberBuilder,
    child: Option<Child>,
    starts: usize,
    stopped: bool,
    expected_to_fail: bool,
}

impl Member {
    /// A member with default options that serves clients.
    pub async fn start(program: Program) -> Self {
        MemberBuilder::new(program).start().await
    }

    /// How it was started.
    pub fn builder(&self) -> &MemberBuilder {
        &self.builder
    }

    /// Its client URL.
    pub fn endpoint(&self) -> String {
        let builder = &self.builder;
        format!("{}://{}", builder.client_scheme, builder.client_address())
    }

    /// `host:port` of its client URL.
    pub fn address(&self) -> String {
        self.builder.client_address()
    }

    /// Its data directory.
    pub fn data_folder(&self) -> &Path {
        &self.builder.data_folder
    }

    /// A new client with a new connection.
    pub fn client(&self) -> Client {
        Client::new(&self.endpoint())
    }

    /// The process id; `None` when it does not run.
    pub fn process_id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// A sample of its metrics, summed over its labels.
    pub fn metric(&self, sample: &str) -> f64 {
        let families = exposition::parse(&http::get(&self.address(), "/metrics").text());
        let samples = families.values().flat_map(|family| &family.samples);
        samples.filter(|((name, _), _)| name == sample).map(|(_, value)| value).sum()
    }

    /// Everything that the current process wrote.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    fn log_path(&self) -> PathBuf {
        self.builder.folder.path().join(format!("log-{}.txt", self.starts))
    }

    fn launch(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.builder.name);
        self.starts += 1;
        self.stopped = false;
        let log = std::fs::File::create(self.log_path()).expect("own folder is writable");
        let child = self
            .builder
            .command()
            .args(self.builder.command_line())
            .envs(self.builder.environment.iter().cloned())
            .current_dir(self.builder.folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file handle can be shared"))
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| {
                panic!("cannot start {}: {error}", self.builder.executable_path().display())
            });
        self.child = Some(child);
    }

    /// Waits until the member serves clients.
    pub async fn ready(&mut self) {
        let name = self.builder.name.clone();
        let start = Instant::now();
        loop {
            if self.log().contains(READY_TEXT) {
                return;
            }
            if let Some(status) = self.try_exit() {
                panic!("{name} ended ({status}) before it served clients");
            }
            assert!(
                start.elapsed() < crate::deadline(START_LIMIT),
                "waited {START_LIMIT:?} in vain until {name} logs `{READY_TEXT}`"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Whether the process has ended. It is forgotten then.
    pub fn try_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().expect("own child can be waited for")?;
        self.child = None;
        Some(status)
    }

    /// Waits until the process ends by itself.
    pub async fn wait_for_exit(&mut self, reason: &str, limit: Duration) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.try_exit() {
                return status;
            }
            assert!(
                start.elapsed() < crate::deadline(limit),
                "waited {limit:?} in vain until {} ends because {reason}",
                self.builder.name
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().unwrap_or_else(|| panic!("{} runs not", self.builder.name));
        let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(id, signal).expect("own child can be signalled");
    }

    /// SIGKILL: the process ends at once, with whatever it had not written.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("own child can be killed");
            child.wait().expect("own child can be waited for");
        }
    }

    /// SIGSTOP: the process does nothing until [`resume`](Self::resume), like a paused machine.
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        self.stopped = true;
    }

    /// SIGCONT.
    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
        self.stopped = false;
    }

    /// SIGTERM, and waits for the end.
    pub async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_for_exit("it got SIGTERM", STOP_LIMIT).await
    }

    /// Starts the process again with the same flags, ports and data.
    pub async fn restart(&mut self) {
        self.launch();
        self.ready().await;
    }

    /// As [`restart`](Self::restart), without waiting until it serves: a member of a cluster needs
    /// the other ones for that.
    pub fn respawn(&mut self) {
        self.launch();
    }

    /// Changes the flags of the next start.
    pub fn add_flag(&mut self, argument: &str) {
        self.builder.arguments.push(argument.to_owned());
    }

    /// Changes the build of the next start.
    pub fn set_executable(&mut self, executable: PathBuf) {
        self.builder.executable = Some(executable);
    }

    /// Waits until the member has answered a linearizable read.
    pub async fn answers(&self) {
        let client = self.client();
        eventually("a linearizable read is answered", START_LIMIT, || async {
            client.get("health").await.map(drop).map_err(|status| status.to_string())
        })
        .await;
    }

    /// Fails when the log holds a line of a panic, or, for MetaStore, of level `error` or above.
    pub fn assert_log_is_clean(&self) {
        for line in self.log().lines() {
            let bad = line.contains("panicked at")
                || ["\"level\":\"error\"", "\"level\":\"fatal\"", "\"level\":\"panic\""]
                    .iter()
                    .any(|level| line.contains(level));
            assert!(!bad, "{} logged: {line}", self.builder.name);
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // SIGKILL ends a stopped process too. Errors mean that it is gone already.
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() && !self.expected_to_fail {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let from = lines.len().saturating_sub(SHOWN_LOG_LINES);
            eprintln!(
                "--- {} {} (start {}), last lines of its log:",
                self.builder.program.name(),
                self.builder.name,
                self.starts
            );
            for line in &lines[from..] {
                eprintln!("{line}");
            }
        }
    }
}

/// The ids of `members`, to compare member lists.
pub fn ids(members: &[metastore_proto::etcdserverpb::Member]) -> BTreeSet<u64> {
    members.iter().map(|member| member.id).collect()
}
