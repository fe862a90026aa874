//! The PROXY protocol, versions 1 and 2, by which a proxy names its client
//! (<https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>).
//!
//! The broker has its own parser, because the crates `ppp` 2.3 and `proxy-header` 0.1 accept ports
//! such as `+80`, and refuse two valid inputs: bytes after `UNKNOWN`, and LOCAL headers with some
//! address families.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The first bytes of a version 2 header.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
pub(crate) const V1_START: &[u8] = b"PROXY ";
/// In version 1, the rest of the line after this word is ignored.
pub(crate) const UNKNOWN: &[u8] = b"UNKNOWN";
/// Maximum length of a version 1 line in bytes, including its end.
const V1_MAX: usize = 107;
/// Length of the fixed part of a version 2 header in bytes.
const V2_FIXED: usize = 16;
/// The highest address family of version 2: AF_UNIX.
const FAMILY_MAX: u8 = 3;
/// The highest transport protocol of version 2: DGRAM.
const PROTOCOL_MAX: u8 = 2;

/// A parsed header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Length in bytes, at most 16 + 65,535.
    pub(crate) len: usize,
    /// The client's address; `None` if the proxy speaks for itself or does not know it.
    pub(crate) source: Option<SocketAddr>,
}

/// Why a header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProxyError {
    #[error("the connection does not begin with a PROXY header")]
    NotProxy,
    #[error("a PROXY line that is too long or has no end")]
    LongLine,
    #[error("a malformed PROXY line")]
    Line,
    #[error("a PROXY header of the unsupported version {0}")]
    Version(u8),
    #[error("an unknown PROXY command {0}")]
    Command(u8),
    #[error("an unknown address family {0} in a PROXY header")]
    Family(u8),
    #[error("an unknown transport protocol {0} in a PROXY header")]
    Protocol(u8),
    #[error("a PROXY header whose {0} bytes are too few for its addresses")]
    Length(usize),
}

/// Parses the header at the start of `bytes`; `None` if it is incomplete.
pub(crate) fn parse(bytes: &[u8]) -> Result<Option<Header>, ProxyError> {
    if begins(bytes, SIGNATURE) {
        return parse_v2(bytes);
    }
    if begins(bytes, V1_START) {
        return parse_v1(bytes);
    }
    Err(ProxyError::NotProxy)
}

/// Whether `bytes` start with `pattern`, or are the beginning of it.
fn begins(bytes: &[u8], pattern: &[u8]) -> bool {
    bytes.iter().zip(pattern).all(|(a, b)| a == b)
}

fn parse_v1(bytes: &[u8]) -> Result<Option<Header>, ProxyError> {
    let shown = bytes.get(..V1_MAX).unwrap_or(bytes);
    let Some(end) = shown.windows(2).position(|pair| pair == b"\r\n") else {
        return if bytes.len() < V1_MAX {
            Ok(None)
        } else {
            Err(ProxyError::LongLine)
        };
    };
    let line = shown[..end].strip_prefix(V1_START);
    let line = line.ok_or(ProxyError::Line)?;
    let source = if line.starts_with(UNKNOWN) {
        None
    } else {
        let line = std::str::from_utf8(line).map_err(|_| ProxyError::Line)?;
        Some(source_v1(line)?)
    };
    Ok(Some(Header {
        len: end + 2,
        source,
    }))
}

/// Parses family, source, destination, source port and destination port.
fn source_v1(line: &str) -> Result<SocketAddr, ProxyError> {
    let mut words = line.split(' ');
    let mut word = || words.next().ok_or(ProxyError::Line);
    let (family, from, to) = (word()?, word()?, word()?);
    let (from_port, to_port) = (word()?, word()?);
    if !matches!(family, "TCP4" | "TCP6") || words.next().is_some() {
        return Err(ProxyError::Line);
    }
    let address = |text: &str| {
        let address = text.parse::<IpAddr>().ok();
        let fits = |address: &IpAddr| address.is_ipv4() == (family == "TCP4");
        address.filter(fits).ok_or(ProxyError::Line)
    };
    address(to)?;
    port(to_port)?;
    Ok(SocketAddr::new(address(from)?, port(from_port)?))
}

/// Parses a port in decimal digits, without a sign or leading zeros.
fn port(text: &str) -> Result<u16, ProxyError> {
    let is_plain = text == "0" || text.starts_with(|first: char| matches!(first, '1'..='9'));
    let port = text.parse().ok().filter(|_| is_plain);
    port.ok_or(ProxyError::Line)
}

