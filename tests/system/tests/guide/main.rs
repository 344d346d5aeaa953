//! What a user does with this repository, from an empty folder.

mod getting_started;
mod released_manifest;
mod repository;
