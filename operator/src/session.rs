//! The connections and the login that the operator reuses between the reconciliations of an idle
//! cluster.

use std::collections::BTreeMap;
use std::hash::Hash;

use metastore_operator_core::{LoginState, Observation};

use crate::member_client::{MemberClient, fingerprint};

/// The connections to a cluster's members, and the operator's login. Only cached passes reuse them,
/// so every action uses a new connection and a new login.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// The clients of the members that responded, by name.
    pub(crate) clients: BTreeMap<String, MemberClient>,
    /// The fingerprint of the passwords with which the operator has logged in, and its token.
    pub(crate) login: Option<(u64, String)>,
}

impl Session {
    pub(crate) fn new(
        observed: &Observation,
        clients: &BTreeMap<String, MemberClient>,
        passwords: &impl Hash,
    ) -> Self {
        let mut clients = clients.clone();
        clients.retain(|name, _| {
            let member = observed.member(name);
            member.is_some_and(|member| member.probe.response().is_some())
        });

        let token = clients.values().find_map(MemberClient::token);
        let login = if observed.login == LoginState::Operator {
            token.map(|token| (fingerprint(passwords), token.to_owned()))
        } else {
            None
        };
        Self { clients, login }
    }
}
