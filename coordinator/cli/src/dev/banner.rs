//! Tells the user, or with `--json` a test helper, that `accede dev` is ready.

use std::{io, net::SocketAddr, sync::Arc};

use accede_server::DEFAULT_PORT;
use serde_json::json;

use super::{Secret, dialed, server::Server, url::DatabaseUrl};
use crate::{
    escape,
    failure::Failure,
    output::{self, Output},
};

pub(super) struct Banner<'a> {
    pub(super) listen: SocketAddr,
    pub(super) control: SocketAddr,
    pub(super) has_console: bool,
    pub(super) secret: &'a Secret,
    pub(super) urls: &'a [DatabaseUrl],
    /// The server of each URL.
    pub(super) servers: &'a [Arc<Server>],
}

impl Banner<'_> {
    pub(super) fn print(&self, output: Output) -> Result<(), Failure> {
        // A write error is ignored, because there is nowhere to report it.
        let _ = output::write_line(&mut io::stderr().lock(), &escape::lines(&self.text()));
        if !output.json {
            return Ok(());
        }
        let databases = self.proxied();
        let databases = databases.map(|url| json!({"name": url.name, "url": url.with_password()}));
        let ready = json!({
            "coordinator": format!("http://{}", dialed(self.listen)),
            "control": format!("http://{}", self.control),
            "secret": self.secret.text,
            "databases": databases.collect::<Vec<_>>(),
        });
        output.write(&ready, "")
    }

    fn proxied(&self) -> impl Iterator<Item = DatabaseUrl> {
        let all = self.urls.iter().zip(self.servers);
        all.map(|(url, server)| url.through(server.proxy_address()))
    }

    fn text(&self) -> String {
        let (listen, address) = (self.listen, dialed(self.listen));
        let mut lines = vec![
            format!(
                "A development coordinator is listening on http://{listen}. Its data is temporary; \
                 Ctrl-C stops it."
            ),
            if self.has_console {
                format!("Its console is at http://{address}/console")
            } else {
                "Its console is off; --console on serves it.".to_owned()
            },
        ];
        if let [first, others @ ..] = self.urls {
            let server = if others.iter().all(|url| url.kind == first.kind) {
                first.kind.dialect().name
            } else {
                "its database"
            };
            lines.push(format!(
                "\nConnect your service through the proxy, instead of to {server}:"
            ));
            lines.extend(self.proxied().map(|url| format!("  {}", url.shown())));
        }
        if self.servers.iter().any(|server| server.commits_last) {
            lines.push(
                "PostgreSQL has max_prepared_transactions = 0, so a global transaction can write \
                 to only one such database."
                    .to_owned(),
            );
        }
        lines.push("\nIn another terminal:".to_owned());
        if address.port() != DEFAULT_PORT {
            lines.push(format!("  export ACCEDE_COORDINATOR=http://{address}"));
        }
        if self.secret.is_random {
            lines.push(format!("  export WEBHOOK_SECRET={}", self.secret.text));
        }
        lines.push(if self.urls.is_empty() {
            "  accede example --help    Generate two small services that use it".to_owned()
        } else {
            "  Run your migrations, and start your service. Then:".to_owned()
        });
        lines.push("  accede tx list           List transactions".to_owned());
        if !self.secret.is_random {
            lines.push("\nCalls to your service are signed with the secret that you gave.".into());
        }
        lines.join("\n")
    }
}
