//! Tests Apache Seata clients.

mod applications;
mod frames;
mod go;
mod java;
mod large;
mod machines;
mod nacos;
mod on_java;
mod phase_two;
mod registries;
mod wire;
