use accede_rm_agent::{
    FencedTransaction,
    message::{HandlerError, Received},
    subscriber,
};

struct Stock;

impl Stock {
    #[subscriber(name = "stock.reserve")]
    async fn no_topic(
        &self,
        _: &mut FencedTransaction,
        _: Received<i64>,
    ) -> Result<(), HandlerError> {
        Ok(())
    }

    #[subscriber(topic = "order.placed")]
    async fn no_name(
        &self,
        _: &mut FencedTransaction,
        _: Received<i64>,
    ) -> Result<(), HandlerError> {
        Ok(())
    }

    #[subscriber(topic = "order.placed", group = "stock")]
    async fn unknown(
        &self,
        _: &mut FencedTransaction,
        _: Received<i64>,
    ) -> Result<(), HandlerError> {
        Ok(())
    }

    #[subscriber(topic = "order.placed", name = "stock.reserve")]
    async fn no_message(&self, _: &mut FencedTransaction, _: i64) -> Result<(), HandlerError> {
        Ok(())
    }

    #[subscriber(topic = "order.placed", name = "stock.reserve")]
    async fn no_transaction(&self, _: Received<i64>) -> Result<(), HandlerError> {
        Ok(())
    }
}

fn main() {}
