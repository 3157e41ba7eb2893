//! Starts, restarts and stops the server processes under test, using etcd's flags.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberPromoteResponse, RangeRequest,
    RangeResponse, StatusRequest, StatusResponse,
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::client::{CallError, Endpoint};
use crate::measure;
use crate::memory_limit::MemoryLimit;

/// The readiness poll interval. Bounds the measurement error of startup times.
const READY_POLL: Duration = Duration::from_millis(5);

/// The startup timeout. It is long because etcd reads all keys before it serves.
const READY_TIMEOUT: Duration = Duration::from_secs(180);

/// Timeout for one call to a starting server, which may wait for a leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for a learner to catch up.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1800);

/// The interval between promotion attempts.
const JOIN_POLL: Duration = Duration::from_millis(100);

/// Space quota of the servers, far above what the benchmark stores.
const QUOTA_BYTES: u64 = 64 << 30;

/// How much of a server's log to include in an error.
const LOG_TAIL_BYTES: usize = 2000;

/// Why a server could not be used. All variants are fatal to the measurement: drop the cluster.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// Starting a process or creating a file failed.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// A call that prepares or ends a measurement failed.
    #[error("{0}")]
    Call(#[from] CallError),
    /// The server did not become ready, or exited.
    #[error("{name} {problem}; the end of its log:\n{log}")]
    NotReady {
        /// The server's name.
        name: String,
        /// What went wrong.
        problem: String,
        /// The last lines of its log.
        log: String,
    },
}

/// A server binary under test.
#[derive(Clone, Debug)]
pub struct Server {
    /// The name used in logs, raw results and the data path.
    pub name: String,
    /// The executable.
    pub path: PathBuf,
    /// Extra arguments.
    pub arguments: Vec<String>,
    /// The memory limit per member, including its page cache.
    pub memory_bytes_max: Option<u64>,
}

/// A local cluster. Dropping it kills the members and removes their data.
pub struct Cluster {
    server: Server,
    directory: PathBuf,
    members: Vec<Member>,
}

struct Member {
    name: String,
    client_address: String,
    peer_address: String,
    process: Option<Child>,
    memory_limit: Option<MemoryLimit>,
}

