//! Implements the `accede cluster` commands.

use std::{io, time::Duration};

use accede_proto::v1::{Empty, MemberName, ReplaceMemberRequest, refusal::Code};
use accede_server::REFUSAL_KEY;
use serde_json::json;
use tonic::{Response, Status};

use crate::{
    args::Cluster,
    client::{Coordinator, Target},
    failure::Failure,
    output::{Output, write_line},
    restore,
    view::MembersView,
};

/// Timeout for a membership change. It is longer than the leader waits for a new member to catch
/// up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(660);
/// Number of retries after a leader change. Together with `RETRY_DELAY`, the retries give all
/// members time to learn of the new leader.
const RETRIES: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(crate) async fn run(args: Cluster, target: &Target, output: Output) -> Result<(), Failure> {
    let update = "Update the members setting on all members.";
    match args {
        Cluster::Recover(given) => restore::recover(&given, output).await,
        Cluster::Status => {
            let mut client = Coordinator::connect(target).await?;
            let answer = client.cluster.list_members(Empty {}).await;
            let view = MembersView::from(answer.map_err(|status| client.failure(&status))?);
            output.write(&view, &view.to_text(output))?;
            match view.failure() {
                Some(why) => Err(Failure::Shown(why.to_owned())),
                None => Ok(()),
            }
        }
        Cluster::Transfer { name } => {
            let to = MemberName {
                name: name.map(|name| name.to_string()).unwrap_or_default(),
            };
            let leader = change(target, async |client| {
                client.cluster.transfer(to.clone()).await
            })
            .await?
            .name;
            output.write(
                &json!({ "leader": leader }),
                &format!("{leader} is the leader."),
            )
        }
        Cluster::Remove { name } => {
            let member = MemberName {
                name: name.to_string(),
            };
            change(target, async |client| {
                client.cluster.remove_member(member.clone()).await
            })
            .await?;
            output.write(
                &json!({ "removed": member.name }),
                &format!("{name} is no longer a member. {update}"),
            )
        }
        Cluster::Replace { name, successor } => {
            let both = ReplaceMemberRequest {
                name: name.to_string(),
                successor: successor.to_string(),
            };
            write_line(
                &mut io::stderr(),
                &format!("Waiting until {successor} has caught up …"),
            )?;
            change(target, async |client| {
                client.cluster.replace_member(both.clone()).await
            })
            .await?;
            let text = format!("{successor} has replaced {name}. {update}");
            output.write(
                &json!({ "removed": both.name, "added": both.successor }),
                &text,
            )
        }
    }
}

/// Makes a call that changes the cluster, and retries if the leader has changed. That happens when
/// the leader itself is being removed, because it first transfers its leadership.
async fn change<T>(
    target: &Target,
    call: impl AsyncFn(&mut Coordinator) -> Result<Response<T>, Status>,
) -> Result<T, Failure> {
    let mut client = Coordinator::connect_for(target, CHANGE_TIMEOUT).await?;
    let has_moved = |status: &Status| {
        status
            .metadata()
            .get(REFUSAL_KEY)
            .is_some_and(|code| code == Code::NotLeader.as_str_name())
    };
    let mut answer = call(&mut client).await;
    for _ in 0..RETRIES {
        if answer.as_ref().is_err_and(has_moved) {
            tokio::time::sleep(RETRY_DELAY).await;
            answer = call(&mut client).await;
        }
    }
    answer
        .map(Response::into_inner)
        .map_err(|status| client.failure(&status))
}
