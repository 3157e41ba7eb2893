//! Connection options.

use std::sync::Arc;
use std::time::Duration;

use metastore_network::tls::ClientTls;

use crate::credentials::Credentials;
use crate::verifier::Verifier;

/// Options for connecting to a cluster.
#[derive(Clone)]
pub struct DialOptions {
    /// TLS for all endpoints except `http://` ones. `None`: only `https://` endpoints use TLS.
    pub tls: Option<ClientTls>,
    /// The client's credentials. The resulting token overrides any token in a request that a proxy
    /// forwards.
    pub credentials: Option<Credentials>,
    /// Timeout for establishing a connection.
    pub dial_timeout: Duration,
    /// Keepalive ping interval while a request is in flight. Zero disables pings.
    pub keepalive_time: Duration,
    /// Timeout for a keepalive ping.
    pub keepalive_timeout: Duration,
    /// Whether to also ping while no request is in flight.
    pub keepalive_while_idle: bool,
    /// Maximum size of a request passed to [`crate::Cluster::unary`].
    pub send_bytes_max: usize,
    /// Maximum size of a response returned by [`crate::Cluster::unary`].
    pub receive_bytes_max: usize,
    /// Fail over to another endpoint after this long without a response, if the request is safe to
    /// resend. `None` disables the timeout.
    pub failover_timeout: Option<Duration>,
    /// Whether to balance requests round robin. Otherwise the first responsive endpoint gets all
    /// of them.
    pub round_robin: bool,
    /// Restricts the client to one cluster. `None`: every endpoint is trusted.
    pub verifier: Option<Arc<dyn Verifier>>,
    /// If set, a request waits without a limit while no endpoint is reachable, like a clientv3 call
    /// without a deadline. The function is called once for each such request, with the reason.
    /// `None`: the request fails after a few seconds.
    pub wait_for_connection: Option<fn(&str)>,
}

impl Default for DialOptions {
    /// clientv3's defaults, and etcd's dial timeout.
    fn default() -> Self {
        Self {
            tls: None,
            credentials: None,
            dial_timeout: Duration::from_secs(5),
            keepalive_time: Duration::ZERO,
            keepalive_timeout: Duration::from_secs(20),
            keepalive_while_idle: false,
            send_bytes_max: 2 << 20,
            receive_bytes_max: i32::MAX as usize,
            failover_timeout: None,
            round_robin: true,
            verifier: None,
            wait_for_connection: None,
        }
    }
}
