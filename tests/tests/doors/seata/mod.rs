//! Clients of Apache Seata.

mod frames;
mod java;
mod on_java;
