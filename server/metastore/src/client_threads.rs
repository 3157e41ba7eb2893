//! The threads that serve clients.
//!
//! Each thread has its own single-threaded runtime, so a request is handled on the thread that read
//! it. A cross-thread wakeup would cost more than handling a small request.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use metastore_grpc::Traffic;
use metastore_grpc::connection::{
    ClientEndpoint, ConnectionContext, ConnectionOptions, Reception, receive,
};
use metastore_member::Member;
use metastore_network::sockets::{self, DetachedSocket, Socket};
use metastore_raft_client::Mailbox;
use metastore_telemetry::metrics::runtimes;
use tokio::sync::mpsc;

use crate::early_connections;
use crate::routes::Routes;

/// How often an idle client thread wakes up. Must be shorter than any request timeout.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Accepted connections that may be queued for a client thread.
const PENDING_CONNECTIONS_MAX: usize = 1024;

/// Keeps a timer pending that fires before any request timeout.
///
/// When a new timer is the earliest one, tokio wakes its driver with a system call. Without this
/// timer, every request that sets a timeout on an idle thread would incur that call.
async fn keep_timer_armed() {
    loop {
        tokio::time::sleep(TICK_INTERVAL).await;
    }
}

type AcceptedConnection = (DetachedSocket, Reception, Arc<ClientEndpoint>);

/// The threads that serve clients.
pub struct ClientThreads {
    senders: Vec<mpsc::Sender<AcceptedConnection>>,
    context: Arc<ConnectionContext>,
    member: Arc<Member>,
}

impl ClientThreads {
    /// Starts `count` threads that serve `routes`.
    ///
    /// # Errors
    /// An I/O error if a thread or its runtime cannot be created. Treat it as fatal.
    pub fn start(
        routes: Routes,
        options: &ConnectionOptions,
        count: usize,
    ) -> std::io::Result<Self> {
        let member = Arc::clone(routes.services.member());
        let limits = Arc::new(routes.services.clone());
        let context = Arc::new(ConnectionContext::new(routes, options).with_limits(limits));

        let mut senders = Vec::with_capacity(count);
        for number in 0..count.max(1) {
            let (sender, mut receiver) =
                mpsc::channel::<AcceptedConnection>(PENDING_CONNECTIONS_MAX);
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtimes::register(&runtime);

            let context = Arc::clone(&context);
            thread::Builder::new()
                .name(format!("client-{number}"))
                .spawn(move || {
                    runtime.block_on(async move {
                        Mailbox::install();
                        tokio::spawn(keep_timer_armed());
                        while let Some((socket, reception, endpoint)) = receiver.recv().await {
                            tokio::spawn(receive(
                                socket,
                                reception,
                                endpoint,
                                Arc::clone(&context),
                            ));
                        }
                    });
                })?;
            senders.push(sender);
        }

        Ok(Self {
            senders,
            context,
            member,
        })
    }

    /// The state of the connections.
    pub fn connections(&self) -> &ConnectionContext {
        &self.context
    }

    /// Accepts connections and distributes them round robin, until draining starts.
    pub async fn accept(&self, socket: Socket, endpoint: Arc<ClientEndpoint>) {
        tokio::select! {
            // Accept first: closing the socket would reset connections in the backlog.
            biased;
            () = self.accept_loop(&socket, endpoint) => {}
            () = self.context.wait_for_drain() => {}
        }
    }

    async fn accept_loop(&self, socket: &Socket, endpoint: Arc<ClientEndpoint>) {
        for target in self.senders.iter().cycle() {
            let stream = loop {
                match socket.accept().await {
                    Ok(stream) => break stream,
                    // Errors such as EMFILE or ECONNABORTED must not stop the listener.
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a client connection");
                        tokio::time::sleep(sockets::ACCEPT_RETRY_INTERVAL).await;
                    }
                }
            };

            if endpoint.traffic != Traffic::Metrics {
                self.context.wait_while_paused().await;
            }
            if endpoint.traffic != Traffic::Metrics && early_connections::are_held(&self.member) {
                let member = Arc::clone(&self.member);
                let target = target.clone();
                let endpoint = Arc::clone(&endpoint);
                tokio::spawn(async move {
                    if let Some((stream, reception)) =
                        early_connections::admit(stream, &member).await
                    {
                        // The send only fails when the process is exiting.
                        let _ = target.send((stream, reception, endpoint)).await;
                    }
                });
                continue;
            }

            let stream = match stream.detach() {
                Ok(stream) => stream,
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "failed to pass a new client connection to the thread that would serve it; \
                         closing the connection"
                    );
                    continue;
                }
            };
            let connection = (stream, Reception::Serve, Arc::clone(&endpoint));
            if target.send(connection).await.is_err() {
                return;
            }
        }
    }
}
