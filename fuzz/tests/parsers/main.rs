//! The fuzz targets with stored and enumerated inputs, without the fuzzer.

mod corpus;
mod small_packets;
