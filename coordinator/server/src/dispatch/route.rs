//! Chooses who carries out an order: an agent, a URL, a DTM service or a Seata state machine engine.

use std::sync::Arc;

use accede_core::{Branch, Mode, Order};
use accede_seata::names::{ANY_APPLICATION, PREFIX};

use crate::{compat::seata::machines, context::ServerContext};

/// Starts delivering an order, without waiting.
pub(crate) fn order(hub: &Arc<ServerContext>, order: Order) {
    if is_keyed(hub, &order) {
        if order.resource.starts_with(PREFIX) && is_machine(hub, &order) {
            machines::open(hub, order);
        } else {
            hub.callbacks.open_dtm(hub, order);
        }
    } else if goes_to_url(hub, &order) {
        hub.callbacks.open(hub, order);
    } else {
        let span = hub.span_of(&order);
        let application = application_of(hub, &order);
        let window = match order.mode {
            Mode::Message => hub.settings_of(&order).concurrency,
            _ => 0,
        };
        hub.orders.open(order, application, span, window);
    }
}

/// The only application whose connections may get the orders of a branch.
pub(crate) fn bound_application(branch: &Branch) -> Option<&Arc<str>> {
    branch
        .application()
        .filter(|name| ***name != *ANY_APPLICATION)
}

fn application_of(hub: &ServerContext, order: &Order) -> Option<Arc<str>> {
    // Spares all other orders the lock on the state.
    if !order.resource.starts_with(PREFIX) {
        return None;
    }
    let state = hub.state.read();
    bound_application(state.transaction(order.xid)?.branch(order.branch)?).cloned()
}

fn is_machine(hub: &ServerContext, order: &Order) -> bool {
    let state = hub.state.read();
    state
        .transaction(order.xid)
        .is_some_and(machines::is_machine)
}

fn is_keyed(hub: &ServerContext, order: &Order) -> bool {
    order.agent.0 == 0
        && order.mode != Mode::Message
        && hub
            .state
            .read()
            .transaction(order.xid)
            .is_some_and(|known| known.keyed().is_some())
}

fn goes_to_url(hub: &ServerContext, order: &Order) -> bool {
    match order.mode {
        Mode::Message => hub.state.read().url_of(&order.resource).is_some(),
        _ => order.step.as_ref().is_some_and(|step| step.callback),
    }
}
