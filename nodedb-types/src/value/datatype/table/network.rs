//! `inet` and `cidr`: IPv4 and IPv6 addresses with the length of their network's prefix.
//!
//! Both have the same stored form, which sorts as PostgreSQL sorts them:
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | the family: 4 or 6 |
//! | 4 or 16 | the address without its host bits |
//! | 1 | the length of the prefix |
//! | 4 or 16 | the address |

use std::net::{Ipv4Addr, Ipv6Addr};

use super::{TypeDefinition, array, bad_binary};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const HOST: LogicalType = LogicalType::of_bytes(869);
const NETWORK: LogicalType = LogicalType::of_bytes(650);

pub const INET: DataType = DataType::Logical(HOST);
pub const CIDR: DataType = DataType::Logical(NETWORK);

pub(super) static INET_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "an IPv4 or IPv6 address, with an optional prefix length",
    array: array(1041, "inet[]", "_inet"),
    category: "I",
    is_preferred: true,
    methods: Some(&Methods {
        input: |text| parse(text, false),
        output: |datum, out| out.push_str(&Address::read(datum.bytes()).abbreviated()),
        receive: |bytes| receive(bytes, false),
        send: |datum| send(datum, false),
        casts: &[
            Cast {
                from: CIDR,
                to: INET,
                is_implicit: true,
                convert: |value| Ok(Address::of(value)?.into_inet()),
            },
            Cast {
                from: INET,
                to: CIDR,
                is_implicit: false,
                convert: |value| Ok(Address::of(value)?.into_cidr()),
            },
            // Unlike the output form, it always has the prefix length.
            Cast {
                from: INET,
                to: DataType::Text(None),
                is_implicit: false,
                convert: |value| Ok(Address::of(value)?.with_length().into()),
            },
        ],
    }),
    ..TypeDefinition::new(INET, HOST.oid, "inet")
};

pub(super) static CIDR_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "an IPv4 or IPv6 network",
    array: array(651, "cidr[]", "_cidr"),
    category: "I",
    methods: Some(&Methods {
        input: |text| parse(text, true),
        output: |datum, out| out.push_str(&Address::read(datum.bytes()).with_length()),
        receive: |bytes| receive(bytes, true),
        send: |datum| send(datum, true),
        casts: &[],
    }),
    ..TypeDefinition::new(CIDR, NETWORK.oid, "cidr")
};

/// An IPv4 or IPv6 address with the length of its network prefix: a decoded `inet` or `cidr` value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Address {
    /// The IP address as an integer. An IPv4 address uses only the low 32 bits.
    pub bits: u128,
    /// The number of bits in the address: 32 for IPv4, 128 for IPv6.
    pub width: u8,
    /// The length of the network's prefix, at most `width`.
    pub prefix: u8,
}

impl Address {
    /// Decodes an `inet` or `cidr` value. Fails with XX000 for a value of another type.
    pub fn of(value: &Value) -> Result<Address> {
        match value {
            Value::Logical(own) if matches!(own.data_type(), INET | CIDR) => {
                Ok(Address::read(own.datum().bytes()))
            }
            other => Err(Cast::wrong_value(other)),
        }
    }

    fn read(stored: &[u8]) -> Address {
        let length = if stored.first() == Some(&6) { 16 } else { 4 };
        let prefix = stored.get(1 + length).copied().unwrap_or(0);
        Address::new(
            stored.get(2 + length..2 + 2 * length).unwrap_or(&[0; 4]),
            prefix,
        )
    }

    /// From 4 or 16 bytes.
    fn new(octets: &[u8], prefix: u8) -> Address {
        let width = (8 * octets.len()) as u8;
        let bits = octets.iter().fold(0, |n, byte| n << 8 | u128::from(*byte));
        Address {
            bits,
            width,
            prefix: prefix.min(width),
        }
    }

    pub fn octets(self) -> Vec<u8> {
        self.bits.to_be_bytes()[usize::from(128 - self.width) / 8..].to_vec()
    }

    /// The IP version: 4 or 6.
    pub fn family(self) -> u8 {
        if self.width == 32 { 4 } else { 6 }
    }

    /// The mask of the host bits, which follow the network prefix.
    pub fn host_mask(self) -> u128 {
        let shift = 128 - u32::from(self.width - self.prefix);
        u128::MAX.checked_shr(shift).unwrap_or(0)
    }

