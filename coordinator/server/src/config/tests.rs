use super::*;

mod store;

/// Loads the settings from a file with this content, these variables and these flags.
fn loaded(
    file: Option<&str>,
    variables: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<Settings, ConfigError> {
    let own = |pairs: &[(&str, &str)]| {
        pairs
            .iter()
            .map(|(a, b)| ((*a).to_owned(), (*b).to_owned()))
            .collect()
    };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("accede.toml");
    if let Some(text) = file {
        std::fs::write(&path, text).expect("written");
    }
    load(&Inputs {
        file: file.map(|_| path),
        variables: own(variables),
        flags: own(flags),
    })
}

fn refused(file: Option<&str>, variables: &[(&str, &str)], flags: &[(&str, &str)]) -> String {
    loaded(file, variables, flags)
        .expect_err("refused")
        .to_string()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

#[test]
fn defaults_load_and_report_default_as_their_source() {
    let settings = loaded(None, &[], &[]).expect("valid");
    assert_eq!(settings.server.listen.to_string(), "127.0.0.1:7700");
    assert_eq!(settings.log_format, LogFormat::Text);
    assert_eq!(settings.effective.len(), SETTINGS.len());
    assert!(
        settings
            .effective
            .iter()
            .all(|(_, _, place)| *place == Place::Default)
    );
}

#[test]
fn every_setting_accepts_its_default_value_from_an_environment_variable() {
    let defaults = loaded(None, &[], &[]).expect("valid");
    for (setting, (key, value, _)) in SETTINGS.iter().zip(&defaults.effective) {
        assert_eq!(setting.key, *key);
        assert_eq!(setting.flag.replace('-', "_"), setting.key);
        // An empty ACCEDE_STORE is taken for a missing secret.
        if *key == "store" {
            continue;
        }
        let again = loaded(None, &[(&setting.variable(), value)], &[]).expect("the same value");
        assert_eq!(again.place_of(key), Place::Variable(setting.variable()));
    }
}

#[test]
fn flags_override_variables_which_override_the_file() {
    let file = "name = 'file'\nlisten = '127.0.0.1:1'\nsegment_bytes = 16777216\ninsecure = true\n";
    let variables = [
        ("ACCEDE_NAME", "variable"),
        ("ACCEDE_LISTEN", "127.0.0.1:2"),
        ("HOME", "/root"),
    ];
    let flags = [("name", "flag"), ("snapshot-bytes", "64 MiB")];
    let settings = loaded(Some(file), &variables, &flags).expect("valid");
    assert_eq!(settings.server.name, "flag");
    assert_eq!(settings.server.listen.port(), 2);
    assert_eq!(settings.server.segment_bytes, 16 * 1024 * 1024);
    assert_eq!(settings.server.snapshot_bytes, 64 * 1024 * 1024);
    assert!(settings.server.insecure);
    assert_eq!(settings.place_of("name").to_string(), "flag --name");
    assert_eq!(
        settings.place_of("listen").to_string(),
        "variable ACCEDE_LISTEN"
    );
    assert_has(
        &settings.place_of("insecure").to_string(),
        &["file ", "accede.toml"],
    );
    assert_eq!(settings.place_of("data_dir"), Place::Default);
}

#[test]
fn dtm_listener_raises_default_retention_to_30_days() {
    let flags = [("dtm-listen", "127.0.0.1:1"), ("retention", "1h")];
    let seconds = |flags| {
        loaded(None, &[], flags)
            .expect("valid")
            .server
            .retention
            .as_secs()
    };
    assert_eq!(
        [seconds(&flags[..1]), seconds(&flags)],
        [30 * 86_400, 3_600]
    );
}

#[test]
fn every_key_in_the_config_file_takes_effect() {
    let id = "00112233445566778899aabbccddeeff";
    let flags = [
        ("data-dir", "/srv/a"),
        ("cluster-id", id),
        ("snapshot-entries", "7"),
        ("log-format", "json"),
        ("log-filter", "debug"),
        ("insecure", "true"),
        ("listen", "0.0.0.0:0"),
    ];
    let settings = loaded(None, &[], &flags).expect("valid");
    assert_eq!(settings.server.data_dir, PathBuf::from("/srv/a"));
    assert_eq!(
        settings.server.cluster_id.map(|c| c.to_string()).as_deref(),
        Some(id)
    );
    assert_eq!(settings.server.snapshot_entries, 7);
    assert_eq!(settings.log_format, LogFormat::Json);
    assert_eq!(settings.log_filter, "debug");
}

#[test]
fn unknown_setting_is_refused_with_a_suggestion() {
    let text = refused(Some("segment_byte = 1"), &[], &[]);
    assert_has(
        &text,
        &[
            "accede.toml",
            "no setting segment_byte",
            "did you mean segment_bytes?",
        ],
    );
    let text = refused(None, &[("ACCEDE_LISTN", "x")], &[]);
    assert_has(
        &text,
        &["variable ACCEDE_LISTN", "did you mean ACCEDE_LISTEN?"],
    );
    let text = refused(None, &[], &[("datadir", "x")]);
    assert_has(&text, &["flag --datadir", "did you mean data-dir?"]);
    let text = refused(Some("[server]\nlisten = 'x'"), &[], &[]);
    assert_has(
        &text,
        &[
            "no setting server",
            "valid names: advertise, archive, archive_bytes, callback_credentials, clients_file",
        ],
    );
}

#[test]
fn setting_with_a_value_of_the_wrong_type_is_refused() {
    for (line, reason) in [
        ("listen = 7700", "has the wrong type: a number"),
        ("listen = true", "has the wrong type: a boolean"),
        ("listen = ['127.0.0.1:1']", "has the wrong type: a list"),
        ("insecure = 'yes'", "has the wrong type: a string"),
        ("snapshot_entries = 1.5", "has the wrong type: 1.5"),
        ("snapshot_entries = -1", "-1, below zero"),
        ("snapshot_entries = 'many'", "is not a whole number"),
        ("segment_bytes = '64MB'", "is not a number of bytes"),
        ("retention = 600", "has the wrong type: a number"),
        ("retention = '600'", "is not a duration"),
        ("retention = '10 parsecs'", "is not a duration"),
        ("retention = '9s'", "is below 10s"),
        ("retention = '31d'", "is above 30d"),
        ("retention_transactions = 999", "is below 1000"),
        ("[listen]\na = 1", "has the wrong type: a table"),
    ] {
        let text = refused(Some(line), &[], &[]);
        assert_has(&text, &["accede.toml", reason, "allowed: "]);
    }
}

#[test]
fn values_out_of_range_are_refused() {
    for (flag, value, reason) in [
        ("listen", "localhost", "is not an IP address and port"),
        ("segment-bytes", "1KiB", "is below 8388608"),
        ("segment-bytes", "2GiB", "is above 1073741824"),
        (
            "segment-bytes",
            "99999999999999GiB",
            "is not a number of bytes",
        ),
        ("snapshot-entries", "0", "is below 1"),
        ("snapshot-bytes", "0", "is below 1"),
        ("cluster-id", "abc", "is not a cluster id"),
        ("data-dir", "", "is empty"),
        ("log-format", "xml", "is not a log format"),
        ("log-filter", "a=b=c", "cannot be parsed"),
        ("insecure", "1", "has the wrong type"),
    ] {
        let text = refused(None, &[], &[(flag, value)]);
        let place = format!("flag --{flag}");
        assert_has(&text, &[&place, reason, "allowed: "]);
    }
    let text = refused(None, &[("ACCEDE_NAME", "")], &[]);
    assert_has(&text, &["variable ACCEDE_NAME", "1 to 128 bytes"]);
}

#[test]
fn non_loopback_listen_address_is_refused_and_the_error_names_where_it_was_set() {
    let text = refused(Some("listen = '0.0.0.0:7700'"), &[], &[]);
    assert_has(&text, &["accede.toml", "0.0.0.0:7700", "--insecure"]);
}

#[test]
fn missing_malformed_or_oversized_config_file_is_refused() {
    let missing = Inputs {
        file: Some("/nowhere/accede.toml".into()),
        ..Inputs::default()
    };
    let text = load(&missing).expect_err("missing").to_string();
    assert_has(
        &text,
        &["/nowhere/accede.toml cannot be read", "No such file"],
    );
    let text = refused(Some("listen ="), &[], &[]);
    assert_has(&text, &["accede.toml is not valid TOML", "line 1"]);
    let text = refused(Some(&"#".repeat(1024 * 1024 + 1)), &[], &[]);
    assert_has(&text, &["the limit is 1048576"]);
}

#[test]
fn kubernetes_service_variables_are_ignored() {
    let links = [
        ("ACCEDE_SERVICE_HOST", "10.0.0.1"),
        ("ACCEDE_SERVICE_PORT_GRPC", "7700"),
        ("ACCEDE_PORT", "tcp://10.0.0.1:7700"),
        ("ACCEDE_PORT_7700_TCP_ADDR", "10.0.0.1"),
        ("ACCEDE_COORDINATOR", "http://127.0.0.1:7700"),
    ];
    loaded(None, &links, &[]).expect("unrelated variables");
    assert_has(
        &refused(None, &[("ACCEDE_PORT", "7700")], &[]),
        &["no setting ACCEDE_PORT"],
    );
}

#[test]
fn unrelated_variables_are_ignored_but_misspelled_settings_are_refused() {
    let of_others = [
        "ADDRESS",
        "ACTIVE_USERS",
        "CLIENT",
        "COORDINATOR_URL",
        "DB",
        "HOME",
        "HOST",
        "MODE",
        "NAMESPACE",
        "NODE",
        "TIMEOUT",
        "TOKEN",
        "URL",
        "VERSION",
    ]
    .map(|name| format!("ACCEDE_{name}"));
    let variables = of_others.each_ref().map(|name| (name.as_str(), "x"));
    let settings = loaded(None, &variables, &[]).expect("unrelated variables");
    assert_eq!(settings.server.ignored, of_others);
    for (misspelt, meant) in [
        ("DATADIR", "DATA_DIR"),
        ("DATA_DIRECTORY", "DATA_DIR"),
        ("data_dir", "DATA_DIR"),
        ("LISENT", "LISTEN"),
        ("LISTEN_ADDRESS", "LISTEN"),
        ("PORT", "LISTEN"),
        ("NAMES", "NAME"),
        ("LOG_LEVEL", "LOG_FILTER"),
        ("LOGFORMAT", "LOG_FORMAT"),
        ("SNAPSHOT_ENTRY", "SNAPSHOT_ENTRIES"),
        ("RETENTION_SECONDS", "RETENTION"),
        ("SAGA_CALLBACK", "SAGA_CALLBACKS"),
    ] {
        let text = refused(None, &[(&format!("ACCEDE_{misspelt}"), "x")], &[]);
        assert_has(&text, &[&format!("did you mean ACCEDE_{meant}?")]);
    }
}

#[test]
fn values_tolerate_quotes_whitespace_and_case() {
    let variables = [
        ("ACCEDE_LISTEN", "\"127.0.0.1:7701\" "),
        ("ACCEDE_INSECURE", "True\r"),
        ("ACCEDE_DATA_DIR", "'/srv/a b'"),
        ("ACCEDE_SEGMENT_BYTES", "'16 mib'"),
        ("ACCEDE_RETENTION", " 1H"),
        ("ACCEDE_SNAPSHOT_ENTRIES", "\"7\""),
        ("ACCEDE_LOG_FORMAT", "JSON"),
        ("ACCEDE_LOG_FILTER", "\"WARN\""),
        (
            "ACCEDE_SAGA_CALLBACKS",
            "\"http://a/\", 'http://b/'  http://c/,http://d:1/x/",
        ),
    ];
    let settings = loaded(None, &variables, &[]).expect("valid");
    let server = &settings.server;
    assert_eq!(server.listen.port(), 7701);
    assert!(server.insecure);
    assert_eq!(server.data_dir, PathBuf::from("/srv/a b"));
    assert_eq!(server.segment_bytes, 16 * 1024 * 1024);
    assert_eq!(server.retention.as_secs(), 3_600);
    assert_eq!(server.snapshot_entries, 7);
    assert_eq!(settings.log_format, LogFormat::Json);
    assert_eq!(settings.log_filter, "WARN");
    assert_eq!(
        server.saga_callbacks,
        ["http://a/", "http://b/", "http://c/", "http://d:1/x/"]
    );
    let shown = settings
        .effective
        .iter()
        .find(|(key, ..)| *key == "log_format");
    assert_eq!(shown.expect("it is listed").1, "json");
}

/// An earlier version treated the quotes as part of the directory name.
#[test]
fn a_directory_with_quotes_in_its_name_is_still_found() {
    let folder = tempfile::tempdir().expect("a folder");
    let quoted = format!("{}/\"data\" ", folder.path().display());
    std::fs::create_dir(&quoted).expect("made");
    let settings = loaded(None, &[("ACCEDE_DATA_DIR", &quoted)], &[]).expect("valid");
    assert_eq!(settings.server.data_dir, PathBuf::from(quoted));
}

#[test]
fn config_file_may_have_a_bom_and_crlf_but_must_be_utf8() {
    let text = "name = 'Zürich'  \r\ninsecure = \"TRUE\"\r\n";
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("accede.toml");
    let load = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("written");
        load(&Inputs {
            file: Some(file.clone()),
            ..Inputs::default()
        })
    };
    for bytes in [
        text.as_bytes().to_vec(),
        format!("\u{feff}{text}").into_bytes(),
    ] {
        let settings = load(&bytes).expect("readable");
        assert_eq!(settings.server.name, "Zürich");
        assert!(settings.server.insecure);
    }
    let latin = load(b"name = 'Z\xfcrich'")
        .expect_err("refused")
        .to_string();
    assert_has(&latin, &["accede.toml", "valid UTF-8"]);
}

#[test]
fn durations_are_parsed_and_shown_with_units() {
    for (text, seconds, shown) in [
        ("30s", 30, "30s"),
        ("90 s", 90, "90s"),
        ("120000ms", 120, "2min"),
        ("5m", 300, "5min"),
        ("60min", 3_600, "1h"),
        ("48h", 172_800, "2d"),
        ("30d", 2_592_000, "30d"),
    ] {
        let file = format!("retention = '{text}'\nretention_transactions = 5000\n");
        let settings = loaded(Some(&file), &[], &[]).expect("valid");
        assert_eq!(settings.server.retention.as_secs(), seconds);
        assert_eq!(settings.server.retention_transactions, 5_000);
        let (_, value, _) = settings
            .effective
            .iter()
            .find(|(key, ..)| *key == "retention")
            .expect("it is listed");
        assert_eq!(value, shown);
    }
}
