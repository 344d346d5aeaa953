//! The URL of a `--database`, and the URLs that are derived from it.

use accede_proto::secret::{HOW_TO_ENCODE, is_password};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use url::Url;

use super::dialect::Kind;
use crate::{failure::Failure, proxy::check_scheme};

/// The options that say where the server is.
const PLACE: [&str; 4] = ["host", "hostaddr", "port", "socket"];

/// The options that decide how the connection is protected, in lower case and without `-` and `_`.
const TLS: &str = "sslmode sslrootcert sslca sslcert sslkey sslaccept sslnegotiation ssl tls usessl \
    requiressl verifyservercertificate channelbinding";

/// A database's URL. It may hold a password, so it has no `Debug` or `Display`.
#[derive(Clone)]
pub(super) struct DatabaseUrl {
    url: Url,
    pub(super) kind: Kind,
    /// The name of the database.
    pub(super) name: String,
    /// The host and port, which tell servers apart.
    pub(super) server: String,
}

impl DatabaseUrl {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        check_scheme(text.trim())?;
        let kind = Kind::of(text);
        let parsed: accede_connect::DatabaseUrl = text.parse().map_err(Failure::usage)?;
        let name = parsed.database().unwrap_or_default().to_owned();
        let url = Url::parse(text).map_err(|error| {
            Failure::usage(format!(
                "the database URL is invalid: {error}; {HOW_TO_ENCODE}"
            ))
        })?;
        if name.is_empty() {
            return Err(Failure::usage(format!(
                "the URL of --database names no database; add one, as in \
                 {}://app@localhost/shop",
                url.scheme()
            )));
        }
        Ok(Self {
            url,
            kind,
            name,
            server: parsed.server(),
        })
    }

    /// The URL with which this process connects to a database of the same server. It leaves out
    /// the value of `accede.xid`, and the options of other drivers, such as Prisma's.
    pub(super) fn own(&self, database: &str) -> String {
        let mut url = self.with_options(|name, option| match name {
            "options" => Some(["=", "%3D", "%3d"].iter().fold(
                option.to_owned(),
                |option, equals| {
                    let setting = format!("accede.xid{equals}");
                    let option = option.replace(&format!("{setting}local"), &setting);
                    option.replace(&format!("{setting}required"), &setting)
                },
            )),
            "user" | "password" | "password_file" | "passfile" => Some(option.to_owned()),
            _ => (PLACE.contains(&name) || is_about_tls(name)).then(|| option.to_owned()),
        });
        let name = utf8_percent_encode(database, NON_ALPHANUMERIC);
        url.set_path(&format!("/{name}"));
        url.into()
    }

    /// The URL with which a service connects through the proxy, which has no TLS.
    pub(super) fn through(&self, proxy: std::net::SocketAddr) -> Self {
        let mut url = self.with_options(|name, option| match name {
            "sslmode" if self.kind == Kind::Postgres => Some("sslmode=disable".to_owned()),
            _ => (!PLACE.contains(&name) && !is_about_tls(name)).then(|| option.to_owned()),
        });
        // These fail only for URLs such as mailto:, which have no authority.
        let _ = url.set_ip_host(proxy.ip());
        let _ = url.set_port(Some(proxy.port()));
        Self {
            url,
            kind: self.kind,
            name: self.name.clone(),
            server: proxy.to_string(),
        }
    }

    pub(super) fn with_password(&self) -> &str {
        self.url.as_str()
    }

    /// The URL, with the word `PASSWORD` in place of each secret.
    pub(super) fn shown(&self) -> String {
        let mut url = self.with_options(|name, option| {
            if is_password(name) {
                Some(format!("{name}=PASSWORD"))
            } else {
                Some(option.to_owned())
            }
        });
        if url.password().is_some() {
            let _ = url.set_password(Some("PASSWORD"));
        }
        url.into()
    }

    /// Rewrites each `name=value` as it is written, because drivers decode them differently.
    fn with_options(&self, rewrite: impl Fn(&str, &str) -> Option<String>) -> Url {
        let options = self.url.query().into_iter().flat_map(|all| all.split('&'));
        let options = options.filter_map(|option| rewrite(option.split('=').next()?, option));
        let query = options.collect::<Vec<_>>().join("&");
        let mut url = self.url.clone();
        url.set_query(Some(&*query).filter(|query| !query.is_empty()));
        url
    }
}

fn is_about_tls(option: &str) -> bool {
    let name = option.to_ascii_lowercase().replace(['-', '_'], "");
    TLS.split(' ').any(|known| known == name) || option.starts_with("ssl-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_mode_is_kept_in_any_spelling() {
        for name in ["sslMode", "ssl_mode"] {
            let given = format!("mysql://app@db/shop?{name}=REQUIRED");
            let url = DatabaseUrl::parse(&given).expect("valid");
            assert_eq!(url.own("shop"), given);
        }
    }

    #[test]
    fn demand_for_tls_applies_to_the_server_but_not_to_the_proxy() {
        for option in ["useSSL=true", "sslaccept=strict", "channel_binding=require"] {
            let given = format!("mysql://app@db/shop?{option}");
            let url = DatabaseUrl::parse(&given).expect("valid");
            assert_eq!(url.own("shop"), given);
            let through = url.through(([127, 0, 0, 1], 6543).into());
            assert_eq!(through.with_password(), "mysql://app@127.0.0.1:6543/shop");
        }
    }

    #[test]
    fn derived_urls_keep_the_login_and_only_the_options_that_apply() {
        let given = "postgresql://app:s%40fe@db:1/shop?sslmode=require&pool=3&password=a+b\
                     &options=-c%20accede.xid%3Drequired&port=2";
        let url = DatabaseUrl::parse(given).expect("valid");
        assert_eq!((&*url.name, &*url.server), ("shop", "db:2"));
        assert_eq!(
            url.own("a b/c"),
            "postgresql://app:s%40fe@db:1/a%20b%2Fc?sslmode=require&password=a+b\
             &options=-c%20accede.xid%3D&port=2"
        );
        assert_eq!(
            url.through(([127, 0, 0, 1], 6543).into()).shown(),
            "postgresql://app:PASSWORD@127.0.0.1:6543/shop?sslmode=disable&pool=3\
             &password=PASSWORD&options=-c%20accede.xid%3Drequired"
        );
    }

    #[test]
    fn url_of_a_unix_socket_gets_the_address_of_the_proxy() {
        let url = DatabaseUrl::parse("postgres:///shop?host=/run/postgresql").expect("valid");
        let through = url.through(([127, 0, 0, 1], 6543).into());
        assert_eq!(through.with_password(), "postgres://127.0.0.1:6543/shop");
        let given = "mysql://app@localhost/shop?socket=/run/mysqld.sock&sslmode=required&pool=3";
        let through = DatabaseUrl::parse(given)
            .expect("valid")
            .through(([127, 0, 0, 1], 6543).into());
        assert_eq!(
            through.with_password(),
            "mysql://app@127.0.0.1:6543/shop?pool=3"
        );
    }
}
