//! Formats the coordinator's responses as JSON and as tables. The field names are the stable part
//! of `--json`: times have their unit as a suffix, and ids are hex strings.

mod findings;
mod members;
mod message;
mod resources;
mod roles;
mod row_locks;
mod safety;
mod status;
mod subscriptions;
mod tables;
mod transactions;
mod waiting;

pub(crate) use findings::findings;
pub(crate) use members::MembersView;
pub(crate) use resources::ResourcesView;
pub(crate) use roles::{excess_privileges, other_roles, revoked_privileges};
pub(crate) use row_locks::RowLocksView;
pub(crate) use safety::SafetyView;
pub(crate) use status::StatusView;
pub(crate) use subscriptions::{DeliveryView, SubscriptionsView};
pub(crate) use tables::{
    capture_problem, captured, kept_keys, proxy_support, refusals, table_support,
};
pub(crate) use transactions::{DetailView, ListView};
pub(crate) use waiting::WaitingMessagesView;

pub(crate) use accede_explain::words::*;
