use super::{TlsMode::*, *};

fn parse(url: &str, variables: &[(&str, &str)]) -> Result<DatabaseUrl, String> {
    DatabaseUrl::parse(url, |name| {
        let found = variables.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| (*value).to_owned())
    })
}

#[test]
fn tls_options_mean_what_they_mean_to_the_servers_own_clients() {
    for (url, mode) in [
        ("postgres://h/d", Prefer),
        ("postgres://h/d?sslmode=allow", Disable),
        ("postgres://h/d?sslmode=require", Require),
        (
            "postgres://h/d?sslmode=no-verify&sslrootcert=-----BEGIN",
            Require,
        ),
        (
            "postgres://h/d?sslmode=require&sslrootcert=-----BEGIN",
            VerifyCa,
        ),
        (
            "postgres://h/d?sslmode=disable&sslrootcert=missing",
            Disable,
        ),
        ("postgres://h/d?sslrootcert=system", VerifyFull),
        ("postgres://h/d?ssl=true&sslmode=verify-full", VerifyFull),
        ("postgres://h/d?a=b&amp;sslmode=require", Require),
        ("postgres:///d?host=/run&sslmode=require", Disable),
        ("mysql://h/d?sslMode=VERIFY_IDENTITY", VerifyFull),
        ("mysql://h/d?ssl_ca=-----BEGIN", VerifyCa),
        ("mysql://h/d?useSSL=false", Prefer),
    ] {
        assert_eq!(parse(url, &[]).expect(url).tls_mode(), mode, "{url}");
    }
    let variables = [("PGSSLMODE", "require"), ("PGSSLROOTCERT", "-----BEGIN")];
    let mode = |url| parse(url, &variables).unwrap().tls_mode();
    assert_eq!(mode("postgres://h/d"), VerifyCa);
    assert_eq!(mode("postgres://h/d?sslmode=disable"), Disable);
    assert_eq!(mode("mysql://h/d"), Prefer);
}

