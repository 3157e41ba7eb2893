//! The output formats of `--write-out`.

pub mod fields;
pub mod json;
pub mod simple;

use std::fmt::Write as _;

use metastore_proto::etcdserverpb as pb;
use metastore_proto::{EncodedKeyValue, KeyValue};
use prost::Message;

use self::json::{Object, array, array_or_null, string};
use crate::failure::{ExitCode, Failure};
use crate::terminal::{print_line, write_stdout};

/// `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Human-readable.
    Simple,
    /// One line for each field.
    Fields,
    /// JSON, as Go encodes the messages.
    Json,
    /// The encoded message.
    Protobuf,
    /// A table. Only some commands support this format.
    Table,
}

/// Prints responses.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    /// The format.
    pub format: Format,
    /// `--hex`.
    pub hex: bool,
    /// `--print-value-only`.
    pub value_only: bool,
}

/// Health of an endpoint.
pub struct EndpointHealth {
    /// The endpoint.
    pub endpoint: String,
    /// How long the check took, in Go's duration format. Empty if connecting failed.
    pub took: String,
    /// The error message. Empty if the endpoint is healthy.
    pub error: String,
}

/// Decodes a key-value pair.
pub fn decode_pair(pair: &EncodedKeyValue) -> KeyValue {
    KeyValue::decode(pair.0.clone()).unwrap_or_default()
}

/// Formats a lease ID like Go's `%016x`, which gives a negative number a sign. Rust would print its
/// two's complement, which no command accepts.
pub fn hex_lease_id(id: i64) -> String {
    if id < 0 {
        format!("-{:015x}", id.unsigned_abs())
    } else {
        format!("{id:016x}")
    }
}

/// Formats an ID like Go's `types.ID`.
pub fn hex_id(id: u64) -> String {
    format!("{id:x}")
}

type PrintResult = Result<(), Failure>;

impl Printer {
    /// Creates the printer for a format name.
    ///
    /// # Errors
    /// `BadFeature` if there is no such format. Propagate it to `main`.
    pub fn new(format: &str, hex: bool) -> Result<Self, Failure> {
        let format = match format {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => {
                let hint = "--write-out must be simple, fields, json, protobuf or table";
                let failure = Failure::new(ExitCode::BadFeature, "unsupported output format");
                return Err(failure.with_hint(Some(hint.to_owned())));
            }
        };
        Ok(Self {
            format,
            hex,
            value_only: false,
        })
    }

    /// Fails because the format does not support this response.
    fn unsupported(&self) -> PrintResult {
        let name = format!("{:?}", self.format).to_lowercase();
        Err(Failure::new(
            ExitCode::BadFeature,
            format!("{name} not supported as output format"),
        ))
    }

    /// Prints a message in the selected format.
    fn print<Text: AsRef<[u8]>>(
        &self,
        message: &impl Message,
        simple: impl FnOnce() -> Text,
        fields: impl FnOnce() -> String,
        json: impl FnOnce() -> String,
    ) -> PrintResult {
        match self.format {
            Format::Simple => write_stdout(simple().as_ref()),
            Format::Fields => write_stdout(fields().as_bytes()),
            Format::Json => print_line(json()),
            Format::Protobuf => write_stdout(&message.encode_to_vec()),
            Format::Table => return self.unsupported(),
        }
        Ok(())
    }

    /// Prints the result of `get`.
    ///
    /// # Errors
    /// `BadFeature` if the format does not support this response. The same holds for the other
    /// methods.
    pub fn range(&self, response: &pb::RangeResponse) -> PrintResult {
        self.print(
            response,
            || simple::range(self, response),
            || fields::range(self, response),
            || json::range(response),
        )
    }

    /// Prints the result of `put`.
    pub fn put(&self, response: &pb::PutResponse) -> PrintResult {
        self.print(
            response,
            || simple::put(self, response),
            || fields::put(self, response),
            || json::put(response),
        )
    }

