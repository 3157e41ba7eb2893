//! Every error of etcd's gRPC API: its code and its exact text.
//!
//! clientv3 and other clients recognise an error by its text, so the text is part of the API.
//! Source: `api/v3rpc/rpctypes/error.go` of etcd 3.7.

/// Reported in `MirrorStatusResponse.blockers` by a member that has no source cluster to mirror. Do
/// not change the text: `metastorectl rollback` matches on it.
pub const NO_MIRROR_SOURCE: &str =
    "there is no cluster to mirror: this member was started without --mirror-endpoints";

/// etcd's error for a login as a user who has no password. It is not an [`EtcdError`], and has the
/// code `Unknown`.
pub const NO_PASSWORD_USER: &str =
    "auth: authentication failed, password was given for no password user";

/// A gRPC status code, with gRPC's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(i32)]
#[allow(missing_docs)]
pub enum Code {
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

macro_rules! etcd_errors {
    ($($(#[$doc:meta])* $name:ident = $code:ident, $text:literal;)*) => {
        /// An error of etcd's API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum EtcdError {
            $($(#[$doc])* $name,)*
        }

        impl EtcdError {
            /// All variants.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The gRPC code that etcd sends for this error.
            pub const fn code(self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)*
                }
            }

            /// The exact text that etcd sends for this error.
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

etcd_errors! {
    /// A request, or an operation of a transaction, has an empty key.
    EmptyKey = InvalidArgument, "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` for a key that does not exist, or an empty operation in a
    /// transaction.
    KeyNotFound = InvalidArgument, "etcdserver: key not found";
    /// `ignore_value` together with a value.
    ValueProvided = InvalidArgument, "etcdserver: value is provided";
    /// `ignore_lease` together with a lease.
    LeaseProvided = InvalidArgument, "etcdserver: lease is provided";
    /// A transaction has more operations than `--max-txn-ops` allows.
    TooManyOps = InvalidArgument, "etcdserver: too many operations in txn request";
    /// One branch of a transaction writes a key twice.
    DuplicateKey = InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// The `client-api-version` metadata is not valid UTF-8.
    InvalidClientAPIVersion = InvalidArgument, "etcdserver: invalid client api version";
    /// The sort order or target is not a known value.
    InvalidSortOption = InvalidArgument, "etcdserver: invalid sort option";
    /// The revision is older than the last compaction.
    Compacted = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// The revision does not exist yet.
    FutureRev = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The store is full.
    NoSpace = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// There is no lease with this id.
    LeaseNotFound = NotFound, "etcdserver: requested lease not found";
    /// A lease with this id already exists.
    LeaseExist = FailedPrecondition, "etcdserver: lease already exists";
    /// The TTL exceeds 9,000,000,000 seconds.
    LeaseTTLTooLarge = OutOfRange, "etcdserver: too large lease TTL";
    /// The client has closed the watch stream.
    WatchCanceled = Canceled, "etcdserver: watch canceled";
    /// A member with the same id already exists.
    MemberExist = FailedPrecondition, "etcdserver: member ID already exist";
    /// Another member has this peer URL.
    PeerURLExist = FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// Too few members have started for this membership change.
    ///
    /// etcd intends FailedPrecondition but sends Unknown, because its server maps the error to a
    /// value that carries no status (`v3rpc/util.go`).
    MemberNotEnoughStarted = Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// A peer URL is invalid.
    MemberBadURLs = InvalidArgument, "etcdserver: given member URLs are invalid";
    /// There is no member with this id.
    MemberNotFound = NotFound, "etcdserver: member not found";
    /// The member to promote is already a voter.
    MemberNotLearner = FailedPrecondition, "etcdserver: can only promote a learner member";
    /// The learner has not caught up with the leader yet.
    LearnerNotReady = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// There would be more learners than `--max-learners` allows.
    TooManyLearners = FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// The caller is a member of another cluster. Never sent to clients.
    ClusterIDMismatch = FailedPrecondition, "etcdserver: cluster ID mismatch";
    /// The request is larger than `--max-request-bytes`.
    RequestTooLarge = InvalidArgument, "etcdserver: request is too large";
    /// More than 5000 entries are waiting to be applied.
    ///
    /// etcd intends ResourceExhausted but sends Unknown, because its server maps the error to a
    /// value that carries no status (`v3rpc/util.go`).
    RequestTooManyRequests = Unknown, "etcdserver: too many requests";
    /// Authentication cannot be enabled without a root user.
    RootUserNotExist = FailedPrecondition, "etcdserver: root user does not exist";
    /// Authentication cannot be enabled until the root user has the root role.
    RootRoleNotExist = FailedPrecondition, "etcdserver: root user does not have root role";
    /// A user with this name already exists.
    UserAlreadyExist = FailedPrecondition, "etcdserver: user name already exists";
    /// The user name is empty, or authentication is enabled and the client has not logged in.
    UserEmpty = InvalidArgument, "etcdserver: user name is empty";
    /// There is no user with this name.
    UserNotFound = FailedPrecondition, "etcdserver: user name not found";
    /// A role with this name already exists.
    RoleAlreadyExist = FailedPrecondition, "etcdserver: role name already exists";
    /// There is no role with this name.
    RoleNotFound = FailedPrecondition, "etcdserver: role name not found";
    /// The name of a role is empty.
    RoleEmpty = InvalidArgument, "etcdserver: role name is empty";
    /// There is no such user, or the password is wrong.
    AuthFailed = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// A `RoleGrantPermission` request has no `perm` field.
    PermissionNotGiven = InvalidArgument, "etcdserver: permission not given";
    /// The user lacks the required permission.
    PermissionDenied = PermissionDenied, "etcdserver: permission denied";
    /// The user does not have the role being revoked.
    RoleNotGranted = FailedPrecondition, "etcdserver: role is not granted to the user";
    /// The role does not have the permission being revoked.
    PermissionNotGranted = FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// A client tried to log in while authentication is disabled.
    AuthNotEnabled = FailedPrecondition, "etcdserver: authentication is not enabled";
    /// The token is unknown or has expired.
    InvalidAuthToken = Unauthenticated, "etcdserver: invalid auth token";
    /// The request would remove the root user or role while authentication is enabled, or has an
    /// invalid key range.
    InvalidAuthMgmt = InvalidArgument, "etcdserver: invalid auth management";
    /// Users or roles have changed since the client logged in.
    AuthOldRevision = InvalidArgument, "etcdserver: revision of auth store is old";
    /// The client requires a leader (metadata `hasleader`), and there is none.
    NoLeader = Unavailable, "etcdserver: no leader";
    /// Only the leader can transfer leadership.
    NotLeader = FailedPrecondition, "etcdserver: not leader";
    /// The leader changed while the request was in flight.
    LeaderChanged = Unavailable, "etcdserver: leader changed";
    /// The cluster version is too old for this request.
    NotCapable = FailedPrecondition, "etcdserver: not capable";
    /// The member is shutting down.
    Stopped = Unavailable, "etcdserver: server stopped";
    /// The request timed out.
    Timeout = Unavailable, "etcdserver: request timed out";
    /// The request timed out, and the leader was lost meanwhile.
    TimeoutDueToLeaderFail = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// The request timed out, and no quorum was connected meanwhile.
    TimeoutDueToConnectionLost = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// A lease renewal timed out waiting for entries to be applied.
    TimeoutWaitAppliedIndex = Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    /// Membership cannot change until all members have been connected for at least five seconds.
    Unhealthy = Unavailable, "etcdserver: unhealthy cluster";
    /// The CORRUPT alarm is raised.
    Corrupt = DataLoss, "etcdserver: corrupt cluster";
    /// A learner does not serve this request.
    NotSupportedForLearner = FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// The transferee is unknown or not a voter.
    BadLeaderTransferee = FailedPrecondition, "etcdserver: bad leader transferee";
    /// The downgrade's target version is malformed.
    WrongDowngradeVersionFormat = InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// A downgrade must target the previous minor version.
    InvalidDowngradeTargetVersion = InvalidArgument, "etcdserver: invalid downgrade target version";
    /// The members have not agreed on a cluster version yet.
    ClusterVersionUnavailable = FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    /// A downgrade is already in progress.
    DowngradeInProcess = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    /// There is no downgrade to cancel.
    NoInflightDowngrade = FailedPrecondition, "etcdserver: no inflight downgrade job";
    /// The client has cancelled the request.
    Canceled = Canceled, "etcdserver: request canceled";
    /// The request's deadline has passed.
    DeadlineExceeded = DeadlineExceeded, "etcdserver: context deadline exceeded";
}

impl std::fmt::Display for EtcdError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.text())
    }
}

impl std::error::Error for EtcdError {}

impl EtcdError {
    /// Recognises an error from the wire, where only its text identifies it.
    pub fn from_text(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|error| error.text() == text)
    }

    /// Whether `status` carries this error.
    #[cfg(feature = "services")]
    pub fn matches(self, status: &tonic::Status) -> bool {
        status.message() == self.text()
    }
}

#[cfg(feature = "services")]
impl From<EtcdError> for tonic::Status {
    fn from(error: EtcdError) -> Self {
        tonic::Status::new(tonic::Code::from(error.code() as i32), error.text())
    }
}