fn parse_v2(bytes: &[u8]) -> Result<Option<Header>, ProxyError> {
    let Some((fixed, rest)) = bytes.split_first_chunk::<V2_FIXED>() else {
        return Ok(None);
    };
    let [.., command, transport, high, low] = *fixed;
    if command >> 4 != 2 {
        return Err(ProxyError::Version(command >> 4));
    }
    let is_local = match command & 0x0f {
        0 => true,
        1 => false,
        other => return Err(ProxyError::Command(other)),
    };
    let (family, protocol) = (transport >> 4, transport & 0x0f);
    // Both are ignored in LOCAL headers.
    if !is_local && family > FAMILY_MAX {
        return Err(ProxyError::Family(family));
    }
    if !is_local && protocol > PROTOCOL_MAX {
        return Err(ProxyError::Protocol(protocol));
    }
    let len = usize::from(u16::from_be_bytes([high, low]));
    let Some(rest) = rest.get(..len) else {
        return Ok(None);
    };
    let source = match transport {
        // TCP over IPv4 and IPv6. For other transports, the address of the connection itself is
        // used.
        0x11 if !is_local => Some(v4(rest).ok_or(ProxyError::Length(len))?),
        0x21 if !is_local => Some(v6(rest).ok_or(ProxyError::Length(len))?),
        _ => None,
    };
    Ok(Some(Header {
        len: V2_FIXED + len,
        source,
    }))
}

/// Parses source, destination, source port and destination port; extensions may follow.
fn v4(rest: &[u8]) -> Option<SocketAddr> {
    let (addresses, _) = rest.split_first_chunk::<12>()?;
    let [a, b, c, d, _, _, _, _, high, low, _, _] = *addresses;
    let port = u16::from_be_bytes([high, low]);
    Some((Ipv4Addr::new(a, b, c, d), port).into())
}

