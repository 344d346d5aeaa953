//! Each database's error codes, and which of them mean a conflict or an outage.

pub(crate) mod mariadb;
pub(crate) mod postgres;
pub(crate) mod sqlite;
