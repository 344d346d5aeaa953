//! The settings of a log in a database.

use super::*;

const URL: &str = "postgres://accede:hunter2@db.example/accede";
const STORE: [(&str, &str); 1] = [("ACCEDE_STORE", URL)];

#[test]
fn store_lowers_only_the_snapshot_limits_that_were_not_set() {
    let limits = |flags| {
        let server = loaded(None, &STORE, flags).expect("valid").server;
        (server.snapshot_entries, server.snapshot_bytes)
    };
    assert_eq!(limits(&[]), (100_000, 32 << 20));
    assert_eq!(
        limits(&[("snapshot-entries", "1000000")]),
        (1_000_000, 32 << 20)
    );
}

#[test]
fn empty_store_variable_or_flag_is_refused_instead_of_starting_a_log_on_disk() {
    let file = format!("store = \"{URL}\"");
    for file in [None, Some(&*file)] {
        let by_variable = refused(file, &[("ACCEDE_STORE", "")], &[]);
        assert_has(&by_variable, &["variable ACCEDE_STORE: it is empty"]);
        let by_flag = refused(file, &[], &[("store", "")]);
        assert_has(&by_flag, &["flag --store: it is empty"]);
    }
    let written = loaded(Some("store = \"\""), &[], &[]).expect("valid");
    assert!(written.server.store.is_none());
}

#[test]
fn peer_port_can_be_turned_off_and_on_again() {
    let off = Some("peer_listen = \"off\"");
    let server = loaded(off, &STORE, &[]).expect("valid").server;
    assert!(server.is_isolated && server.peer_listen.is_none());
    let on = loaded(off, &STORE, &[("peer-listen", "127.0.0.1:9")]);
    assert!(on.expect("valid").server.has_peers());
}

#[test]
fn instance_may_be_named_by_a_bare_ipv6_address() {
    let server = loaded(None, &STORE, &[("name", "fd00::5")])
        .expect("valid")
        .server;
    let name = server.member_name().expect("valid").expect("given");
    assert_eq!(name.to_string(), "[fd00::5]");
}

#[test]
fn conflicting_store_settings_are_refused_with_a_remedy() {
    for (variables, flag, remedy) in [
        (&STORE[..], ("members", "a b c"), "unset members or store"),
        (&STORE, ("store-failover", "maybe"), "wait or continue"),
        (&STORE, ("name", "my coordinator"), "is not a host name"),
        (&STORE, ("advertise", "http://a"), "is not a host name"),
        (&STORE, ("peer-listen", "0.0.0.0:7701"), "peer_listen = off"),
        (&[], ("peer-listen", "off"), "or set store"),
        (&[], ("store-failover", "continue"), "or set store"),
    ] {
        let place = format!("flag --{}", flag.0);
        assert_has(&refused(None, variables, &[flag]), &[&place, remedy]);
    }
}

#[test]
fn certificate_of_an_instance_must_be_valid_for_its_advertised_host() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let made = rcgen::generate_simple_self_signed(["tc.example".to_owned()]).expect("made");
    let write = |name: &str, text: String| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let certificate = write("certificate", made.cert.pem());
    let key = write("key", made.signing_key.serialize_pem());
    let with = |flag| {
        let tls = [
            ("tls-certificate", &*certificate),
            ("tls-key", &key),
            ("tls-ca", &certificate),
            flag,
        ];
        loaded(None, &STORE, &tls)
            .map(drop)
            .map_err(|error| error.to_string())
    };
    with(("advertise", "tc.example:443")).expect("valid");
    with(("name", "tc.example")).expect("valid");
    with(("peer-listen", "off")).expect("nobody verifies it");
    let other = with(("advertise", "other.example")).expect_err("refused");
    assert_has(&other, &["not valid for other.example"]);
    assert_has(
        &with(("advertise", "")).expect_err("refused"),
        &["advertise", "with TLS"],
    );
}

#[test]
fn store_password_is_in_no_value_or_error() {
    for url in [
        URL,
        "mysql://db.example/accede?user=a&password=hunter2",
        "postgres://accede:hunter2",
        "postgres://accede:1/hunter2@db.example/accede",
        "postgres://accede:hunter2#@db.example/accede",
        "oracle://accede:hunter2@db.example/accede",
        "host=db.example password=hunter2",
        "hunter2",
    ] {
        let inputs = Inputs {
            flags: vec![("store".to_owned(), url.to_owned())],
            ..Inputs::default()
        };
        let shown = match load(&inputs) {
            Ok(settings) => format!(
                "{settings:?} {:?} {} {:?}",
                settings.server.store,
                settings.server.log_location(),
                settings.clone().into_server().effective
            ),
            Err(error) => format!("{error} {error:?}"),
        };
        assert!(
            !format!("{inputs:?} {shown}").contains("hunter2"),
            "{shown}"
        );
    }
    let unclosed = refused(Some(&format!("store = \"{URL}")), &[], &[]);
    assert!(!unclosed.contains("hunter2"), "{unclosed}");
}
