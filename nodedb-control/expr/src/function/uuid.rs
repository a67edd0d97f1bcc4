//! UUIDs of RFC 9562: `gen_random_uuid` and the functions of `uuid-ossp`.
//!
//! Applications use random UUIDs as secrets, so they come from a cryptographically secure generator.

use md5::{Digest, Md5};
use nodedb_types::{DataType, Result, Value};
use sha1::Sha1;
use uuid::{Builder, Uuid};

use super::{Argument, Function, Kernel, Returns, TEXT, arguments, row};
use crate::catalog::Sessions;

/// 1970-01-01 in steps of 100 ns since 1582-10-15, from which version 1 counts.
const UNIX_EPOCH_TICKS: u64 = 0x01B2_1DD2_1381_4000;

fn value(uuid: Uuid) -> Result<Value> {
    Ok(Value::Uuid(uuid.into_bytes()))
}

fn random(_: &[Value], _: &dyn Sessions) -> Result<Value> {
    value(Builder::from_random_bytes(rand::random()).into_uuid())
}

/// The clock sequence and the node are random. The multicast bit marks a node that is no MAC address.
fn of_time(_: &[Value], node: &dyn Sessions) -> Result<Value> {
    let ticks = UNIX_EPOCH_TICKS + node.now_us() as u64 * 10;
    let mut address: [u8; 6] = rand::random();
    address[0] |= 0x03;
    value(Builder::from_gregorian_timestamp(ticks, rand::random(), &address).into_uuid())
}

fn of_name<D: Digest>(values: &[Value], build: fn([u8; 16]) -> Builder) -> Result<Value> {
    arguments!(values, Value::Uuid(namespace), Value::Text(name) => {
        let hash = D::new().chain_update(namespace).chain_update(name).finalize();
        value(build(std::array::from_fn(|at| hash[at])).into_uuid())
    })
}

const fn generator(
    name: &'static str,
    kernel: fn(&[Value], &dyn Sessions) -> Result<Value>,
    summary: &'static str,
) -> Function {
    Function::new(name, &[], Returns::Is(U), Kernel::PerRow(kernel), summary)
}

const U: DataType = DataType::Uuid;
const NAMED: &[Argument] = &[Argument::Is(U), TEXT];
const OF_TIME: &str = "a version 1 UUID with a random node (uuid-ossp)";
const NAMESPACE: &str = "a namespace for versions 3 and 5 (uuid-ossp)";

pub(super) static FUNCTIONS: &[Function] = &[
    generator("gen_random_uuid", random, "a version 4 UUID"),
    generator("uuid_generate_v1", of_time, OF_TIME),
    generator("uuid_generate_v1mc", of_time, OF_TIME),
    row(
        "uuid_generate_v3",
        NAMED,
        U,
        |v| of_name::<Md5>(v, Builder::from_md5_bytes),
        "a version 3 UUID (uuid-ossp)",
    ),
    generator("uuid_generate_v4", random, "a version 4 UUID (uuid-ossp)"),
    row(
        "uuid_generate_v5",
        NAMED,
        U,
        |v| of_name::<Sha1>(v, Builder::from_sha1_bytes),
        "a version 5 UUID (uuid-ossp)",
    ),
    row(
        "uuid_nil",
        &[],
        U,
        |_| value(Uuid::nil()),
        "the UUID of zeros (uuid-ossp)",
    ),
    row(
        "uuid_ns_dns",
        &[],
        U,
        |_| value(Uuid::NAMESPACE_DNS),
        NAMESPACE,
    ),
    row(
        "uuid_ns_oid",
        &[],
        U,
        |_| value(Uuid::NAMESPACE_OID),
        NAMESPACE,
    ),
    row(
        "uuid_ns_url",
        &[],
        U,
        |_| value(Uuid::NAMESPACE_URL),
        NAMESPACE,
    ),
    row(
        "uuid_ns_x500",
        &[],
        U,
        |_| value(Uuid::NAMESPACE_X500),
        NAMESPACE,
    ),
];
