//! Defines TCC actions, 3PC participants and saga steps with attributes, traits and function
//! tables.

#![allow(dead_code, reason = "it is enough that it compiles")]

use std::sync::Arc;

use accede_rm_agent::{
    Error, FencedTransaction, RmAgent, RmAgentBuilder, mariadb, saga,
    saga::{SagaAction, SagaStep, StepHandler, StepHandlers, StepInput},
    saga_step, sqlite, tcc,
    tcc::{Handler, HandlerError, Tcc, TccAction, TccHandlers, Unfenced},
    three_phase,
    three_phase::{Participant, ThreePhase, ThreePhaseHandlers},
};
use accede_tm_client::Xid;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Payment {
    euros: i64,
}

#[derive(Debug, thiserror::Error)]
enum PaymentError {
    #[error("not enough money")]
    NotEnough,
    #[error(transparent)]
    Accede(#[from] Error),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

struct Accounts;

impl Accounts {
    #[tcc(resource = "account.freeze", confirm = settle, cancel = release)]
    #[three_phase(resource = "account.promise", do_commit = settle, abort = release)]
    async fn freeze(&self, tx: &mut FencedTransaction, pay: Payment) -> Result<i64, PaymentError> {
        sqlx::query_scalar("UPDATE account SET free = free - $1 RETURNING free")
            .bind(pay.euros)
            .fetch_optional(&mut *tx)
            .await?
            .ok_or(PaymentError::NotEnough)
    }

    async fn settle(&self, tx: &mut FencedTransaction, pay: Payment) -> Result<(), HandlerError> {
        let _: (Option<Xid>, Option<u32>, i64) = (tx.xid(), tx.branch(), pay.euros);
        sqlx::query("DELETE FROM frozen").execute(tx).await?;
        Ok(())
    }

    async fn release(&self, _: &mut FencedTransaction, _: Payment) -> Result<(), HandlerError> {
        Err(HandlerError::retry("not yet"))
    }

    #[saga_step(resource = "account.take", compensate = give_back)]
    async fn take(
        &self,
        tx: &mut mariadb::FencedTransaction,
        step: StepInput<Payment>,
    ) -> Result<i64, HandlerError> {
        let _: (Xid, u32, &str) = (step.xid(), step.branch(), step.step());
        let seats: i64 = step.result("seats")?;
        sqlx::query("DELETE FROM account").execute(tx).await?;
        Ok(step.input.euros * seats)
    }

    async fn give_back(
        &self,
        _: &mut mariadb::FencedTransaction,
        step: StepInput<Payment>,
    ) -> Result<(), HandlerError> {
        let taken: Option<i64> = step.own_result()?;
        match taken {
            Some(_) => Ok(()),
            None => Err(HandlerError::definite("nothing was taken")),
        }
    }
}

/// Defines actions by implementing the traits.
struct Mail;

impl TccAction for Mail {
    type Transaction = Unfenced;
    type Arguments = Payment;
    type Output = ();
    type Error = PaymentError;
    const VERSION: u32 = 2;

    fn resource(&self) -> &str {
        "mail.send"
    }

    async fn try_it(&self, tx: &mut Unfenced, _: Payment) -> Result<(), PaymentError> {
        let _: (Xid, u32) = (tx.xid(), tx.branch());
        Ok(())
    }

    async fn confirm(&self, _: &mut Unfenced, _: Payment) -> Result<(), HandlerError> {
        Ok(())
    }

    async fn cancel(&self, _: &mut Unfenced, _: Payment) -> Result<(), HandlerError> {
        Ok(())
    }

    fn upgrade(&self, version: u32, old: serde_json::Value) -> Result<Payment, String> {
        match (version, old.as_i64()) {
            (1, Some(euros)) => Ok(Payment { euros }),
            _ => Err("unknown".to_owned()),
        }
    }
}

impl ThreePhase for Accounts {
    type Transaction = sqlite::FencedTransaction;
    type Arguments = Payment;
    type Output = ();
    type Error = PaymentError;

    fn resource(&self) -> &str {
        "account.reserve"
    }

    async fn can_commit(
        &self,
        _: &mut sqlite::FencedTransaction,
        _: Payment,
    ) -> Result<(), PaymentError> {
        Ok(())
    }

    async fn do_commit(
        &self,
        _: &mut sqlite::FencedTransaction,
        _: Payment,
    ) -> Result<(), HandlerError> {
        Ok(())
    }

    async fn abort(
        &self,
        _: &mut sqlite::FencedTransaction,
        _: Payment,
    ) -> Result<(), HandlerError> {
        Ok(())
    }
}

impl SagaStep for Mail {
    type Transaction = FencedTransaction;
    type Input = Payment;
    type Output = String;

    fn resource(&self) -> &str {
        "mail.write"
    }

    async fn run(
        &self,
        _: &mut FencedTransaction,
        _: StepInput<Payment>,
    ) -> Result<String, saga::HandlerError> {
        Ok("written".to_owned())
    }

    async fn compensate(
        &self,
        _: &mut FencedTransaction,
        _: StepInput<Payment>,
    ) -> Result<(), saga::HandlerError> {
        Ok(())
    }
}

type Settle = Handler<Accounts, FencedTransaction, Payment, (), HandlerError>;

/// Defines actions with function tables.
fn tables(accounts: &Arc<Accounts>) -> (Tcc<Payment, PaymentError, i64>, SagaAction) {
    let settle: Settle = |service, tx, pay| Box::pin(service.settle(tx, pay));
    let tcc = Tcc::of_service(
        accounts,
        TccHandlers {
            resource: "account.hold",
            try_it: |service, tx, pay| Box::pin(Accounts::freeze(service, tx, pay)),
            confirm: settle,
            cancel: |service, tx, pay| Box::pin(service.release(tx, pay)),
        },
    );
    let take: StepHandler<Accounts, mariadb::FencedTransaction, Payment, i64> =
        |service, tx, step| Box::pin(service.take(tx, step));
    let step = SagaAction::of_service(
        accounts,
        StepHandlers {
            resource: "account.draw",
            run: take,
            compensate: |service, tx, step| Box::pin(service.give_back(tx, step)),
        },
    );
    (tcc, step)
}

fn promise(accounts: &Arc<Accounts>) -> Participant<Payment, PaymentError, i64> {
    Participant::of_service(
        accounts,
        ThreePhaseHandlers {
            resource: "account.vow",
            can_commit: |service: &Accounts, tx: &mut FencedTransaction, pay| {
                Box::pin(Accounts::freeze(service, tx, pay))
            },
            pre_commit: Some(|_, _, _| Box::pin(async { Ok(()) })),
            do_commit: |service, tx, pay| Box::pin(service.settle(tx, pay)),
            abort: |service, tx, pay| Box::pin(service.release(tx, pay)),
        },
    )
}

async fn serve(url: &str, xid: Xid) -> Result<RmAgent, PaymentError> {
    let accounts = Arc::new(Accounts);
    let freeze: Tcc<Payment, PaymentError, i64> = Accounts::freeze_tcc(&accounts);
    let vow: Participant<Payment, PaymentError, i64> = Accounts::freeze_three_phase(&accounts);
    let take: SagaAction = Accounts::take_step(&accounts);
    let mail = Tcc::new(Mail);
    let write = SagaAction::new(Mail);
    let reserve = Participant::new(Accounts);
    let (hold, draw) = tables(&accounts);
    let builder: RmAgentBuilder = RmAgent::builder("account")
        .postgres("account-db", url)
        .mariadb("old-db", url)
        .sqlite("small-db", url)
        .tcc("account-db", &freeze)
        .tcc("account-db", &hold)
        .tcc_unfenced(&mail)
        .three_phase("account-db", &vow)
        .three_phase("account-db", &promise(&accounts))
        .three_phase("small-db", &reserve)
        .saga_step("account-db", &write)
        .saga_step("old-db", &draw)
        .saga_step("old-db", &take);
    let agent = builder.start().await?;
    let _: (&str, &str, &str) = (freeze.resource(), vow.resource(), take.resource());
    let _: i64 = freeze.call(Payment { euros: 1 }).await?;
    let _: i64 = vow.clone().call(Payment { euros: 1 }).await?;
    vow.call_in(xid, Payment { euros: 1 }).await?;
    mail.clone().call_in(xid, Payment { euros: 1 }).await?;
    Ok(agent)
}
