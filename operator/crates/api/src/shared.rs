//! Types shared by the specs of several custom resources.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::formats;

/// An object in the same namespace.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct LocalReference {
    /// Name of the object.
    #[schemars(regex(pattern = formats::NAME), length(max = 253))]
    pub name: String,
}

/// Whether data is kept.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum RetainPolicy {
    /// Keep the data.
    #[default]
    Retain,
    /// Delete the data.
    Delete,
}

pub(crate) fn default_time_zone() -> String {
    "UTC".into()
}
