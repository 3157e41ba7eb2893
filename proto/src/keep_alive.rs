//! The minimum interval between a client's gRPC keepalive pings.

use std::time::Duration;

/// grpc-go's `KeepaliveMinPingTime`. Its clients raise shorter intervals to this.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Clamps a configured keepalive interval to the minimum. By default, etcd and MetaStore disconnect a client, even
/// mid-call, on its third ping that comes within five seconds of the previous one. etcd's tools default to two seconds.
#[must_use]
pub fn ping_interval(configured: Duration) -> Duration {
    configured.max(PING_INTERVAL_MIN)
}
