//! Computes the changes that make a cluster's users and roles match a `MetaStoreUser`.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{
    Access, AppliedPassword, Authentication, ClusterSpec, MetaStoreCluster, MetaStoreUser,
    MirrorPhase, UserStatus, names,
};

use crate::classify::classify;
use crate::observation::{LoginState, Observation};
use crate::readiness::Readiness;

/// Name prefix of the role that the operator creates for each of its users. The role is created
/// before the user and deleted after it, so a user without such a role must have been created by an
/// administrator, and is left alone.
pub const USER_ROLE_PREFIX: &str = "metastore-operator/";

/// The longest common name that RFC 5280 allows.
const MAX_COMMON_NAME_LENGTH: usize = 64;

/// Key and range end, as in the etcd API.
pub type KeyRange = (Vec<u8>, Vec<u8>);

/// The observed state of a user in the cluster.
#[derive(Clone, Debug, Default)]
pub struct UserObservation {
    /// The user's roles, or `None` if the user does not exist.
    pub roles: Option<Vec<String>>,
    /// The permissions of the user's operator-managed role, as the cluster lists them, or `None`
    /// if that role does not exist.
    pub permissions: Option<Vec<(KeyRange, Access)>>,
}

impl UserObservation {
    /// Whether the user was created by an administrator rather than by the operator.
    pub fn is_unmanaged(&self) -> bool {
        self.roles.is_some() && self.permissions.is_none()
    }
}

/// One change to a user. It omits the password, because changes are logged.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum UserChange {
    /// Create the managed role, which marks the user as the operator's.
    AddRole,
    /// Grant the managed role access to a range.
    Grant(KeyRange, Access),
    /// Revoke the managed role's permissions for exactly this range.
    Revoke(KeyRange),
    /// Create the user with its password.
    AddUser,
    /// Set the user's password from its Secret.
    SetPassword,
    /// Grant the user a role.
    GrantRole(String),
    /// Revoke a role from the user.
    RevokeRole(String),
}

impl UserChange {
    /// Whether this change takes access away, or is a part of narrowing a permission. While someone
    /// else may still know the user's password, the operator makes only such changes.
    pub fn restricts(&self, observed: &UserObservation) -> bool {
        match self {
            Self::Revoke(_) | Self::RevokeRole(_) => true,
            Self::Grant(range, access) => {
                let new = (range, *access);
                let mut granted = observed.permissions.iter().flatten();
                granted.any(|(old_range, old_access)| {
                    let old = (old_range, *old_access);
                    covers(old, new) || (old_range == range && !covers(new, old))
                })
            }
            Self::AddRole | Self::AddUser | Self::SetPassword | Self::GrantRole(_) => false,
        }
    }

    /// Whether this revocation only removes what the other change grants again, as when `a/b/` is
    /// widened to `a/`. It takes nothing away, so it must wait if that grant fails.
    pub fn is_replaced_by(&self, other: &Self, observed: &UserObservation) -> bool {
        match (self, other) {
            (Self::Revoke(_) | Self::RevokeRole(_), Self::GrantRole(role)) => role == "root",
            (Self::Revoke(revoked), Self::Grant(range, access)) => {
                let granted = observed.permissions.iter().flatten();
                granted
                    .filter(|(old_range, _)| old_range == revoked)
                    .all(|(_, old_access)| covers((range, *access), (revoked, *old_access)))
            }
            _ => false,
        }
    }
}

/// Whether the first permission allows everything that the second does. As in etcd, an empty range
/// end means a single key, and `\0` means all keys from there on.
fn covers(outer: (&KeyRange, Access), inner: (&KeyRange, Access)) -> bool {
    let ((key, end), access) = outer;
    let ((inner_key, inner_end), inner_access) = inner;
    let reaches_the_end = match (end.as_slice(), inner_end.as_slice()) {
        ([], []) => key == inner_key,
        ([0], _) => true,
        ([], _) | (_, [0]) => false,
        (_, []) => inner_key < end,
        _ => inner_end <= end,
    };
    key <= inner_key && reaches_the_end && access.union(inner_access) == access
}

/// The longest password that members accept. As in etcd, this is the limit of bcrypt.
pub const MAX_PASSWORD_BYTES: usize = 72;

/// Whether the operator may manage this cluster's users right now. Always false during a live
/// migration, because the source cluster then controls the users.
pub fn may_change_users(spec: &ClusterSpec, observed: &Observation) -> bool {
    let is_paused = spec.paused || observed.is_paused_by_annotation;
    spec.auth.is_enabled()
        && matches!(
            observed.login,
            LoginState::Operator | LoginState::RootPasswordChanged
        )
        && classify(observed).has_quorum()
        && !observed.is_mirroring()
        && !observed.is_deleting
        && !is_paused
}