    /// Prints the result of `del`.
    pub fn delete_range(&self, response: &pb::DeleteRangeResponse) -> PrintResult {
        self.print(
            response,
            || simple::delete_range(self, response),
            || fields::delete_range(self, response),
            || json::delete_range(response),
        )
    }

    /// Prints the result of `txn`.
    pub fn txn(&self, response: &pb::TxnResponse) -> PrintResult {
        self.print(
            response,
            || simple::txn(self, response),
            || fields::txn(self, response),
            || json::txn(response),
        )
    }

    /// Prints a watch response.
    pub fn watch(&self, response: &pb::WatchResponse) -> PrintResult {
        // Clear the fields that etcdctl's protobuf output omits.
        let stripped = pb::WatchResponse {
            watch_id: 0,
            cancel_reason: String::new(),
            fragment: false,
            ..response.clone()
        };
        self.print(
            &stripped,
            || simple::watch(self, response),
            || fields::watch(self, response),
            || json::watch(response),
        )
    }

    /// Prints the result of `lease grant`. clientv3's lease responses are not protobuf messages, so
    /// for this and the other lease commands, etcdctl's protobuf format contains only the
    /// header.
    pub fn lease_grant(&self, response: &pb::LeaseGrantResponse) -> PrintResult {
        self.print(
            &response.header.unwrap_or_default(),
            || {
                format!(
                    "lease {} granted with TTL({}s)\n",
                    hex_lease_id(response.id),
                    response.ttl
                )
            },
            || fields::lease(self, response.header.as_ref(), response.id, response.ttl),
            || {
                json::flat_response(response.header.as_ref())
                    .raw("ID", &response.id.to_string())
                    .raw("TTL", &response.ttl.to_string())
                    .raw("Error", &string(&response.error))
                    .end()
            },
        )
    }

    /// Prints the result of `lease revoke`. As in etcdctl, the protobuf format is not supported.
    pub fn lease_revoke(&self, summary: &str, response: &pb::LeaseRevokeResponse) -> PrintResult {
        if self.format == Format::Protobuf {
            return Err(Failure::new(
                ExitCode::BadFeature,
                "marshal unsupported for a lease revoke response",
            ));
        }
        self.summary(summary, response.header, response)
    }

    /// Prints a lease renewal.
    pub fn lease_keep_alive(&self, response: &pb::LeaseKeepAliveResponse) -> PrintResult {
        self.print(
            &response.header.unwrap_or_default(),
            || {
                format!(
                    "lease {} keepalived with TTL({})\n",
                    hex_lease_id(response.id),
                    response.ttl
                )
            },
            || fields::lease(self, response.header.as_ref(), response.id, response.ttl),
            || {
                json::flat_response(response.header.as_ref())
                    .raw("ID", &response.id.to_string())
                    .raw("TTL", &response.ttl.to_string())
                    .end()
            },
        )
    }

    /// Prints the result of `lease timetolive`.
    pub fn lease_time_to_live(
        &self,
        response: &pb::LeaseTimeToLiveResponse,
        show_keys: bool,
    ) -> PrintResult {
        let items: Vec<_> = response.keys.iter().map(|key| json::bytes(key)).collect();
        self.print(
            &response.header.unwrap_or_default(),
            || simple::lease_time_to_live(response, show_keys),
            || fields::lease_time_to_live(self, response),
            || {
                json::flat_response(response.header.as_ref())
                    .raw("id", &response.id.to_string())
                    .raw("ttl", &response.ttl.to_string())
                    .raw("granted-ttl", &response.granted_ttl.to_string())
                    .raw("keys", &array_or_null(&items))
                    .end()
            },
        )
    }

