//! Checks for the fuzz targets: properties that must hold for any input.

use bytes::{Bytes, BytesMut};
use prost::Message as _;

use crate::publishes::{self, Batch};
use crate::receiver::{Receiver, Verdict};
use crate::terms::Terms;
use crate::wire::{Answer, Head};

/// Checks that the head of a batch is the same after writing and reading, that its parcels cover the payload, and
/// that a receiver handles no batch twice.
pub fn check_batch(bytes: &[u8]) {
    if let Ok(answer) = Answer::read(bytes) {
        assert_eq!(Answer::read(&answer.encode_to_vec()), Ok(answer));
    }
    let Ok(head) = Head::read(bytes) else {
        return;
    };
    assert_eq!(Head::read(&head.encode_to_vec()), Ok(head.clone()));
    assert_eq!(head.tenants.len(), head.lengths.len());
    let payload = Bytes::from(vec![0; 64]);
    if let Ok(parcels) = head.parcels(&payload) {
        let sent = head.lengths.iter().filter(|length| **length > 0);
        assert_eq!(parcels.len(), sent.count());
        let bytes: usize = parcels.iter().map(|(_, body)| body.len()).sum();
        assert_eq!(bytes, payload.len());
    }
    let mut receiver = Receiver::new(Terms::PUBLISHES);
    // The first message opens a session, which begins at 1.
    receiver.judge(0, 1, &head);
    let verdict = receiver.judge(head.token, 1, &head);
    assert!(verdict != Verdict::Handle || head.session == 1);
    assert_ne!(receiver.judge(head.token, 1, &head), Verdict::Handle);
    receiver.answer(head.token, verdict, &head, |tenant| tenant % 2 == 0);
}

/// Checks that live publishes are the same after writing and reading.
pub fn check_publishes(bytes: &[u8]) {
    let read = |bytes: &Bytes| -> Vec<_> { publishes::read(bytes).map_while(Result::ok).collect() };
    let messages = read(&Bytes::copy_from_slice(bytes));
    let mut turn = Batch::default();
    for publish in &messages {
        turn.add(
            bifrust_model::TenantNumber(1),
            publish.shards,
            &publish.message,
            publish.key,
        );
    }
    let bodies: Vec<_> = turn.take().map(|packed| packed.parcel.body).collect();
    let again: Vec<_> = bodies.iter().flat_map(read).collect();
    assert_eq!(again, messages);
    let written: BytesMut = bodies.iter().flatten().copied().collect();
    // Equal publishers that follow each other are written once.
    assert!(bodies.len() > 1 || written.len() <= bytes.len());
}