    /// Returns the address with its host bits set to zero.
    #[must_use]
    pub fn network(self) -> Address {
        Address {
            bits: self.bits & !self.host_mask(),
            ..self
        }
    }

    fn datum(self) -> Datum {
        let parts = [
            vec![self.family()],
            self.network().octets(),
            vec![self.prefix],
            self.octets(),
        ];
        Datum::Bytes(parts.concat().into())
    }

    pub fn into_inet(self) -> Value {
        HOST.value(self.datum())
    }

    /// Returns the address's network as a `cidr` value.
    pub fn into_cidr(self) -> Value {
        NETWORK.value(self.network().datum())
    }

    /// Formats the address without its prefix length.
    pub fn host(self) -> String {
        let low = Ipv4Addr::from(self.bits as u32);
        match (self.width, self.bits) {
            (32, _) => low.to_string(),
            // PostgreSQL writes IPv4-compatible addresses with dots too.
            (_, 0x1_0000..=0xffff_ffff) => format!("::{low}"),
            _ => Ipv6Addr::from(self.bits).to_string(),
        }
    }

    /// Formats the IP address with its prefix length, such as `192.168.0.1/32`.
    pub fn with_length(self) -> String {
        format!("{}/{}", self.host(), self.prefix)
    }

    /// Formats the address as `address/prefix`, but omits the prefix length for a single host.
    pub fn abbreviated(self) -> String {
        if self.prefix == self.width {
            self.host()
        } else {
            self.with_length()
        }
    }
}

fn parse(text: &str, is_network: bool) -> Result<Datum> {
    let name = if is_network { "cidr" } else { "inet" };
    let Some(address) = parse_address(text, is_network) else {
        let message = format!("invalid input syntax for type {name}: \"{text}\"");
        return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
    };
    if is_network && address != address.network() {
        let message = format!("invalid cidr value: \"{text}\"");
        return Err(Failure::new(SqlState::InvalidTextRepresentation, message)
            .with_detail("Value has bits set to right of mask."));
    }
    Ok(address.datum())
}

fn decimal(text: &str) -> Option<u8> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn parse_address(text: &str, is_network: bool) -> Option<Address> {
    let (host, prefix) = match text.split_once('/') {
        Some((host, prefix)) => (host, Some(decimal(prefix)?)),
        None => (text, None),
    };
    if host.contains(':') {
        let prefix = Some(prefix.unwrap_or(128)).filter(|prefix| *prefix <= 128)?;
        return Some(Address::new(
            &host.parse::<Ipv6Addr>().ok()?.octets(),
            prefix,
        ));
    }
    let mut octets = host
        .splitn(4, '.')
        .map(decimal)
        .collect::<Option<Vec<u8>>>()?;
    let written = 8 * octets.len() as u8;
    let prefix = match (prefix, is_network) {
        (Some(33..), _) => return None,
        (Some(prefix), _) if is_network || prefix / 8 <= written / 8 => prefix,
        (None, false) if written == 32 => 32,
        // The address classes from before CIDR.
        (None, true) => match octets[0] {
            224 if written == 8 => 4,
            ..128 | 224..240 => written,
            128..192 => written.max(16),
            192..224 => written.max(24),
            240.. => 32,
        },
        _ => return None,
    };
    octets.resize(4, 0);
    Some(Address::new(&octets, prefix))
}

/// The binary form has the family (2 or 3), the prefix length, whether it is a `cidr`, and the counted bytes.
fn receive(bytes: &[u8], is_network: bool) -> Result<Datum> {
    let address = match bytes {
        [2, prefix @ ..=32, _, length @ 4, octets @ ..]
        | [3, prefix @ ..=128, _, length @ 16, octets @ ..]
            if octets.len() == usize::from(*length) =>
        {
            Some(Address::new(octets, *prefix))
        }
        _ => None,
    };
    let address = address.filter(|own| !is_network || *own == own.network());
    let name = if is_network { "cidr" } else { "inet" };
    address.map(Address::datum).ok_or_else(|| bad_binary(name))
}

fn send(datum: Datum<&str, &[u8]>, is_network: bool) -> Vec<u8> {
    let own = Address::read(datum.bytes());
    [
        vec![
            own.family() / 2,
            own.prefix,
            is_network.into(),
            own.width / 8,
        ],
        own.octets(),
    ]
    .concat()
}