#[test]
fn options_of_other_drivers_raise_the_mode_as_far_as_they_demand() {
    for (scheme, query, mode) in [
        (
            "postgres",
            "sslmode=require&channel_binding=require",
            VerifyFull,
        ),
        ("postgres", "channel_binding=require", VerifyFull),
        (
            "postgres",
            "sslmode=require&channel_binding=prefer",
            Require,
        ),
        ("postgres", "ssl=true", Require),
        ("postgres", "ssl=true&sslrootcert=-----BEGIN", VerifyCa),
        ("postgres", "ssl=true&sslrootcert=system", VerifyFull),
        ("mysql", "sslaccept=strict", VerifyFull),
        ("mysql", r#"ssl={"rejectUnauthorized":true}"#, VerifyFull),
        ("mysql", "ssl={%22rejectUnauthorized%22:%20false}", Require),
        ("mysql", "useSSL=true&requireSSL=false", Require),
        ("mysql", "useSSL=true&sslMode=PREFERRED", Require),
        ("mysql", "useSSL=true&sslMode=VERIFY_IDENTITY", VerifyFull),
        (
            "mysql",
            "requireSSL=true&verifyServerCertificate=false",
            Require,
        ),
        (
            "mysql",
            "useSSL=true&verifyServerCertificate=true&ssl-ca=-----BEGIN",
            VerifyCa,
        ),
        ("mysql", "requireSSL=true&tls=true", VerifyFull),
        ("mysql", "tls=true&sslmode=required", Require),
    ] {
        let url = parse(&format!("{scheme}://h/d?{query}"), &[]).expect(query);
        assert_eq!(url.tls_mode(), mode, "{query}");
    }
    let url = parse("postgres://h/d", &[("PGCHANNELBINDING", "require")]).unwrap();
    let login = crate::Login::<PgConnectOptions>::to(&url).unwrap();
    assert!(matches!(
        login.options.get_ssl_mode(),
        sqlx::postgres::PgSslMode::VerifyFull
    ));
}

#[test]
fn demand_for_security_that_cannot_be_met_is_refused() {
    for (query, named) in [
        ("service=shop", "option service"),
        ("ssl=true&sslmode=disable", "option ssl demands TLS"),
        (r#"ssl={"ca":"ca.pem"}"#, "option ssl;"),
        ("password=a&Xtls9=b", "option number 2;"),
        ("password=a&sslmode=require&sslcrl=f", "option number 3;"),
        ("sslmode=", "sslmode is unknown"),
        ("sslmode=allow&channel_binding=require", "channel_binding"),
        ("sslmode=verify-full&gssencmode=require", "gssencmode"),
        (
            "ssl_min_protocol_version=TLSv1.3",
            "ssl_min_protocol_version",
        ),
        ("sslmode=require&sslrootcert=system", "verify-full"),
        ("sslmode=require&sslrootcert=/missing", "/missing"),
    ] {
        let error = parse(&format!("postgres://h/d?{query}"), &[]).unwrap_err();
        assert!(error.contains(named), "{error}");
    }
    let error = parse("postgres://h/d", &[("PGSSLCRL", "crl.pem")]).unwrap_err();
    assert!(error.contains("PGSSLCRL"), "{error}");
}

#[test]
fn authorities_that_would_not_be_used_are_refused() {
    let error = parse("postgres://h/d?sslrootcert=-----BEGIN", &[]).unwrap_err();
    assert!(error.contains("sslrootcert has no effect"), "{error}");
}

#[test]
fn plus_is_a_space_only_between_server_options() {
    for (query, options) in [
        ("options=-c+a=1+-c+b=c%5C+d%2B", "-c a=1 -c b=c\\ d+"),
        ("options=--a%3Db%5C+c", "--a=b\\ c"),
        ("options=-c%20timezone=UTC+3", "-c timezone=UTC+3"),
    ] {
        let url = parse(&format!("postgres://h/d?{query}&password=a+b"), &[]).unwrap();
        assert_eq!(url.password().unwrap().unwrap(), "a+b");
        let login = crate::Login::<PgConnectOptions>::to(&url).unwrap();
        assert_eq!(login.options.get_options(), Some(options));
    }
    let url = parse("postgres://h/d?options[a]=b+c", &[]).unwrap();
    assert_eq!(last_option(&url.for_sqlx, "options[a]").unwrap(), "b c");
}

#[test]
fn unsupported_option_is_named_unless_it_follows_the_password() {
    let url = parse("postgres://h/d?rare=1&password=a&hun=x&ter2=y", &[]).unwrap();
    let [before, after @ ..] = url.warnings() else {
        panic!("there is no warning");
    };
    assert!(before.contains("option rare"), "{before}");
    assert_eq!(after.len(), 2);
    for (warning, position) in after.iter().zip(["number 3", "number 4"]) {
        assert!(warning.contains(position), "{warning}");
        assert!(warning.contains("encode"), "{warning}");
        assert!(!warning.contains("hun") && !warning.contains("ter2"));
    }
}

#[test]
fn address_is_the_one_that_is_dialed() {
    for (url, variables) in [
        (
            "postgres://h:1/d?hostaddr=10.0.0.9",
            [("PGHOSTADDR", "::1")],
        ),
        ("postgres://h:1/d", [("PGHOSTADDR", "10.0.0.9")]),
    ] {
        let url = parse(url, &variables).unwrap();
        assert_eq!(url.tcp_address(), ("10.0.0.9".to_owned(), 1));
        assert_eq!(url.address(), "10.0.0.9:1/d");
        let login = crate::Login::<PgConnectOptions>::to(&url).unwrap();
        assert_eq!(login.address(), "10.0.0.9:1/d");
        assert_eq!(url.certified_host(), "h");
    }
    let url = parse("postgres://h:1/d", &[("PGHOSTADDR", "10.0.0.1,10.0.0.2")]).unwrap();
    assert_eq!(url.address(), "h:1/d");
    let url = parse("mysql://h/d?tls-sni-servername=other", &[]).unwrap();
    assert_eq!(url.certified_host(), "other");
}

#[test]
fn password_files_are_read_each_time() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, "first\n").unwrap();
    let alone = parse(&format!("mysql://u@h/d?password_file={path}"), &[]).unwrap();
    let listed = parse("postgres://u@h:7/d", &[("PGPASSFILE", path)]).unwrap();
    for (url, content, password) in [
        (&alone, "\u{feff}a b:\\\r\n", Some("a b:\\")),
        (
            &listed,
            "#h:7:d:u:no\nh:8:d:u:no\nh:*:d:u:a\\:b\r\n",
            Some("a:b"),
        ),
        (
            &listed,
            "*:*:*:*:h:7/?Action=connect",
            Some("h:7/?Action=connect"),
        ),
        (&listed, "h:7:d:u\nh:7:d:other:no", None),
    ] {
        std::fs::write(path, content).unwrap();
        assert_eq!(url.password().unwrap().as_deref(), password);
    }
}
