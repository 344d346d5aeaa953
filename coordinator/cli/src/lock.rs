//! Implements `accede lock list`.

use accede_core::LOCKS;
use accede_proto::v1::ListRowLocksRequest;

use crate::{
    args::RowLocks, client::Coordinator, failure::Failure, output::Output, view::RowLocksView,
};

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
    let answer = client.operator.list_row_locks(request).await;
    let list = answer
        .map_err(|status| client.failure(&status))?
        .into_inner();
    let view = RowLocksView::from(list);
    output.write(&view, &view.to_text(output))
}
