//! Runs Seata's state machine engine.

mod on_java {
    use accede_test_servers::postgres;
    use anyhow::{Result, ensure};

    use crate::{fixture::Fixture, seata::java, sql::sql};

    const TABLES: &str = "CREATE TABLE note (what text, id serial);
        CREATE TABLE seata_state_machine_def (id text PRIMARY KEY, name text, tenant_id text, app_name text,
            type text, comment_ text, ver text, gmt_create timestamp(3), status text, content text,
            recover_strategy text);
        CREATE TABLE seata_state_machine_inst (id text PRIMARY KEY, machine_id text, tenant_id text,
            parent_id text, gmt_started timestamp(3), business_key text, start_params text, gmt_end timestamp(3),
            excep bytea, end_params text, status text, compensation_status text, is_running boolean,
            gmt_updated timestamp(3));
        CREATE TABLE seata_state_inst (id varchar(48), machine_inst_id text, name text, type text,
            service_name text, service_method text, service_type text, business_key text,
            state_id_compensated_for text, state_id_retried_for text, gmt_started timestamp(3),
            is_for_update boolean, input_params text, output_params text, status text, excep bytea,
            gmt_updated timestamp(3) DEFAULT now(), gmt_end timestamp(3), PRIMARY KEY (id, machine_inst_id))";
    const BOOKED: (&str, &str) = ("has committed", "book flight, book hotel");
    const CANCELED: (&str, &str) = (
        "has rolled back",
        "book flight, cancel hotel, cancel flight",
    );

    #[tokio::test(flavor = "multi_thread")]
    async fn state_machine_commits_compensates_and_recovers_in_both_directions() -> Result<()> {
        let (mut fixture, database) = (Fixture::new().await?, postgres::database().await);
        sql(&database, TABLES).await?;
        let urls = [database.clone(), database];
        let left = async |fixture: &Fixture, xid: &str, (end, notes)| {
            fixture.until(xid, end).await?;
            let found = sql(
                &urls[0],
                "SELECT what FROM note ORDER BY id; DELETE FROM note",
            )
            .await?;
            ensure!(found == notes, "{found:?} instead of {notes:?}");
            Ok(())
        };
        let patient = [("TIMEOUT_MS", "600000"), ("REGISTERS_STATES", "")];
        let mut service = java::start_with("2.6.0-saga", &fixture, &urls, &patient).await?;
        for (line, end) in [
            ("Compensate none", BOOKED),
            ("Compensate refuse", CANCELED),
            // A state fails once, so Seata's state machine engine reports that the saga has to be
            // resumed.
            ("Compensate flaky", BOOKED),
        ] {
            left(&fixture, &service.does(&[line]).await?, end).await?;
        }
        let errors = service.errors();
        ensure!(
            !errors.iter().any(|line| line.contains("Report")),
            "{errors:?}"
        );
        drop(service);

        let hasty = [("TIMEOUT_MS", "5000")];
        let mut service = java::start_with("2.6.0-saga", &fixture, &urls, &hasty).await?;
        for (line, end) in [("Forward die", BOOKED), ("Compensate die", CANCELED)] {
            let xid = service.does(&[line]).await?;
            fixture
                .restart_with(&[["--seata-plain-xids", "on"]])
                .await?;
            service = java::start_with("2.6.0-saga", &fixture, &urls, &hasty).await?;
            left(&fixture, &xid, end).await?;
        }
        Ok(())
    }
}
