//! Formats of a client's address and of an ended connection, within rows, commands and answers. They use no protobuf,
//! because each connect and each disconnect of a persistent session writes them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bifrust_model::NodeId;
use bifrust_model::record::RecordError;
use bytes::{BufMut as _, BytesMut};

use super::{Reader, put_varint};
use crate::{EndReason, EndedConnection};

/// The first byte of an address.
const NO_ADDRESS: u8 = 0;
const IPV4: u8 = 4;
const IPV6: u8 = 6;

pub(crate) fn put_address(out: &mut BytesMut, address: Option<SocketAddr>) {
    let Some(address) = address else {
        return out.put_u8(NO_ADDRESS);
    };
    match address.ip() {
        IpAddr::V4(ip) => {
            out.put_u8(IPV4);
            put_varint(out, ip.to_bits().into());
        }
        IpAddr::V6(ip) => {
            out.put_u8(IPV6);
            out.put_u128(ip.to_bits());
        }
    }
    put_varint(out, address.port().into());
}

pub(crate) fn take_address(from: &mut Reader) -> Result<Option<SocketAddr>, RecordError> {
    let ip = match from.u8()? {
        NO_ADDRESS => return Ok(None),
        IPV4 => Ipv4Addr::from_bits(from.number()?).into(),
        IPV6 => Ipv6Addr::from_bits(from.u128()?).into(),
        _ => return Err(RecordError::Invalid("address")),
    };
    Ok(Some(SocketAddr::new(ip, from.number()?)))
}

pub(crate) fn put_reason(out: &mut BytesMut, reason: EndReason, code: Option<u8>) {
    out.put_slice(&[reason as u8, code.is_some().into(), code.unwrap_or(0)]);
}

pub(crate) fn take_reason(from: &mut Reader) -> Result<(EndReason, Option<u8>), RecordError> {
    let (reason, has_code, code) = (from.u8()?, from.u8()? != 0, from.u8()?);
    Ok((EndReason::of_number(reason), has_code.then_some(code)))
}

pub(crate) fn put_ended(out: &mut BytesMut, ended: &EndedConnection) {
    put_varint(out, ended.connected_ms);
    put_varint(out, ended.ended_ms);
    put_reason(out, ended.reason, ended.reason_code);
    put_address(out, ended.address);
    out.put_u128(ended.node.0);
}

pub(crate) fn take_ended(from: &mut Reader) -> Result<EndedConnection, RecordError> {
    let (connected_ms, ended_ms) = (from.varint()?, from.varint()?);
    let (reason, reason_code) = take_reason(from)?;
    Ok(EndedConnection {
        connected_ms,
        ended_ms,
        reason,
        reason_code,
        address: take_address(from)?,
        node: NodeId(from.u128()?),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn any_address() -> impl Strategy<Value = Option<SocketAddr>> {
        any::<Option<(IpAddr, u16)>>().prop_map(|address| address.map(SocketAddr::from))
    }

    pub(crate) fn any_ended() -> impl Strategy<Value = EndedConnection> {
        let reason = proptest::sample::select(&EndReason::ALL[..]);
        (any::<(u64, u64, Option<u8>, u128)>(), reason, any_address()).prop_map(
            |((connected_ms, ended_ms, reason_code, node), reason, address)| EndedConnection {
                connected_ms,
                ended_ms,
                reason,
                reason_code,
                address,
                node: NodeId(node),
            },
        )
    }

    proptest! {
        #[test]
        fn ended_connections_read_back(ended in any_ended()) {
            let mut out = BytesMut::new();
            put_ended(&mut out, &ended);
            prop_assert_eq!(take_ended(&mut Reader::new(out.freeze())).unwrap(), ended);
        }
    }
}
