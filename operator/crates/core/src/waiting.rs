//! Why a Pod is not running.

use std::fmt;

/// Reasons of a container that is going through the setup that every new Pod needs.
const SETUP_REASONS: [&str; 2] = ["ContainerCreating", "PodInitializing"];
/// Reasons of a container that cannot start, because of its image or its configuration.
const START_FAILURE_REASONS: [&str; 8] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "ImageInspectError",
    "RegistryUnavailable",
    "SignatureValidationFailed",
    "CreateContainerConfigError",
];

/// Why a Pod is not running. Decisions depend only on Kubernetes' reason codes. The messages are
/// for people.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum WaitingReason {
    /// The Pod has no node. Holds the scheduler's message.
    Unscheduled(String),
    /// A container is waiting.
    Container {
        /// The kubelet's code, such as `CrashLoopBackOff`.
        reason: String,
        /// Details, such as the container's last output.
        message: Option<String>,
    },
}

impl WaitingReason {
    /// Whether the Pod is being set up, and no problem is known.
    pub fn is_routine(&self) -> bool {
        self.is_setup() && matches!(self, Self::Container { message: None, .. })
    }

    /// Whether the kubelet is pulling the Pod's images or mounting its volumes.
    pub(crate) fn is_setup(&self) -> bool {
        self.is_one_of(&SETUP_REASONS)
    }

    /// Whether a container cannot start. The Pod of a replacement member would fail the same way.
    pub(crate) fn is_start_failure(&self) -> bool {
        self.is_one_of(&START_FAILURE_REASONS)
    }

    fn is_one_of(&self, reasons: &[&str]) -> bool {
        matches!(self, Self::Container { reason, .. } if reasons.contains(&reason.as_str()))
    }
}

impl fmt::Display for WaitingReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unscheduled(message) => formatter.write_str(message),
            Self::Container { reason, message } => match message {
                Some(message) => write!(formatter, "{reason}: {message}"),
                None => formatter.write_str(reason),
            },
        }
    }
}