    /// Prints the result of `lease list`.
    pub fn leases(&self, response: &pb::LeaseLeasesResponse) -> PrintResult {
        let items: Vec<_> = response
            .leases
            .iter()
            .map(|lease| Object::new().raw("id", &lease.id.to_string()).end())
            .collect();
        self.print(
            &response.header.unwrap_or_default(),
            || {
                let mut text = format!("found {} leases\n", response.leases.len());
                for lease in &response.leases {
                    let _ = writeln!(text, "{}", hex_lease_id(lease.id));
                }
                text
            },
            || fields::leases(self, response),
            || {
                json::flat_response(response.header.as_ref())
                    .raw("leases", &array(&items))
                    .end()
            },
        )
    }

    /// Prints the result of `member list`.
    pub fn member_list(&self, response: &pb::MemberListResponse) -> PrintResult {
        let header = [
            "ID",
            "Status",
            "Name",
            "Peer Addrs",
            "Client Addrs",
            "Is Learner",
        ];
        self.print_rows(
            &header,
            response.members.iter().map(simple::member_row),
            || fields::member_list(self, response),
            || json::members(response.header.as_ref(), None, &response.members, self.hex),
            Some(response.encode_to_vec()),
        )
    }

    /// Prints a response that supports the table format.
    fn print_rows(
        &self,
        header: &[&str],
        rows: impl Iterator<Item = Vec<String>>,
        fields: impl FnOnce() -> String,
        json: impl FnOnce() -> String,
        encoded: Option<Vec<u8>>,
    ) -> PrintResult {
        match self.format {
            Format::Simple => {
                for row in rows {
                    print_line(row.join(", "));
                }
            }
            Format::Fields => write_stdout(fields().as_bytes()),
            Format::Json => print_line(json()),
            Format::Table => print_line(metastore_cli::table(header, rows)),
            Format::Protobuf => match encoded {
                Some(encoded) => write_stdout(&encoded),
                None => return self.unsupported(),
            },
        }
        Ok(())
    }

    /// Prints the result of `endpoint health`.
    pub fn endpoint_health(&self, endpoints: &[EndpointHealth]) -> PrintResult {
        if self.format == Format::Simple {
            for EndpointHealth {
                endpoint,
                took,
                error,
            } in endpoints
            {
                if error.is_empty() {
                    print_line(format!(
                        "{endpoint} is healthy: successfully committed proposal: took = {took}"
                    ));
                } else {
                    eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
                }
            }
            return Ok(());
        }

        let objects: Vec<_> = endpoints
            .iter()
            .map(|health| {
                Object::new()
                    .raw("endpoint", &string(&health.endpoint))
                    .raw("health", &health.error.is_empty().to_string())
                    .raw("took", &string(&health.took))
                    .text("error", &health.error)
                    .end()
            })
            .collect();

        self.print_rows(
            &["endpoint", "health", "took", "error"],
            endpoints.iter().map(
                |EndpointHealth {
                     endpoint,
                     took,
                     error,
                 }| {
                    vec![
                        endpoint.clone(),
                        error.is_empty().to_string(),
                        took.clone(),
                        error.clone(),
                    ]
                },
            ),
            || fields::endpoint_health(endpoints),
            || array(&objects),
            None,
        )
    }

    /// Prints the result of `endpoint status`.
    pub fn endpoint_status(&self, endpoints: &[(String, pb::StatusResponse)]) -> PrintResult {
        let header = [
            "endpoint",
            "ID",
            "version",
            "storage version",
            "db size",
            "in use",
            "percentage not in use",
            "quota",
            "is leader",
            "is learner",
            "raft term",
            "raft index",
            "raft applied index",
            "errors",
            "downgrade target version",
            "downgrade enabled",
        ];
        self.print_rows(
            &header,
            endpoints
                .iter()
                .map(|(endpoint, status)| simple::status_row(endpoint, status)),
            || fields::endpoint_status(self, endpoints),
            || json_list("Status", endpoints, json::status),
            None,
        )
    }

