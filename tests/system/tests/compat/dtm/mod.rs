//! Tests DTM clients.

mod branches;
mod etcd;
mod names;
mod requests;
mod sdks;
