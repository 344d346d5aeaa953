//! Calls a coordinator, and turns each failure into a one-sentence error.

use std::{error::Error as _, io, time::Duration};

use accede_link::session::{Credentials, DEFAULT_COORDINATOR, Dialer, normalize_addresses};
use accede_proto::{
    header,
    v1::{
        Empty, GetStatusRequest, cluster_client::ClusterClient, cluster_member::Role,
        insight_client::InsightClient, operator_client::OperatorClient,
        transactions_client::TransactionsClient,
    },
};
use clap::Args;
use tokio::time::timeout;
use tonic::{
    Code, Request, Status,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

use crate::{failure::Failure, output::write_line, text};

/// Timeout for one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the coordinator's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response, in bytes. It has room for a full list of transactions.
pub(crate) const MAX_RESPONSE_BYTES: usize = 64 * 1024 * 1024;
/// The coordinator may have logged a commit or a repair before its response was lost.
const OUTCOME_UNKNOWN: &str = "if the command changes something, that may have taken effect";

/// The global flags that say which coordinator a command calls, and how consistent its reads are.
#[derive(Clone, Debug, Args)]
pub(crate) struct Target {
    /// The coordinator's address, or those of several members with commas between them.
    ///
    /// For TLS, set ACCEDE_CLIENT_CA, and either ACCEDE_CLIENT_TOKEN_FILE or
    /// ACCEDE_CLIENT_CERTIFICATE and ACCEDE_CLIENT_KEY.
    #[arg(long = "coordinator", global = true, value_name = "URL",
          env = "ACCEDE_COORDINATOR", hide_env_values = true, default_value = DEFAULT_COORDINATOR)]
    pub(crate) addresses: String,
    /// With local, a member responds from its own state, even without a quorum.
    #[arg(long, global = true, value_name = "HOW", default_value = header::LINEARIZABLE,
          value_parser = [header::LINEARIZABLE, header::LOCAL])]
    read: String,
}

impl Target {
    pub(crate) fn at(addresses: &str) -> Self {
        Self {
            addresses: addresses.to_owned(),
            read: header::LINEARIZABLE.to_owned(),
        }
    }
}

/// The headers that are added to every request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Headers {
    authorization: Option<AsciiMetadataValue>,
    read: Option<AsciiMetadataValue>,
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in [
            ("authorization", &self.authorization),
            (header::READ, &self.read),
        ] {
            if let Some(value) = value {
                request.metadata_mut().insert(name, value.clone());
            }
        }
        // An operator's command is no process that `accede status` should list.
        let command = AsciiMetadataValue::from_static("kind=command");
        request.metadata_mut().insert(header::PROCESS, command);
        Ok(request)
    }
}

type Connection = InterceptedService<Channel, Headers>;

/// A connection to one coordinator.
#[derive(Clone, Debug)]
pub(crate) struct Coordinator {
    pub(crate) address: String,
    /// The underlying connection, for the console and for building other clients.
    pub(crate) connection: Connection,
    /// The client for operator queries and repairs.
    pub(crate) operator: OperatorClient<Connection>,
    /// The client for beginning and ending transactions manually.
    pub(crate) transactions: TransactionsClient<Connection>,
    /// The client for membership changes and backups.
    pub(crate) cluster: ClusterClient<Connection>,
}

impl Coordinator {
    /// Connects to the first member that knows a leader, or else to the first member that responds.
    ///
    /// # Errors
    /// An address is invalid, or no member responds.
    pub(crate) async fn connect(target: &Target) -> Result<Self, Failure> {
        Self::connect_for(target, RESPONSE_TIMEOUT).await
    }

    /// Like [`Self::connect`], with a custom timeout for each call.
    pub(crate) async fn connect_for(
        target: &Target,
        call_timeout: Duration,
    ) -> Result<Self, Failure> {
        let addresses = normalize_addresses(&target.addresses).map_err(Failure::usage)?;
        let mut best = Err(Failure::usage("--coordinator is empty"));
        for address in &addresses {
            let mut found = Self::open(address, target, call_timeout).await;
            if let (Ok(member), true) = (&mut found, addresses.len() > 1) {
                match timeout(CONNECT_TIMEOUT, member.knows_leader()).await {
                    Ok(true) => {
                        best = found;
                        break;
                    }
                    Ok(false) => {}
                    Err(_) => found = Err(unreachable(address, "it does not respond")),
                }
            }
            best = best.or(found);
        }
        let mut chosen = best?;
        if target.read == header::LOCAL {
            chosen.print_state_age().await?;
        }
        Ok(chosen)
    }

    async fn open(address: &str, target: &Target, call_timeout: Duration) -> Result<Self, Failure> {
        let dialer = Dialer::new(address, &Credentials::from_env()).map_err(Failure::usage)?;
        let channel = timeout(
            CONNECT_TIMEOUT,
            dialer.connect(|endpoint| endpoint.timeout(call_timeout)),
        )
        .await
        .map_err(|_| unreachable(address, "it does not respond"))?
        .map_err(|error| unreachable(address, &root_cause(&error)))?;
        let headers = Headers {
            authorization: dialer.authorization,
            read: target.read.parse().ok(),
        };
        Ok(Self::over(channel, headers, address.to_owned()))
    }

    fn over(channel: Channel, headers: Headers, address: String) -> Self {
        let connection = InterceptedService::new(channel, headers);
        let operator = OperatorClient::new(connection.clone());
        Self {
            address,
            operator: operator.max_decoding_message_size(MAX_RESPONSE_BYTES),
            transactions: TransactionsClient::new(connection.clone()),
            cluster: ClusterClient::new(connection.clone()),
            connection,
        }
    }

