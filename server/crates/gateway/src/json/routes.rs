//! Maps the gateway's paths to RPCs. All routes use POST.

use std::collections::HashMap;
use std::sync::LazyLock;

use metastore_grpc::{Rpc, rpc};
use metastore_proto::descriptors;
use prost_reflect::MessageDescriptor;

/// The RPC that a path maps to, with its message types.
#[derive(Clone, Debug)]
pub struct Route {
    /// The RPC.
    pub rpc: &'static Rpc,
    /// The request type.
    pub input: MessageDescriptor,
    /// The response type.
    pub output: MessageDescriptor,
}

static ROUTES: LazyLock<HashMap<&'static str, Route>> = LazyLock::new(|| {
    let mut table = HashMap::new();
    for rpc in rpc::ALL {
        for path in rpc.json_paths() {
            let method = descriptors::method(rpc.path()).expect("the RPC is in a .proto file");
            let route = Route {
                rpc,
                input: method.input(),
                output: method.output(),
            };
            table.insert(*path, route);
        }
    }
    table
});

/// Finds the route for `path`.
pub fn find(path: &str) -> Option<&'static Route> {
    ROUTES.get(path)
}

/// Returns the request type of the path with this index, modulo the number of paths.
#[cfg(feature = "fuzzing")]
pub fn nth_request_type(index: usize) -> &'static MessageDescriptor {
    let mut paths = rpc::ALL.iter().flat_map(|rpc| rpc.json_paths()).cycle();
    let path = paths.nth(index).expect("the gateway has paths");
    &find(path).expect("every path has a route").input
}
