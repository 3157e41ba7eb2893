//! The minimum interval between a client's gRPC keepalive pings.

use std::time::Duration;

/// grpc-go's `KeepaliveMinPingTime`. grpc-go clients raise any shorter interval to this value.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Raises a configured keepalive interval to at least ten seconds. The default interval of etcd's
/// tools, two seconds, would get the client disconnected: by default, etcd and MetaStore close the
/// connection, even during a call, after three pings that each arrive within five seconds of the
/// previous ping.
#[must_use]
pub fn ping_interval(configured: Duration) -> Duration {
    configured.max(PING_INTERVAL_MIN)
}
