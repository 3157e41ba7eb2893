//! How much of its quota a cluster uses.

use metastore_operator_api::CapacityStatus;

use crate::observation::Observation;

/// Quota usage from which a store counts as full.
pub(crate) const FULL_PERCENT: u64 = 95;

/// Returns the highest usage and the lowest quota among the voters. While none responds, returns
/// what they last reported.
pub(crate) fn capacity(observed: &Observation) -> Option<CapacityStatus> {
    // A learner that is catching up may hold history that the voters have already compacted.
    let voters = || observed.responses().filter(|response| !response.is_learner);
    let Some(quota_used_bytes) = voters().map(|response| response.quota_used_bytes).max() else {
        return observed.previous_status.capacity.clone();
    };

    let quotas = voters()
        .map(|response| response.db_quota_bytes)
        .filter(|bytes| *bytes > 0);
    let quota_bytes = quotas
        .min()
        .unwrap_or(i64::try_from(observed.quota_bytes).unwrap_or(i64::MAX));
    let max_db_bytes = observed
        .responses()
        .map(|response| response.db_size_bytes)
        .max()?;
    Some(CapacityStatus {
        quota_bytes,
        quota_used_bytes,
        max_db_size: format!("{}Mi", (max_db_bytes + (1 << 20) - 1) >> 20),
        quota_used_percent: quota_used_bytes
            .saturating_mul(100)
            .checked_div(quota_bytes)
            .unwrap_or(0),
    })
}
