//! Reports an order's progress to its observer and waits for the response, so that a demo can pause
//! the order between steps.

use accede::client::current_xid;
use shop_api::v1::{PlaceOrderRequest, Step, observer_client::ObserverClient};
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};

/// A client for the demo server (the observer) to which one order reports its steps, if there is
/// one.
pub(crate) struct Observer {
    client: Option<ObserverClient<Channel>>,
    reference: String,
    steps: u32,
}

impl Observer {
    /// Creates a client for the server to which the order asks to have its steps reported, if any.
    pub(crate) fn new(order: &PlaceOrderRequest) -> Result<Self, Status> {
        let client = if order.observer.is_empty() {
            None
        } else {
            let endpoint = Endpoint::from_shared(order.observer.clone())
                .map_err(|error| Status::invalid_argument(format!("observer error: {error}")))?;
            Some(ObserverClient::new(endpoint.connect_lazy()))
        };
        Ok(Self {
            client,
            reference: order.reference.clone(),
            steps: 0,
        })
    }

    /// Reports a completed step, and returns when the order may continue. An error fails the order.
    pub(crate) async fn reached(&mut self, name: &str) -> Result<(), Status> {
        self.steps += 1;
        let Some(client) = &mut self.client else {
            return Ok(());
        };
        let step = Step {
            reference: self.reference.clone(),
            xid: current_xid().map_or_else(String::new, |xid| xid.to_string()),
            name: name.to_owned(),
            number: self.steps,
        };
        client.reached(step).await.map(drop)
    }
}
