//! Routes requests to the pages, each of which has its own module.

mod cluster;
mod locks;
mod messages;
mod overview;
mod participants;
mod settings;
mod transaction;
mod transactions;

use accede_proto::v1::Viewer;
use tonic::Status;

pub(crate) use self::transactions::minimum_age;
use crate::{frame::Page, visit::Visit};

type PageResult = Result<Page, Status>;

/// The only properties of a viewer that a page depends on, so that viewers with equal rights can
/// share a rendering.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Rights {
    pub(crate) may_operate: bool,
    pub(crate) has_name: bool,
}

impl Rights {
    pub(crate) fn of(viewer: &Viewer) -> Self {
        Self {
            may_operate: viewer.may_operate,
            has_name: !viewer.name.is_empty(),
        }
    }
}

pub(crate) async fn make(visit: &Visit, rights: Rights) -> Page {
    let path: Vec<&str> = visit
        .request
        .uri
        .path()
        .split_terminator('/')
        .skip(2)
        .collect();
    let made = match path[..] {
        [] => overview::page(visit).await,
        ["tx"] => transactions::page(visit, rights).await,
        ["tx", xid] => transaction::page(visit, xid, rights).await,
        ["locks"] => locks::page(visit).await,
        ["messages"] => messages::page(visit).await,
        ["participants"] => participants::page(visit).await,
        ["cluster"] => cluster::page(visit).await,
        ["settings"] => settings::page(visit).await,
        _ => Err(Status::not_found(
            "The console has no such page. Choose one from the menu.",
        )),
    };
    made.unwrap_or_else(|refusal| Page::refused(visit, &refusal))
}