impl Cluster {
    /// Starts `size` empty members below `directory`, and waits until each serves a linearizable read.
    ///
    /// # Errors
    /// [`ServerError::Io`] if a member cannot be spawned, [`ServerError::NotReady`] if it exits or times out.
    pub async fn start(
        server: &Server,
        directory: &Path,
        size: usize,
    ) -> Result<Self, ServerError> {
        let directory = directory.join(&server.name);
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&directory)?;
        let mut cluster = Self { server: server.clone(), directory, members: Vec::new() };
        for ports in free_ports(size * 2)?.chunks(2) {
            cluster.add_member(ports[0], ports[1])?;
        }
        cluster.spawn_all("new")?;
        cluster.wait_until_ready().await?;
        Ok(cluster)
    }

    /// `host:port` of the members, the leader first.
    ///
    /// # Errors
    /// [`ServerError::Call`] if a member does not respond.
    pub async fn endpoints(&self) -> Result<Vec<String>, ServerError> {
        let mut endpoints = Vec::new();
        for member in &self.members {
            let mut connection = Endpoint::new(&member.client_address).connect().await?;
            let status: StatusResponse = connection
                .unary("etcdserverpb.Maintenance/Status", &StatusRequest::default())
                .await?;
            let own_id = status.header.map_or(0, |header| header.member_id);
            let position = if status.leader == own_id { 0 } else { endpoints.len() };
            endpoints.insert(position, member.client_address.clone());
        }
        Ok(endpoints)
    }

    /// Process ids of the running members.
    pub fn pids(&self) -> Vec<u32> {
        self.members
            .iter()
            .filter_map(|member| member.process.as_ref().and_then(Child::id))
            .collect()
    }

    /// The current and peak resident memory of all members, in bytes.
    pub fn resident_bytes(&self) -> (u64, u64) {
        self.pids()
            .into_iter()
            .map(measure::resident_bytes)
            .fold((0, 0), |sum, member| (sum.0 + member.0, sum.1 + member.1))
    }

    /// Resets the peak resident memory.
    ///
    /// # Errors
    /// An I/O error if a member has exited. Abort the measurement.
    pub fn reset_peak_memory(&self) -> Result<(), std::io::Error> {
        // Writing 5 resets `VmHWM`.
        let reset = |pid| fs::write(format!("/proc/{pid}/clear_refs"), "5");
        self.pids().into_iter().try_for_each(reset)
    }

    /// Bytes allocated on disk for all members.
    pub fn disk_bytes(&self) -> u64 {
        self.members.iter().map(|member| measure::disk_bytes(&self.data_directory(member))).sum()
    }

    /// Signals all members and waits until they exit.
    ///
    /// # Errors
    /// [`ServerError::Io`] if the signal cannot be sent, [`ServerError::NotReady`] if a member does not exit in time.
    pub async fn stop(&mut self, signal: Signal) -> Result<(), ServerError> {
        for member in &self.members {
            let id = member.process.as_ref().and_then(Child::id);
            if let Some(pid) = id.and_then(|id| Pid::from_raw(id.cast_signed())) {
                kill_process(pid, signal).map_err(std::io::Error::from)?;
            }
        }
        for index in 0..self.members.len() {
            if let Some(mut process) = self.members[index].process.take()
                && timeout(STOP_TIMEOUT, process.wait()).await.is_err()
            {
                return Err(self.not_ready(index, "did not exit when signalled"));
            }
        }
        Ok(())
    }

    /// Kills the member that serves clients at this `host:port`.
    ///
    /// # Errors
    /// [`ServerError::Io`] if the signal cannot be sent.
    pub fn kill(&mut self, endpoint: &str) -> Result<(), ServerError> {
        let mut members = self.members.iter_mut();
        let member = members.find(|member| member.client_address == endpoint);
        if let Some(process) = member.and_then(|member| member.process.as_mut()) {
            process.start_kill()?;
        }
        Ok(())
    }

    /// Restarts the stopped members. Returns the time until all of them serve a linearizable read.
    ///
    /// # Errors
    /// [`ServerError::Io`] if a member cannot be spawned, [`ServerError::NotReady`] if it exits or times out.
    pub async fn restart(&mut self) -> Result<Duration, ServerError> {
        let started = Instant::now();
        self.spawn_all("existing")?;
        self.wait_until_ready().await?;
        Ok(started.elapsed())
    }

    /// Adds and starts a learner, and promotes it once it has caught up. Returns when it serves a linearizable read.
    ///
    /// # Errors
    /// [`ServerError`] if the learner does not start or catch up in time.
    pub async fn join(&mut self) -> Result<(), ServerError> {
        let endpoint = Endpoint::new(self.endpoints().await?.remove(0));
        let mut leader = endpoint.connect().await?;
        let ports = free_ports(2)?;
        self.add_member(ports[0], ports[1])?;
        let index = self.members.len() - 1;
        let request = MemberAddRequest {
            peer_ur_ls: vec![format!("http://{}", self.members[index].peer_address)],
            is_learner: true,
        };
        let added: MemberAddResponse =
            leader.unary("etcdserverpb.Cluster/MemberAdd", &request).await?;
        let id = added.member.map_or(0, |member| member.id);
        self.spawn(index, "existing")?;
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let promote = MemberPromoteRequest { id };
        loop {
            let promoted: Result<MemberPromoteResponse, CallError> =
                leader.unary("etcdserverpb.Cluster/MemberPromote", &promote).await;
            match promoted {
                Ok(_) => break,
                // The learner has not caught up yet.
                Err(CallError::Status { .. }) if Instant::now() < deadline => {
                    sleep(JOIN_POLL).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.wait_until_ready().await
    }

    fn add_member(&mut self, client_port: u16, peer_port: u16) -> Result<(), std::io::Error> {
        let name = format!("member{}", self.members.len());
        let memory_limit = self.server.memory_bytes_max;
        self.members.push(Member {
            client_address: format!("127.0.0.1:{client_port}"),
            peer_address: format!("127.0.0.1:{peer_port}"),
            process: None,
            memory_limit: memory_limit.map(|bytes| MemoryLimit::new(&name, bytes)).transpose()?,
            name,
        });
        Ok(())
    }

    fn data_directory(&self, member: &Member) -> PathBuf {
        self.directory.join(&member.name)
    }

    fn log_path(&self, member: &Member) -> PathBuf {
        self.directory.join(format!("{}.log", member.name))
    }

    fn spawn_all(&mut self, cluster_state: &str) -> Result<(), ServerError> {
        (0..self.members.len()).try_for_each(|index| self.spawn(index, cluster_state))
    }

    fn spawn(&mut self, index: usize, cluster_state: &str) -> Result<(), ServerError> {
        let initial_cluster: Vec<String> = self
            .members
            .iter()
            .map(|member| format!("{}=http://{}", member.name, member.peer_address))
            .collect();
        let member = &self.members[index];
        let log = File::options().create(true).append(true).open(self.log_path(member))?;
        let process = Command::new(&self.server.path)
            .arg(format!("--name={}", member.name))
            .arg(format!("--data-dir={}", self.data_directory(member).display()))
            .arg(format!("--listen-client-urls=http://{}", member.client_address))
            .arg(format!("--advertise-client-urls=http://{}", member.client_address))
            .arg(format!("--listen-peer-urls=http://{}", member.peer_address))
            .arg(format!("--initial-advertise-peer-urls=http://{}", member.peer_address))
            .arg(format!("--initial-cluster={}", initial_cluster.join(",")))
            .arg(format!("--initial-cluster-state={cluster_state}"))
            .arg(format!("--quota-backend-bytes={QUOTA_BYTES}"))
            .arg("--log-level=warn")
            .args(&self.server.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        if let (Some(limit), Some(pid)) = (&member.memory_limit, process.id()) {
            limit.add(pid)?;
        }
        self.members[index].process = Some(process);
        Ok(())
    }

    async fn wait_until_ready(&mut self) -> Result<(), ServerError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        for index in 0..self.members.len() {
            let endpoint = Endpoint::new(&self.members[index].client_address);
            loop {
                if let Ok(Ok(())) = timeout(PROBE_TIMEOUT, probe(&endpoint)).await {
                    break;
                }
                let process = self.members[index].process.as_mut();
                if let Some(Ok(Some(status))) = process.map(Child::try_wait) {
                    return Err(self.not_ready(index, &format!("exited: {status}")));
                }
                if Instant::now() > deadline {
                    return Err(self.not_ready(index, "did not become ready"));
                }
                sleep(READY_POLL).await;
            }
        }
        Ok(())
    }

    fn not_ready(&self, index: usize, problem: &str) -> ServerError {
        let log = fs::read(self.log_path(&self.members[index])).unwrap_or_default();
        let tail = &log[log.len().saturating_sub(LOG_TAIL_BYTES)..];
        ServerError::NotReady {
            name: format!("{} ({})", self.server.name, self.members[index].name),
            problem: problem.to_owned(),
            log: String::from_utf8_lossy(tail).into_owned(),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            if let Some(mut process) = member.process.take() {
                // An error means that the process has already exited.
                let _ = process.start_kill();
            }
        }
        // Remaining files are removed by the next start.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// A readiness probe: one linearizable read.
async fn probe(endpoint: &Endpoint) -> Result<(), CallError> {
    let mut connection = endpoint.connect().await?;
    let request = RangeRequest { key: "ready".into(), ..Default::default() };
    let _: RangeResponse = connection.unary("etcdserverpb.KV/Range", &request).await?;
    Ok(())
}

/// Finds distinct free ports by holding them all open until the last is bound.
fn free_ports(count: usize) -> Result<Vec<u16>, std::io::Error> {
    let listeners: Result<Vec<_>, _> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    listeners?.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}