    /// Prints the result of `endpoint hashkv`.
    pub fn endpoint_hash_kv(&self, endpoints: &[(String, pb::HashKvResponse)]) -> PrintResult {
        self.print_rows(
            &["endpoint", "hash", "hash revision"],
            endpoints.iter().map(
                |(
                    endpoint,
                    pb::HashKvResponse {
                        hash,
                        hash_revision,
                        ..
                    },
                )| {
                    vec![
                        endpoint.clone(),
                        hash.to_string(),
                        hash_revision.to_string(),
                    ]
                },
            ),
            || fields::endpoint_hash_kv(self, endpoints),
            || json_list("HashKV", endpoints, json::hash_kv),
            None,
        )
    }

    /// Prints the result of `alarm list` or `alarm disarm`.
    pub fn alarms(&self, response: &pb::AlarmResponse) -> PrintResult {
        self.print(
            response,
            || simple::alarms(response),
            || fields::alarms(self, response),
            || json::alarms(response),
        )
    }

    /// Prints `summary` in the `simple` format. The other formats print the response header
    /// instead.
    pub fn summary(
        &self,
        summary: impl AsRef<[u8]>,
        header: Option<pb::ResponseHeader>,
        response: &impl Message,
    ) -> PrintResult {
        self.print(
            response,
            || [summary.as_ref(), b"\n"].concat(),
            || fields::header(self, header.as_ref()),
            || json::response(header.as_ref()).end(),
        )
    }

    /// Prints a response that supports only the simple, JSON and protobuf formats.
    pub fn summary_or_json(
        &self,
        summary: &str,
        response: &impl Message,
        json: String,
    ) -> PrintResult {
        match self.format {
            Format::Simple => print_line(summary),
            Format::Json => print_line(json),
            Format::Protobuf => write_stdout(&response.encode_to_vec()),
            Format::Fields | Format::Table => return self.unsupported(),
        }
        Ok(())
    }

    /// Prints the result of `role get`.
    pub fn role(&self, name: &str, response: &pb::AuthRoleGetResponse) -> PrintResult {
        self.print(
            response,
            || simple::role(name, response),
            || fields::role(self, response),
            || json::role(response),
        )
    }

    /// Prints the result of `role list` or `user list`. `field_name` is the JSON field: `roles` or
    /// `users`.
    pub fn names(
        &self,
        field_name: &'static str,
        names: &[String],
        header: Option<&pb::ResponseHeader>,
        response: &impl Message,
    ) -> PrintResult {
        // etcdctl has no `fields` format for users.
        if self.format == Format::Fields && field_name == "users" {
            return self.unsupported();
        }
        self.print(
            response,
            || simple::lines(names),
            || fields::roles(self, header, names),
            || json::response(header).texts(field_name, names).end(),
        )
    }

    /// Prints the result of `user get`.
    pub fn user(&self, name: &str, response: &pb::AuthUserGetResponse) -> PrintResult {
        let json = json::response(response.header.as_ref())
            .texts("roles", &response.roles)
            .end();
        let roles: String = response
            .roles
            .iter()
            .map(|role| format!(" {role}"))
            .collect();
        self.summary_or_json(&format!("User: {name}\nRoles:{roles}"), response, json)
    }

    /// Prints the result of `auth status`.
    pub fn auth_status(&self, response: &pb::AuthStatusResponse) -> PrintResult {
        let summary = format!(
            "Authentication Status: {}\nAuthRevision: {}",
            response.enabled, response.auth_revision
        );
        let json = json::response(response.header.as_ref())
            .boolean("enabled", response.enabled)
            .number("authRevision", response.auth_revision)
            .end();
        self.summary_or_json(&summary, response, json)
    }
}

fn json_list<T>(name: &str, endpoints: &[(String, T)], json: fn(&T) -> String) -> String {
    let objects: Vec<_> = endpoints
        .iter()
        .map(|(endpoint, response)| {
            Object::new()
                .raw("Endpoint", &string(endpoint))
                .raw(name, &json(response))
                .end()
        })
        .collect();
    array_or_null(&objects)
}