    /// Checks that these credentials may view the data that the console needs.
    ///
    /// # Errors
    /// The coordinator refuses the call or cannot be reached.
    pub(crate) async fn may_view(&self) -> Result<(), Failure> {
        let answer = InsightClient::new(self.connection.clone())
            .get_viewer(Empty {})
            .await;
        answer.map(drop).map_err(|status| self.failure(&status))
    }

    async fn knows_leader(&mut self) -> bool {
        let answer = self.cluster.list_members(Empty {}).await;
        let mut members = answer.iter().flat_map(|all| &all.get_ref().members);
        members.any(|member| member.present && member.role() == Role::Leader)
    }

    async fn print_state_age(&mut self) -> Result<(), Failure> {
        let answer = self.operator.get_status(GetStatusRequest {}).await;
        let answer = answer.map_err(|status| self.failure(&status))?;
        let age = answer.metadata().get(header::AGE_MS);
        let age = match age.and_then(|ms| ms.to_str().ok()?.parse().ok()) {
            Some(ms) => format!("was current {} ago", text::duration(ms)),
            None => "predates its last start".to_owned(),
        };
        write_line(
            &mut io::stderr(),
            &format!("The state of {} {age}.", self.address),
        )
    }

    /// Converts a failed call into an error message for the user.
    pub(crate) fn failure(&self, status: &Status) -> Failure {
        let address = &self.address;
        let message = status.message().trim();
        match status.code() {
            Code::Unimplemented => Failure::failed(format!(
                "{address} does not implement this call: it is not a coordinator, or runs a \
                 different version"
            )),
            Code::Unavailable if status.source().is_some() => unreachable(
                address,
                &status.source().map_or_else(String::new, root_cause),
            ),
            Code::Cancelled | Code::DeadlineExceeded => Failure::failed(format!(
                "{address} did not respond in time; {OUTCOME_UNKNOWN}"
            )),
            _ if status.source().is_some() => Failure::failed(format!(
                "the connection to {address} failed: {}; {OUTCOME_UNKNOWN}. If the coordinator \
                 uses TLS, check that the address begins with https:// and that its CA signed \
                 ACCEDE_CLIENT_CERTIFICATE",
                root_cause(status)
            )),
            _ if message.is_empty() => Failure::failed(format!(
                "{address} refused without a reason ({:?})",
                status.code()
            )),
            _ => Failure::failed(message),
        }
    }
}

fn unreachable(address: &str, reason: &str) -> Failure {
    if reason.contains("certificate") {
        return Failure::failed(format!(
            "cannot trust the coordinator at {address}: {reason}; set ACCEDE_CLIENT_CA to its \
             CA certificate, and use a host name that its certificate lists"
        ));
    }
    Failure::failed(format!(
        "cannot reach a coordinator at {address}: {reason}; start one with `accede serve`, or \
         set another address with --coordinator or ACCEDE_COORDINATOR"
    ))
}

/// Returns the message of an error's root cause.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    let text = last.to_string();
    // Drop the OS error number, which does not help the user.
    match text.split_once(" (os error") {
        Some((words, _)) => words.to_lowercase(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refused_connection_suggests_starting_a_coordinator() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = free.local_addr().expect("bound").to_string();
        drop(free);
        let failure = Coordinator::connect(&Target::at(&address))
            .await
            .expect_err("the port is closed");
        let text = failure.to_string();
        assert!(
            text.contains("connection refused; start one with"),
            "{text}"
        );
        assert_eq!(failure.code(), 1);
    }

    #[tokio::test]
    async fn lost_response_is_not_reported_as_a_request_that_did_nothing() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let reason = "the last bytes of the request";
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a connection");
            let (mut received, mut byte) = (Vec::new(), [0]);
            while !received.ends_with(reason.as_bytes()) {
                io::Read::read_exact(&mut stream, &mut byte).expect("a whole request");
                received.extend(byte);
            }
        });
        let connected = Coordinator::connect(&Target::at(&address)).await;
        let mut coordinator = connected.expect("the port is open");
        let request = accede_proto::v1::RollBackRequest {
            xid: 1,
            reason: reason.to_owned(),
        };
        let response = coordinator.transactions.roll_back(request).await;
        let failure = coordinator.failure(&response.expect_err("no response is sent"));
        let text = failure.to_string();
        assert!(text.contains("may have taken effect"), "{text}");
    }

    #[tokio::test]
    async fn invalid_address_is_a_usage_error() {
        for bad in [
            "grpc://127.0.0.1:7700",
            "http://127.0.0.1",
            "http://:1",
            "a b",
        ] {
            let failure = Coordinator::connect(&Target::at(bad)).await.expect_err(bad);
            assert_eq!(failure.code(), 2, "{failure}");
            assert!(
                failure.to_string().contains("http://127.0.0.1:7700"),
                "{failure}"
            );
        }
    }

    #[tokio::test]
    async fn grpc_errors_become_readable_messages() {
        let channel = Channel::from_static("http://127.0.0.1:1").connect_lazy();
        let coordinator =
            Coordinator::over(channel, Headers::default(), "http://127.0.0.1:1".to_owned());
        for (status, expected) in [
            (
                Status::not_found("transaction 1 was never begun"),
                "transaction 1 was never begun",
            ),
            (Status::internal(""), "refused without a reason (Internal)"),
            (Status::unimplemented(""), "not a coordinator"),
            (
                Status::deadline_exceeded(""),
                "did not respond in time; if the command changes something",
            ),
            (Status::unavailable("shutting down"), "shutting down"),
        ] {
            let text = coordinator.failure(&status).to_string();
            assert!(text.contains(expected), "{text}");
        }
    }
}
