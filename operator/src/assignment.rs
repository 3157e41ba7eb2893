//! Tracks which installation of the operator manages a cluster.

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, ObjectMeta};
use metastore_operator_api::names;
use metastore_operator_core::Assignment;
use metastore_operator_resources::string_map;

use crate::context::Context;
use crate::kubernetes::{is_managed, merge_metadata};

/// Annotation on the identity ConfigMap that holds the assignment as JSON.
const ASSIGNMENT_ANNOTATION: &str = "metastore.io/assignment";

/// Updates and returns the record of which installation manages the cluster. `None` without an
/// identity ConfigMap.
///
/// This is the first step of a reconciliation. It fails if the ConfigMap with that name belongs to
/// someone else, so that no later step changes or deletes it.
pub(crate) async fn sync(
    context: &Context,
    namespace: &str,
    cluster: &str,
    now: Timestamp,
) -> anyhow::Result<Option<Assignment>> {
    let maps: Api<ConfigMap> = context.api(namespace);
    let name = names::identity(cluster);
    let Some(map) = maps.get_opt(&name).await? else {
        return Ok(None);
    };
    // A tool that copies the ConfigMap may drop its labels. The operator always writes these keys.
    let has_key = |key| map.data.as_ref().is_some_and(|it| it.contains_key(key));
    anyhow::ensure!(
        (has_key("seed") && has_key("token")) || is_managed(&map, cluster),
        "the ConfigMap {name} was not created by the operator, which needs that name for its \
         state: rename the ConfigMap or the cluster"
    );

    let current = map.annotations().get(ASSIGNMENT_ANNOTATION);
    let current = current.and_then(|text| serde_json::from_str(text).ok());
    let next = Assignment::next(current.as_ref(), &context.installation, now);
    if current.as_ref() != Some(&next) {
        let text = serde_json::to_string(&next)?;
        // The resource version turns a concurrent write into a conflict.
        let metadata = ObjectMeta {
            resource_version: map.resource_version(),
            annotations: Some(string_map([(ASSIGNMENT_ANNOTATION, &text)])),
            ..Default::default()
        };
        merge_metadata(&maps, &name, metadata).await?;
    }
    Ok(Some(next))
}
