//! Protobuf descriptors, for code that handles messages by reflection.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, FieldDescriptor, MessageDescriptor, MethodDescriptor};

/// Fields that hold credentials or user data.
const SECRET_FIELDS: [&str; 7] = [
    "value",
    "blob",
    "password",
    "hashedPassword",
    "password_hash",
    "token",
    "simple_token_prefix",
];

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(&include_bytes!("generated/descriptors.bin")[..])
        .expect("the descriptors are generated with the code")
});

/// The message with this name, for example `etcdserverpb.PutRequest`.
///
/// # Panics
/// If there is no such message.
pub fn message(name: &str) -> MessageDescriptor {
    POOL.get_message_by_name(name)
        .unwrap_or_else(|| panic!("there is no message {name}"))
}

/// The method with this gRPC path, for example `/etcdserverpb.KV/Put`.
pub fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    let service = POOL.get_service_by_name(service)?;
    service.methods().find(|method| method.name() == name)
}

/// Whether this field must be redacted in logs.
pub fn is_secret(field: &FieldDescriptor) -> bool {
    SECRET_FIELDS.contains(&field.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::{self, CallType, Rpc};

    #[test]
    fn rpc_table_lists_every_method() {
        for service in POOL.services() {
            for method in service.methods() {
                let path = format!("/{}/{}", service.full_name(), method.name());
                let call_type = match (method.is_client_streaming(), method.is_server_streaming()) {
                    (false, false) => CallType::Unary,
                    (false, true) => CallType::ServerStream,
                    (true, _) => CallType::BidiStream,
                };
                assert_eq!(
                    rpc::find(&path).map(Rpc::call_type),
                    Some(call_type),
                    "{path}"
                );
            }
        }
    }
}
