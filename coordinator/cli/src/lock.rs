//! Implements `accede lock list`.

use accede_core::LOCKS;
use accede_proto::v1::{DatabaseWait, Empty, ListRowLocksRequest, insight_client::InsightClient};

use crate::{
    args::RowLocks, client::Coordinator, failure::Failure, output::Output, view::RowLocksView,
};

fn is_selected(wait: &DatabaseWait, request: &ListRowLocksRequest) -> bool {
    let mut sessions = wait.waiter.iter().chain(&wait.blocker);
    (request.resource.is_empty() || wait.resource == request.resource)
        && (request.xid == 0 || sessions.any(|session| session.xid == request.xid))
}

/// Runs `accede lock list`.
///
/// # Errors
/// When the coordinator cannot be reached.
pub(crate) async fn list(
    args: RowLocks,
    mut client: Coordinator,
    output: Output,
) -> Result<(), Failure> {
    let request = ListRowLocksRequest {
        resource: args
            .names
            .then(|| LOCKS.to_owned())
            .or(args.resource)
            .unwrap_or_default(),
        xid: args.xid.map_or(0, |xid| xid.as_u64()),
        waited_for: args.waited_for,
        limit: args.limit,
    };
    let answer = client.operator.list_row_locks(request.clone()).await;
    let list = answer
        .map_err(|status| client.failure(&status))?
        .into_inner();
    let answer = InsightClient::new(client.connection.clone())
        .list_waits(Empty {})
        .await;
    let answer = answer.map_err(|status| client.failure(&status))?;
    let mut waits = answer.into_inner().database_waits.unwrap_or_default();
    waits.waits.retain(|wait| is_selected(wait, &request));
    let view = RowLocksView::new(list, waits);
    output.write(&view, &view.to_text(output))
}
