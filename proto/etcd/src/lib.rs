//! The messages of etcd's v3 API that Vaylix serves, and their JSON form.
//!
//! The `.proto` files beside this crate have the names and field numbers of etcd 3.5. This crate has no
//! logic.

#![forbid(unsafe_code)]
#![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated; the .proto files are the source")]

macro_rules! package {
    ($name:ident) => {
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".serde.rs"));
        }
    };
}

package!(mvccpb);
package!(etcdserverpb);
package!(v3lockpb);
package!(v3electionpb);

pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.serde.rs"));
}
