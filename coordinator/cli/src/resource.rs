//! Implements the `accede resource` commands.

use accede_proto::v1::{
    ForgetResourceRequest, ListResourcesRequest, MoveDatabaseRequest,
    databases_client::DatabasesClient,
};
use serde::Serialize;

use crate::{
    args::{Forget, Move, Resource},
    client::Coordinator,
    failure::Failure,
    output::Output,
    view::{self, ResourcesView},
};

/// What `accede resource forget --json` prints.
#[derive(Serialize)]
struct Forgotten {
    name: String,
    kind: &'static str,
    database_id: String,
}

/// Runs `accede resource …`.
///
/// # Errors
/// When the coordinator cannot be reached, or refuses.
pub(crate) async fn run(
    args: Resource,
    client: Coordinator,
    output: Output,
) -> Result<(), Failure> {
    match args {
        Resource::List => list(client, output).await,
        Resource::Move(args) => move_database(args, client, output).await,
        Resource::Forget(args) => forget(args, client, output).await,
    }
}

async fn list(mut client: Coordinator, output: Output) -> Result<(), Failure> {
    let answer = client
        .operator
        .list_resources(ListResourcesRequest {})
        .await;
    let list = answer
        .map_err(|status| client.failure(&status))?
        .into_inner();
    let view = ResourcesView::from(list);
    output.write(&view, &view.to_text(output))
}

async fn forget(args: Forget, mut client: Coordinator, output: Output) -> Result<(), Failure> {
    let request = ForgetResourceRequest {
        name: args.name.clone(),
        by: args.by,
        reason: args.reason,
    };
    let answer = client.operator.forget_resource(request).await;
    let id = answer
        .map_err(|status| client.failure(&status))?
        .into_inner()
        .database_id;
    let forgotten = Forgotten {
        name: args.name,
        kind: view::kind_word(&id),
        database_id: hex::encode(&id),
    };
    let stood_for = match forgotten.kind {
        "database" => format!("database {}", forgotten.database_id),
        _ => "an action".to_owned(),
    };
    let text = format!(
        "{:?} no longer refers to {stood_for}. The next agent that announces the name will bind it.",
        forgotten.name
    );
    output.write(&forgotten, &text)
}

async fn move_database(args: Move, client: Coordinator, output: Output) -> Result<(), Failure> {
    let Move { name, address, by } = args;
    let request = MoveDatabaseRequest {
        resource: name.clone(),
        address: address.clone(),
        by,
    };
    let answer = DatabasesClient::new(client.connection.clone())
        .r#move(request)
        .await;
    answer.map_err(|status| client.failure(&status))?;
    let text = format!("{name:?} is now at {address}. Agents that use this address will attach.");
    output.write(
        &serde_json::json!({"name": name, "address": address}),
        &text,
    )
}
