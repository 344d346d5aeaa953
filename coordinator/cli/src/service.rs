//! Implements the `accede service` commands.

use accede_proto::v1::{ListServicesRequest, registry_client::RegistryClient};
use serde_json::json;

use crate::{
    args::Service,
    client::Coordinator,
    failure::Failure,
    output::{Output, trimmed},
};

/// Runs `accede service list`.
///
/// # Errors
/// When the coordinator cannot be reached.
pub(crate) async fn run(
    Service::List { name }: Service,
    client: Coordinator,
    output: Output,
) -> Result<(), Failure> {
    let request = ListServicesRequest {
        service: name.unwrap_or_default(),
    };
    let answer = RegistryClient::new(client.connection.clone())
        .list_services(request)
        .await;
    let services = answer
        .map_err(|status| client.failure(&status))?
        .into_inner()
        .services;
    let mut table = output.table(&["service", "endpoint"]);
    for entry in &services {
        table.add_rows(
            entry
                .endpoints
                .iter()
                .map(|endpoint| [&entry.service, endpoint]),
        );
    }
    let text = match services.first() {
        None => "No process has announced such a service.".to_owned(),
        Some(first) if !first.complete => format!(
            "{}\nThe leader changed recently, so the list may be incomplete.",
            trimmed(&table)
        ),
        Some(_) => trimmed(&table),
    };
    let all = services.iter().map(
        |entry| json!({"service": entry.service, "endpoints": entry.endpoints, "complete": entry.complete}),
    );
    output.write(&json!({"services": all.collect::<Vec<_>>()}), &text)
}