fn v6(rest: &[u8]) -> Option<SocketAddr> {
    let (source, rest) = rest.split_first_chunk::<16>()?;
    let (_, ports) = rest.split_first_chunk::<16>()?;
    let (ports, _) = ports.split_first_chunk::<4>()?;
    let [high, low, _, _] = *ports;
    let port = u16::from_be_bytes([high, low]);
    Some((Ipv6Addr::from(*source), port).into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let mut bytes = SIGNATURE.to_vec();
        bytes.extend([command, family]);
        bytes.extend(u16::try_from(rest.len()).unwrap().to_be_bytes());
        bytes.extend(rest);
        bytes
    }

    fn found(bytes: &[u8]) -> (usize, Option<String>) {
        let header = parse(bytes).unwrap().unwrap();
        (header.len, header.source.map(|source| source.to_string()))
    }

    #[test]
    fn lines_of_version_1() {
        let line = b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 1883\r\n\x10";
        assert_eq!(
            found(line),
            (line.len() - 1, Some("192.0.2.7:56324".into()))
        );
        let line = b"PROXY TCP6 2001:db8::7 ::1 1 2\r\n";
        assert_eq!(found(line), (line.len(), Some("[2001:db8::7]:1".into())));
        for rest in [&b""[..], b" 1 2 3 4 5 6 7", b" \xff\0\r \n", b"\t"] {
            let line = [b"PROXY UNKNOWN", rest, b"\r\n"].concat();
            assert_eq!(found(&line), (line.len(), None), "{line:?}");
        }
        let longest = b"PROXY UNKNOWN ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff \
                        ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff 65535 65535\r\n";
        assert_eq!(longest.len(), V1_MAX);
        assert_eq!(found(longest), (V1_MAX, None));
    }

    #[test]
    fn bad_lines_of_version_1() {
        let bad: [&[u8]; 13] = [
            b"PROXY TCP4 192.0.2.7 192.0.2.1 +56324 1883\r\n",
            b"PROXY TCP4 192.0.2.7 192.0.2.1 056324 1883\r\n",
            b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 00\r\n",
            b"PROXY TCP4 192.0.2.007 192.0.2.1 56324 1883\r\n",
            b"PROXY TCP4  192.0.2.7 192.0.2.1 56324 1883\r\n",
            b"PROXY TCP4 192.0.2.7 192.0.2.1 56324\r\n",
            b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 1883 9\r\n",
            b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 65536\r\n",
            b"PROXY TCP4 ::1 ::1 1 1\r\n",
            b"PROXY TCP6 1.2.3.4 1.2.3.4 1 1\r\n",
            b"PROXY UDP4 1.2.3.4 1.2.3.4 1 1\r\n",
            b"PROXY \xff\r\n",
            b"PROXY \r\n",
        ];
        for line in bad {
            assert_eq!(parse(line), Err(ProxyError::Line), "{line:?}");
        }
        let mut long = b"PROXY UNKNOWN ".to_vec();
        long.resize(V1_MAX, b'a');
        assert_eq!(parse(&long), Err(ProxyError::LongLine));
        assert_eq!(parse(&long[..V1_MAX - 1]), Ok(None));
    }

    #[test]
    fn headers_of_version_2() {
        let addresses = [192, 0, 2, 7, 192, 0, 2, 1, 0x12, 0x34, 7, 0x5b];
        let mut bytes = v2(0x21, 0x11, &addresses);
        assert_eq!(found(&bytes), (28, Some("192.0.2.7:4660".into())));
        bytes.push(0x10);
        assert_eq!(found(&bytes).0, 28);
        let mut with_extension = addresses.to_vec();
        with_extension.extend([0x04, 0, 1, 9]);
        let bytes = v2(0x21, 0x11, &with_extension);
        assert_eq!(found(&bytes), (32, Some("192.0.2.7:4660".into())));
        let mut six = Ipv6Addr::LOCALHOST.octets().to_vec();
        six.extend([0; 16]);
        six.extend([0, 1, 0, 2]);
        assert_eq!(found(&v2(0x21, 0x21, &six)).1, Some("[::1]:1".into()));
        // LOCAL, whatever the rest says, and addresses that are not those of TCP clients.
        assert_eq!(found(&v2(0x20, 0x11, &addresses)).1, None);
        assert_eq!(found(&v2(0x20, 0xff, &addresses)).1, None);
        assert_eq!(found(&v2(0x21, 0x12, &addresses)).1, None);
        assert_eq!(found(&v2(0x21, 0x31, &[0; 216])), (232, None));
    }

    #[test]
    fn a_header_of_version_2_may_be_as_long_as_the_format_allows() {
        let mut rest = vec![0; usize::from(u16::MAX)];
        rest[..12].copy_from_slice(&[192, 0, 2, 7, 192, 0, 2, 1, 0x12, 0x34, 7, 0x5b]);
        let bytes = v2(0x21, 0x11, &rest);
        assert_eq!(found(&bytes), (65_551, Some("192.0.2.7:4660".into())));
    }

    #[test]
    fn bad_headers_of_version_2() {
        assert_eq!(parse(&v2(0x11, 0x11, &[])), Err(ProxyError::Version(1)));
        assert_eq!(parse(&v2(0x22, 0x11, &[])), Err(ProxyError::Command(2)));
        assert_eq!(
            parse(&v2(0x21, 0x11, &[0; 11])),
            Err(ProxyError::Length(11))
        );
        // Undefined values are rejected without waiting for the rest.
        let undefined = [
            (0x41, ProxyError::Family(4)),
            (0xf1, ProxyError::Family(15)),
            (0x13, ProxyError::Protocol(3)),
            (0x0f, ProxyError::Protocol(15)),
        ];
        for (transport, error) in undefined {
            assert_eq!(parse(&v2(0x21, transport, &[0; 36])[..16]), Err(error));
        }
        assert_eq!(parse(b"\x10\x0c"), Err(ProxyError::NotProxy));
        assert_eq!(parse(b"\r\nX"), Err(ProxyError::NotProxy));
    }

    #[test]
    fn every_beginning_waits_for_the_rest() {
        let whole = [
            b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 1883\r\n".to_vec(),
            v2(0x21, 0x11, &[1; 12]),
        ];
        for bytes in whole {
            for len in 0..bytes.len() {
                assert_eq!(parse(&bytes[..len]), Ok(None), "{len}");
            }
        }
    }

    proptest! {
        #[test]
        fn nothing_panics(bytes: Vec<u8>, start in prop::sample::select(vec![&b""[..], V1_START, SIGNATURE])) {
            let _ = parse(&[start, &bytes].concat());
        }
    }
}
