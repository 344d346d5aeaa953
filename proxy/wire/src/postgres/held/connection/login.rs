//! Relays a client's login to its own session.

use super::{Connection, Step, Stop, batch::Phase};
use crate::{
    Client, limits,
    postgres::{
        held::{
            Host,
            settings::{DEFAULT_ISOLATION, DEFAULT_READ_ONLY},
        },
        login::Login,
        message::{self, Header, backend, frontend},
    },
};

const DEFAULTS: &str = "SELECT coalesce(pg_catalog.array_agg(s::text ORDER BY s::text), '{}') \
    FROM pg_catalog.pg_db_role_setting s \
    WHERE setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())) \
      AND setrole IN (0, pg_catalog.quote_ident(session_user)::pg_catalog.regrole::oid)";

impl<H: Host> Connection<'_, H> {
    pub(super) async fn log_in(&mut self, client: Client) -> Step {
        let mut login = Login::new(client);
        loop {
            let own = &mut self.servers.own;
            if let Some((tag, body)) = message::take(&mut own.pipe.input)? {
                match tag {
                    backend::READY_FOR_QUERY => return self.read_defaults().await,
                    backend::BACKEND_KEY_DATA => self.host.set_cancel_key(&body),
                    backend::PARAMETER_STATUS => own.note_parameter(&body),
                    _ => {}
                }
                login.relay(tag, &body, &mut self.client.pipe.output)?;
                continue;
            }
            let header = Header::read(&self.client.pipe.input)?;
            if let Some(header) = header.filter(|header| header.tag == frontend::PASSWORD) {
                header.check_length(limits::HEAD_BYTES)?;
                if let Some((tag, body)) = message::take(&mut self.client.pipe.input)? {
                    message::write(&mut own.pipe.output, tag, &[&body]);
                    continue;
                }
            }
            if own.pipe.is_gone || self.client.pipe.is_gone {
                return Err(Stop::Close(None));
            }
            self.exchange(false).await?;
        }
    }

    /// Reads the settings that the role or the database may have set, and ends the login.
    async fn read_defaults(&mut self) -> Step {
        self.client.parameters = self.servers.own.parameters.clone();
        self.batch.phase = Phase::Serving;
        if self.options.reads_wait {
            self.client
                .tell(backend::PARAMETER_STATUS, b"accede.reads\0wait\0");
            // Some drivers hide that message, so their hooks ask for the setting.
            self.servers.send_own("SET accede.reads = wait");
        }
        // The proxy enforces `required` itself, so it lifts the setting for a capture that may be
        // installed.
        self.servers.send_own(format!(
            "SELECT pg_catalog.current_setting('accede.xid', true), \
             pg_catalog.current_setting('{DEFAULT_ISOLATION}'), \
             pg_catalog.current_setting('{DEFAULT_READ_ONLY}'), \
             ({DEFAULTS}), pg_catalog.set_config('accede.xid', '', false)"
        ));
        self.sync().await?;
        if let [xid, level, read_only, defaults, _] = &self.batch.row[..] {
            self.host.note_defaults(defaults);
            self.scope.requires_xid = xid == "required" || self.host.requires_xid();
            let settings = &mut self.settings;
            for (name, value, usual) in [
                (DEFAULT_ISOLATION, level, "read committed"),
                (DEFAULT_READ_ONLY, read_only, "off"),
            ] {
                if value != usual {
                    settings
                        .initial
                        .insert(name.to_owned(), value.clone().into());
                }
            }
            settings.values = settings.initial.clone();
        }
        self.end_batch().await
    }
}
