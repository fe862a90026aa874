//! Prints how long it takes to encode and to decode a small live publish for another node.
//!
//! `cargo run --release -p bifrust-channel --example message_cost`

use std::time::{Duration, Instant};

use bifrust_channel::publishes::{Batch, read};
use bifrust_model::{ClientId, Hlc, Message, Qos, TenantNumber, Topic};
use bytes::Bytes;

const TURNS: u32 = 20_000;
const MESSAGES: u32 = 100;

fn message(number: u32) -> Result<Message, Box<dyn std::error::Error>> {
    Ok(Message {
        topic: Topic::new(format!("sensors/{number}/temperature").into())?,
        payload: vec![7; 64].into(),
        qos: Qos::AtLeastOnce,
        retain: false,
        stamp: Hlc(1),
        expiry_seconds: None,
        properties: Bytes::new(),
        publisher: ClientId::new(&format!("client-{number}"))?,
    })
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let messages: Vec<_> = (0..MESSAGES).map(message).collect::<Result<_, _>>()?;
    let (mut turn, mut bytes) = (Batch::default(), 0);
    let (mut encoding, mut decoding) = (Duration::ZERO, Duration::ZERO);
    for _ in 0..TURNS {
        let began = Instant::now();
        for message in &messages {
            turn.add(TenantNumber(1), 1, message, None);
        }
        let parcels: Vec<_> = turn.take().map(|packed| packed.parcel).collect();
        encoding += began.elapsed();
        let began = Instant::now();
        for parcel in &parcels {
            bytes += parcel.body.len();
            for publish in read(&parcel.body) {
                std::hint::black_box(publish?);
            }
        }
        decoding += began.elapsed();
    }
    let all = TURNS * MESSAGES;
    println!(
        "{} bytes; encode {:?}, decode {:?}",
        bytes / all as usize,
        encoding / all,
        decoding / all
    );
    Ok(())
}