/// Whether this user name is reserved. That applies to the administrative users, and to the common
/// names of the cluster's own certificates, including those that an older operator issued. Case is
/// ignored, because an issuer may change it.
fn is_reserved_user_name(name: &str, cluster: &str) -> bool {
    [
        "root",
        names::OPERATOR_USER,
        names::MEMBER_COMMON_NAME,
        &names::server_secret(cluster),
        &names::client_secret(cluster),
    ]
    .iter()
    .any(|reserved| reserved.eq_ignore_ascii_case(name))
}

/// Returns a reason and message if the user cannot have its name.
pub fn user_name_error(user: &MetaStoreUser) -> Option<(&'static str, String)> {
    let name = user.login_name();
    if is_reserved_user_name(&name, &user.spec.cluster_ref.name) {
        let message = format!("the user name {name} is reserved: choose another name");
        return Some((reasons::NAME_CONFLICT, message));
    }

    // An issuer may trim or drop other characters, which would give the name of another user.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:@".contains(c);
    let is_common_name = name.len() <= MAX_COMMON_NAME_LENGTH && name.chars().all(is_plain);
    (user.spec.authentication == Authentication::Certificate && !is_common_name).then(|| {
        let message = format!(
            "the user name {name:?} cannot be the common name of a certificate: use at most \
             {MAX_COMMON_NAME_LENGTH} characters, and only letters, digits and -_.:@"
        );
        (reasons::INVALID_SPEC, message)
    })
}

/// Returns a reason and message if a user cannot be reconciled yet. `None` if it is up to date, or
/// will be after the cluster's next reconcile.
pub fn user_wait_reason(
    user: &MetaStoreUser,
    cluster: Option<&MetaStoreCluster>,
) -> Option<(&'static str, String)> {
    let name = &user.spec.cluster_ref.name;
    let Some(cluster) = cluster else {
        let message = format!("there is no MetaStoreCluster {name}");
        return Some((reasons::UNKNOWN, message));
    };
    if !cluster.access().auth_enabled {
        let message = format!(
            "the MetaStoreCluster {name} has authentication disabled, so the user's Secret is \
             neither created nor renewed: set its auth.enabled to true"
        );
        return Some((reasons::DISABLED, message));
    }
    let status = user.status.as_ref();
    if status.is_some_and(|status| status.observed_generation == user.metadata.generation) {
        return None;
    }
    let status = cluster.status.as_ref();
    let mirror = status.and_then(|status| status.mirror.as_ref());
    if mirror.is_some_and(|mirror| mirror.phase != MirrorPhase::Authoritative) {
        let message = format!(
            "waiting for the cutover of {name}: until then, users are managed in the source etcd"
        );
        return Some((reasons::UNKNOWN, message));
    }
    let mut conditions = status.into_iter().flat_map(|status| &status.conditions);
    let blocker = conditions.find(|condition| match condition.type_.as_str() {
        conditions::PAUSED => condition.status == "True",
        conditions::AVAILABLE => condition.status != "True",
        _ => false,
    })?;
    let message = format!("waiting for {name}: {}", blocker.message);
    Some((reasons::UNKNOWN, message))
}

/// Whether a user is not ready, and is not merely waiting for a cutover or for a cluster that is
/// paused or hibernated. An alert fires if that lasts.
pub fn user_needs_attention(user: &MetaStoreUser, cluster: Option<&MetaStoreCluster>) -> bool {
    let status = user.status.as_ref();
    let status = status.filter(|status| status.observed_generation == user.metadata.generation);
    let mut own = status.into_iter().flat_map(|status| &status.conditions);
    let ready = own.find(|condition| condition.type_ == conditions::READY);
    if ready.is_some_and(|ready| ready.status == "True") {
        return false;
    }

    // `user_wait_reason` gives this reason to a user that has no problem of its own.
    let is_waiting = ready.is_none_or(|ready| ready.reason == reasons::UNKNOWN);
    !(is_waiting && cluster.is_some_and(defers_users_on_purpose))
}

fn defers_users_on_purpose(cluster: &MetaStoreCluster) -> bool {
    let spec = &cluster.spec;
    let status = cluster.status.as_ref();
    let awaits_cutover = match status.and_then(|status| status.mirror.as_ref()) {
        Some(mirror) => mirror.phase != MirrorPhase::Authoritative,
        None => spec.bootstrap.mirror.is_some(),
    };
    let mut all = status.into_iter().flat_map(|status| &status.conditions);
    let is_paused = all.any(|it| it.type_ == conditions::PAUSED && it.status == "True");

    awaits_cutover || is_paused || spec.hibernated
}

