//! Tests DTM clients.

mod authority;
mod branches;
mod etcd;
mod names;
mod requests;
mod sdks;
