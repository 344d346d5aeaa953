//! Parsing and showing a database's URL.

use accede_log::rows::Store as _;
use accede_store::Database;
use accede_test_servers::free_port;

use crate::fixture::assert_outage;
use crate::logged;

#[test]
fn url_is_shown_without_its_password_and_options() {
    for (url, shown) in [
        ("postgres://u:hunter2@h:1/d", "postgres://u@h:1/d"),
        (" postgresql://u:hun%40ter2@h:1/d\n", "postgres://u@h:1/d"),
        ("postgres://u:hun@ter2@h:1/d", "postgres://u@h:1/d"),
        (
            "postgres://h:1/d?user=u&password=hunter2&sslmode=require",
            "postgres://u@h:1/d",
        ),
        (
            "postgres://u@h:1/d?pass%77ord=hunter2",
            "postgres://u@h:1/d",
        ),
        (
            "postgres://u@h:1/d?sslpassword=hunter2",
            "postgres://u@h:1/d",
        ),
        (
            "postgres:///d?host=/run&user=u&password=hunter2",
            "postgres://u@/d",
        ),
        ("mariadb://u:hunter2@h/d", "mysql://u@h:3306/d"),
        (
            "mysql://[::1]/d?user=u&password=hunter2",
            "mysql://u@[::1]:3306/d",
        ),
    ] {
        let database: Database = url.parse().expect(url);
        assert_eq!(database.to_string(), shown);
        assert_eq!(format!("{database:?}"), format!("Database({shown:?})"));
    }
}

#[test]
fn malformed_url_is_refused_without_its_password() {
    for (url, advice) in [
        ("postgres://u:hun/ter2@h/d", "encode"),
        ("postgres://u:12/hunter2@h/d", "encode"),
        ("postgres://u:hun#ter2@h/d", "encode"),
        ("postgres://u:hun?ter2@h/d", "encode"),
        ("postgres://u:12?hun=ter2@h/d", "encode"),
        ("postgres://u:a@hun/ter2@h/d", "encode"),
        ("postgres://u:hunter2", "encode"),
        ("postgres://u@h/d?password=hun&ter2", "encode"),
        ("postgres://u%3Ahunter2@h/d", "colon"),
        ("postgres://u:hunter2@a,b/d", "several hosts"),
        ("postgres://u:hunter2@h/d?sslmode=yes", "ssl"),
        ("mysql://u:hunter2@h/d?tls=custom", "option tls"),
        (
            "mysql://u:hunter2@h/d?useSSL=true&sslMode=DISABLED",
            "option useSSL",
        ),
        ("mysql://u:hunter2@h/d?ssl-ca=/missing", "/missing"),
        ("jdbc:mysql://h/d?user=u&password=hunter2", "JDBC"),
        ("mysql://u:hunter2@h", "no database"),
        ("u:hunter2@tcp(h)/d", "must begin"),
        ("host=h password=hunter2", "must begin"),
        ("sqlite://hunter2", "must begin"),
    ] {
        let error = url.parse::<Database>().expect_err(url);
        assert!(error.contains(advice), "{url}: {error}");
        assert!(!error.contains("hun") && !error.contains("ter2"), "{error}");
    }
}

#[test]
fn host_is_known_unless_it_is_a_socket() {
    let host = |url: &str| url.parse::<Database>().unwrap().host();
    assert_eq!(host("mysql://[::1]/d"), Some(("::1".to_owned(), 3306)));
    assert_eq!(
        host("postgres:///d?host=h&port=7"),
        Some(("h".to_owned(), 7))
    );
    assert_eq!(host("postgres://%2Frun/d"), None);
    assert_eq!(host("mysql://h/d?socket=/run/s"), None);
}

#[tokio::test]
async fn unsupported_option_is_logged_once_without_its_value() {
    logged::capture();
    let port = free_port();
    let url = format!("postgres://u:hunter2@127.0.0.1:{port}/d?sslpassword=hunter2");
    let database: Database = url.parse().unwrap();
    for _ in 0..2 {
        assert_outage(database.connect().await, "check that the server is running");
    }
    assert_eq!(logged::lines_with(&["unsupported option sslpassword"]), 1);
    assert_eq!(logged::lines_with(&["hunter2"]), 0);
}
