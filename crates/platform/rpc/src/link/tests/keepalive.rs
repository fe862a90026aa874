//! The keepalive on a network that is much slower than the sender.

use super::*;

/// Sends a request over a network that carries 1,000 bytes per second to `b`, whose process reads them for `reads_for_ms`.
/// Returns the milliseconds after which `a` gives up the connection, if it does so within 20 s.
fn sender_gives_up_after(reads_for_ms: u64) -> Option<u64> {
    let mut bed = Bed::new();
    let request = outgoing(bytes(30_000));
    bed.a.request(bed.now_ms, 60_000, request, 1).unwrap();
    let (mut network, mut arrived) = (BytesMut::new(), BytesMut::new());
    (100..=20_000).step_by(100).find(|passed_ms| {
        bed.now_ms += 100;
        let mut out = VecDeque::new();
        bed.a.take(usize::MAX, &mut out);
        network.extend(out.iter().flatten());
        arrived.extend(network.split_to(100));
        if *passed_ms <= reads_for_ms {
            (bed.b.receive(bed.now_ms, &mut arrived, &mut Vec::new())).unwrap();
            bed.reach_a();
        }
        bed.a.tick(bed.now_ms, &mut Vec::new()).is_err()
    })
}

#[test]
fn a_saturated_link_stays_open_for_as_long_as_the_peer_reads() {
    assert_eq!(sender_gives_up_after(u64::MAX), None);
    assert_eq!(sender_gives_up_after(0), Some(4_000));
    let after_ms = sender_gives_up_after(10_000).unwrap();
    assert!((12_000..=14_000).contains(&after_ms), "{after_ms}");
}

#[test]
fn a_peer_that_stops_in_the_middle_of_a_frame_is_silent() {
    let mut bed = Bed::new();
    bed.a.request(bed.now_ms, 60_000, outgoing("?"), 1).unwrap();
    let asked = requests(bed.reach_b());
    answer(&mut bed.b, &asked[0], Body::payload(bytes(5_000)));
    let mut out = VecDeque::new();
    bed.b.take(usize::MAX, &mut out);
    let mut arrived: BytesMut = out.iter().flatten().take(1_000).collect();
    // The task of a connection passes its buffer to the link each time that it is woken.
    let silent_after_ms = (0..20_000).step_by(500).find(|passed_ms| {
        let (now_ms, mut effects) = (bed.now_ms + passed_ms, Vec::new());
        bed.a.receive(now_ms, &mut arrived, &mut effects).unwrap();
        bed.a.tick(now_ms, &mut effects) == Err(LinkError::Silent)
    });
    assert_eq!(silent_after_ms, Some(4_000));
}
