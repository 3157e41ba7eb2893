//! The calls that identify the source of a live migration.

use futures::{StreamExt as _, stream};
use metastore_proto::etcdserverpb::watch_client::WatchClient;
use metastore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use metastore_proto::v1::MirrorStatusRequest;

use super::{CallError, MemberClient, PROBE_TIMEOUT, with_timeout};

impl MemberClient {
    /// Returns the ID of the cluster that this member mirrors, or 0 if it does not know it.
    pub(crate) async fn source_cluster_id(&self) -> Result<u64, CallError> {
        let request = self.request(MirrorStatusRequest::default(), PROBE_TIMEOUT);
        let response = with_timeout(PROBE_TIMEOUT, self.mirror().mirror_status(request)).await?;
        Ok(response.source_cluster_id)
    }

    /// Returns the cluster ID of any etcd server, or `None` if it does not respond. With
    /// authentication, etcd denies `Status`, but still puts the ID into its rejection of a watch.
    pub(crate) async fn cluster_id_without_login(&self) -> Option<u64> {
        let empty_range = WatchRequest::create(WatchCreateRequest {
            key: "b".into(),
            range_end: "a".into(),
            ..WatchCreateRequest::default()
        });
        let requests = stream::iter([empty_range]).chain(stream::pending());
        let call = async {
            let mut client = WatchClient::new(self.channel.clone());
            let mut responses = client.watch(requests).await.ok()?.into_inner();
            responses.message().await.ok()??.header
        };
        let header = tokio::time::timeout(PROBE_TIMEOUT, call).await.ok()??;
        (header.cluster_id != 0).then_some(header.cluster_id)
    }
}