/// Returns a user's status. `password` is `None` if it was not checked. A successful `outcome` may
/// hold a remark, and a failed one holds a condition reason and message.
pub fn user_status(
    user: &MetaStoreUser,
    password: Option<AppliedPassword>,
    outcome: Result<Option<&str>, (&str, String)>,
    now: Timestamp,
) -> UserStatus {
    let old = user.status.clone().unwrap_or_default();
    let password = password.or(old.password);
    let readiness = match outcome {
        Ok(remark) => Readiness::ready(
            reasons::AS_EXPECTED,
            remark.unwrap_or("the user is up to date"),
        ),
        Err((
            reason @ (reasons::NAME_CONFLICT
            | reasons::INVALID_SPEC
            | reasons::CERTIFICATE_UNAVAILABLE
            | reasons::PASSWORD_REQUIRED),
            message,
        )) => Readiness::stalled(reason, message),
        Err((reason @ reasons::RECONCILE_FAILED, message)) => Readiness::unknown(reason, message),
        Err((reason, message)) => Readiness::reconciling(reason, message),
    };
    let generation = user.metadata.generation.unwrap_or(0);
    let mut conditions = Vec::new();
    readiness.write(&mut conditions, generation, &old.conditions, now);
    UserStatus {
        observed_generation: Some(generation),
        password,
        conditions,
    }
}

/// Returns the remaining changes in order. After a crash, the next pass recomputes whatever is
/// left.
pub fn user_changes(
    name: &str,
    permissions: &[(KeyRange, Access)],
    roles: &[String],
    is_password_current: bool,
    observed: &UserObservation,
) -> Vec<UserChange> {
    let mut changes = Vec::new();
    if observed.permissions.is_none() {
        changes.push(UserChange::AddRole);
    }
    let granted = observed.permissions.as_deref().unwrap_or_default();
    let mut revocations = change_permissions(permissions, granted, &mut changes);
    let managed_role = format!("{USER_ROLE_PREFIX}{name}");
    let current = observed.roles.as_deref().unwrap_or_default();
    // A new role may replace a permission, and even a brief gap would cancel the user's watches. So
    // revoke last, unless the user would get those permissions together with the managed role.
    if !current.contains(&managed_role) {
        changes.append(&mut revocations);
    }
    match &observed.roles {
        None => changes.push(UserChange::AddUser),
        Some(_) if !is_password_current => changes.push(UserChange::SetPassword),
        Some(_) => {}
    }
    let is_desired = |role: &String| *role == managed_role || roles.contains(role);
    let missing = std::iter::once(&managed_role).chain(roles);
    let missing = missing.filter(|role| !current.contains(role));
    changes.extend(missing.cloned().map(UserChange::GrantRole));
    changes.append(&mut revocations);
    let surplus = current.iter().filter(|role| !is_desired(role));
    changes.extend(surplus.cloned().map(UserChange::RevokeRole));
    changes
}

/// Adds the changes that grant the desired permissions. Returns those that revoke the others.
fn change_permissions(
    desired: &[(KeyRange, Access)],
    current: &[(KeyRange, Access)],
    changes: &mut Vec<UserChange>,
) -> Vec<UserChange> {
    let mut ranges: BTreeMap<&KeyRange, Access> = BTreeMap::new();
    for (range, access) in desired {
        let merged = ranges.entry(range).or_insert(*access);
        *merged = merged.union(*access);
    }

    let mut stand_ins = Vec::new();
    for (range, access) in &ranges {
        let same_range = current.iter().filter(|(granted, _)| granted == *range);
        let granted = same_range.clone().map(|(_, it)| *it).reduce(Access::union);
        if granted == Some(*access) {
            continue;
        }

        // A grant only overwrites the first permission with the same key, and otherwise adds one.
        // That is enough to widen the access, but to narrow it, the range must be revoked first.
        let first = current.iter().find(|((key, _), _)| *key == range.0);
        let grant_overwrites =
            same_range.count() == 1 && first.is_some_and(|(granted, _)| granted == *range);
        if granted.is_some_and(|it| it.union(*access) != *access) && !grant_overwrites {
            // Even a brief gap would cancel the user's watches, so other ranges stand in meanwhile.
            let keeps_access = granted == Some(Access::ReadWrite);
            let parts = split_range(range).into_iter();
            for part in parts.filter(|it| keeps_access && !ranges.contains_key(it)) {
                changes.push(UserChange::Grant(part.clone(), *access));
                stand_ins.push(part);
            }
            changes.push(UserChange::Revoke((*range).clone()));
        }
        changes.push(UserChange::Grant((*range).clone(), *access));
    }

    let surplus = current.iter().map(|(range, _)| range).chain(&stand_ins);
    let surplus: BTreeSet<_> = surplus
        .filter(|range| !ranges.contains_key(range))
        .collect();
    surplus
        .into_iter()
        .cloned()
        .map(UserChange::Revoke)
        .collect()
}

/// Returns other ranges that together have exactly the same keys: the first key, and the rest.
fn split_range((key, end): &KeyRange) -> Vec<KeyRange> {
    let second = [key, &b"\0"[..]].concat();
    if end.is_empty() {
        vec![(key.clone(), second)]
    } else if *end == second {
        vec![(key.clone(), Vec::new())]
    } else {
        vec![(key.clone(), second.clone()), (second, end.clone())]
    }
}
