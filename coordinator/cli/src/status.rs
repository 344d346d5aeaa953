//! Implements `accede status`.

use accede_explain::{safety, text};
use accede_proto::v1::{Empty, GetStatusRequest, ProcessList, processes_client::ProcessesClient};

use crate::{
    client::Coordinator,
    failure::Failure,
    output::Output,
    view::{SafetyView, StatusView},
};

/// Runs `accede status`.
///
/// # Errors
/// When the coordinator cannot be reached.
pub(crate) async fn run(mut client: Coordinator, output: Output) -> Result<(), Failure> {
    let answer = client.operator.get_status(GetStatusRequest {}).await;
    let status = answer
        .map_err(|status| client.failure(&status))?
        .into_inner();
    let mut view = StatusView::from(status);
    view.safety = Some(processes(&client).await?.into());
    output.write(&view, &view.to_text(output))
}

/// Runs `accede status --safety`.
///
/// # Errors
/// When a process has opted out of a safe default, or the coordinator cannot tell.
pub(crate) async fn check_safety(client: Coordinator, output: Output) -> Result<(), Failure> {
    let list = processes(&client).await?;
    let lacking = list.processes.iter().filter_map(safety::remedy).count() as u64;
    let is_empty = list.processes.is_empty();
    let view = SafetyView::from(list);
    output.write(&view, &view.to_text(output))?;
    match lacking {
        0 if is_empty => Err(Failure::Shown(
            "there is nothing to check; run a global transaction first".to_owned(),
        )),
        0 => Ok(()),
        _ => Err(Failure::Shown(format!(
            "safe defaults are missing in {}",
            text::count(lacking, "place")
        ))),
    }
}

async fn processes(client: &Coordinator) -> Result<ProcessList, Failure> {
    let mut processes = ProcessesClient::new(client.connection.clone());
    let list = processes.list(Empty {}).await;
    Ok(list.map_err(|status| client.failure(&status))?.into_inner())
}
