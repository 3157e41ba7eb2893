//! A partitionable network: TCP connections that can turn into black holes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use metastore_consensus::{BoxedStream, Connector, PeerAddress, TcpConnector};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[derive(Default)]
pub struct Network {
    addresses: Mutex<BTreeMap<u64, PeerAddress>>,
    isolated: Mutex<BTreeSet<u64>>,
}

impl Network {
    pub fn set_address(&self, member: u64, address: PeerAddress) {
        self.addresses.lock().insert(member, address);
    }

    pub fn address(&self, member: u64) -> Option<PeerAddress> {
        self.addresses.lock().get(&member).cloned()
    }

    /// Drops all traffic to and from the member.
    pub fn isolate(&self, member: u64) {
        self.isolated.lock().insert(member);
    }

    pub fn heal(&self) {
        self.isolated.lock().clear();
    }

    fn is_partitioned(&self, left: u64, right: u64) -> bool {
        let isolated = self.isolated.lock();
        isolated.contains(&left) || isolated.contains(&right)
    }

    fn member_at(&self, address: &PeerAddress) -> u64 {
        let addresses = self.addresses.lock();
        addresses
            .iter()
            .find(|(_, candidate)| *candidate == address)
            .map_or(0, |(member, _)| *member)
    }
}

pub struct PartitionableConnector {
    pub network: Arc<Network>,
    pub member: u64,
}

impl Connector for PartitionableConnector {
    fn connect(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let network = self.network.clone();
        let from = self.member;
        Box::pin(async move {
            let to = network.member_at(&address);
            if network.is_partitioned(from, to) {
                // Like a lost SYN.
                return std::future::pending().await;
            }
            let stream = TcpConnector.connect(address).await?;
            Ok(Box::new(PartitionableStream {
                stream,
                network,
                from,
                to,
                dead: false,
            }) as BoxedStream)
        })
    }
}

/// Once partitioned, a connection drops all traffic, even after the partition heals.
struct PartitionableStream {
    stream: BoxedStream,
    network: Arc<Network>,
    from: u64,
    to: u64,
    dead: bool,
}

impl PartitionableStream {
    fn is_dead(&mut self) -> bool {
        self.dead |= self.network.is_partitioned(self.from, self.to);
        self.dead
    }
}

impl AsyncRead for PartitionableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        if result.is_ready() && self.is_dead() {
            buffer.set_filled(filled);
            return Poll::Pending;
        }
        result
    }
}

impl AsyncWrite for PartitionableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_dead() {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
