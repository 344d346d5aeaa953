//! Asks the coordinator before a handler runs, for as long as an election may take.

use std::time::Duration;

use futures_util::future::select_ok;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::{
    clock,
    session::unary::{self, Connection},
};

/// How long a request waits for a coordinator.
const PATIENCE: Duration = Duration::from_secs(10);
/// The timeout of one question. The coordinator may wait 2 s for a begin or for an earlier attempt.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);

/// Why a request has no permission.
pub(super) enum Denial {
    /// The coordinator has said no.
    Refused(String),
    /// The question itself was refused.
    Failed(String),
    /// Asking again may help.
    Unanswered(String),
}

impl From<Status> for Denial {
    fn from(status: Status) -> Self {
        let why = status.message().to_owned();
        match status.code() {
            Code::Unimplemented | Code::PermissionDenied | Code::InvalidArgument => {
                Self::Failed(why)
            }
            _ => Self::Unanswered(why),
        }
    }
}

/// Asks each cluster of this process, because only the one that knows the XID can say yes.
pub(super) async fn until_answered<F>(ask: impl Fn(Connection) -> F) -> Result<(), Denial>
where
    F: Future<Output = Result<(), Denial>>,
{
    let until = clock::now() + PATIENCE;
    loop {
        let ask_all = async {
            let connections = unary::connections().await.map_err(Denial::Unanswered)?;
            let questions: Vec<_> = connections.into_iter().map(&ask).map(Box::pin).collect();
            select_ok(questions).await.map(drop)
        };
        let late = |_| Err(Denial::Unanswered("it did not respond".to_owned()));
        match timeout(TIMEOUT, ask_all).await.unwrap_or_else(late) {
            Err(Denial::Unanswered(_)) if clock::now() < until => unary::note_failure(),
            answer => return answer,
        }
        sleep(PAUSE).await;
    }
}
