//! Keeps sqlx from panicking when it verifies only a certificate's authority. In that mode it uses
//! rustls's default crypto provider, and there is no default in a program whose dependencies enable
//! two providers.

use accede_brokers::tls::ensure_default_provider;
use sqlx::{
    mysql::{MySqlConnectOptions, MySqlSslMode},
    postgres::{PgConnectOptions, PgSslMode},
};

pub(in crate::store) fn prepare_postgres(options: &PgConnectOptions) {
    if matches!(options.get_ssl_mode(), PgSslMode::VerifyCa) {
        ensure_default_provider();
    }
}

pub(in crate::store) fn prepare_mariadb(options: &MySqlConnectOptions) {
    if matches!(options.get_ssl_mode(), MySqlSslMode::VerifyCa) {
        ensure_default_provider();
    }
}
