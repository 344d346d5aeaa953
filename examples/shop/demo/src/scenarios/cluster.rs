//! Scenarios in which the leader of several coordinators fails while customers place orders.

use std::{
    cell::{Cell, RefCell},
    time::{Duration, Instant},
};

use accede_proto::v1::cluster_member::Role;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;
use shop_api::v1::PlaceOrderRequest;
use tokio::time::sleep;
use tonic::Code;

use super::{SETTLE_LIMIT, Scenario, item, settled};
use crate::{
    books::CUP,
    clock,
    front::Front,
    shop::{Part, Shop},
    wait::until,
};

const CUSTOMERS: i64 = 3;
/// The pause between two orders of the same customer.
const PAUSE: Duration = Duration::from_millis(100);
const SUSPENSION: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Stopped,
    CutOff,
    Suspended,
    Wiped,
    AllKilled,
}

const KILLED: Scenario = Scenario {
    name: "leader-killed",
    about: "the leader is killed while customers place orders",
    run: |shop| Box::pin(run(shop, Fault::Killed)),
};

const STOPPED: Scenario = Scenario {
    name: "leader-stopped",
    about: "the leader shuts down cleanly and transfers leadership",
    run: |shop| Box::pin(run(shop, Fault::Stopped)),
};

const SUSPENDED: Scenario = Scenario {
    name: "leader-suspended",
    about: "the leader is suspended for 5 s",
    run: |shop| Box::pin(run(shop, Fault::Suspended)),
};

pub(super) const WITH_RAFT: [Scenario; 5] = [
    KILLED,
    STOPPED,
    Scenario {
        name: "leader-cut-off",
        about: "the leader is partitioned from the other coordinators",
        run: |shop| Box::pin(run(shop, Fault::CutOff)),
    },
    SUSPENDED,
    Scenario {
        name: "disk-wiped",
        about: "the leader restarts with an empty disk",
        run: |shop| Box::pin(run(shop, Fault::Wiped)),
    },
];

pub(super) const WITH_STORE: [Scenario; 4] = [
    KILLED,
    STOPPED,
    SUSPENDED,
    Scenario {
        name: "both-killed",
        about: "both coordinators are killed, and new ones continue from the database",
        run: |shop| Box::pin(run(shop, Fault::AllKilled)),
    },
];

#[derive(Default)]
struct Customers {
    /// The reference of each order that was confirmed, and when.
    confirmed: RefCell<Vec<(String, Instant)>>,
    failed: RefCell<Vec<(String, Code)>>,
    leave: Cell<bool>,
}

async fn run(shop: &mut Shop, fault: Fault) -> Result<String> {
    let (customers, front) = (Customers::default(), shop.front.clone());
    let orders = (1..=CUSTOMERS).map(|user| customers.keep_ordering(front.clone(), user, fault));
    let (injected, _) = tokio::join!(
        async {
            let injected = inject_fault(shop, fault, &customers).await;
            customers.leave.set(true);
            injected
        },
        join_all(orders)
    );
    injected?;
    let books = settled(shop).await?;
    let (confirmed, failed) = (customers.confirmed.take(), customers.failed.take());
    for (order, _) in &confirmed {
        ensure!(
            books.orders.contains_key(order),
            "{order} was confirmed, but is missing"
        );
    }
    for (order, _) in failed.iter().filter(|(_, code)| *code == Code::Aborted) {
        ensure!(
            !books.orders.contains_key(order),
            "{order} was refused, but exists"
        );
    }
    let gap = confirmed.windows(2).map(|pair| pair[1].1 - pair[0].1).max();
    Ok(format!(
        "longest gap between confirmed orders: {:.1} s; {} confirmed, {} failed",
        gap.unwrap_or_default().as_secs_f64(),
        confirmed.len(),
        failed.len()
    ))
}

async fn inject_fault(shop: &mut Shop, fault: Fault, customers: &Customers) -> Result<()> {
    customers.are_served().await?;
    let leader = leader_of_all(shop).await?;
    match fault {
        Fault::Killed => shop.kill(leader)?,
        Fault::Stopped => shop.stop_part(leader).await?,
        Fault::CutOff => shop.cluster()?.cut_off(Some(leader)),
        Fault::Suspended => {
            shop.freeze(leader)?;
            sleep(SUSPENSION).await;
            shop.thaw(leader)?;
        }
        Fault::Wiped => {
            shop.kill(leader)?;
            std::fs::remove_dir_all(shop.home().join(leader.name()))?;
        }
        Fault::AllKilled => {
            for part in shop.cluster()?.members().to_vec() {
                shop.kill(part)?;
            }
            shop.restore().await?;
        }
    }
    customers.are_served().await?;
    shop.restore().await?;
    leader_of_all(shop).await?;
    customers.are_served().await
}

/// Waits until all coordinators are present and none is still a learner, and returns the leader.
async fn leader_of_all(shop: &Shop) -> Result<Part> {
    until("all coordinators are present", SETTLE_LIMIT, async || {
        let members = shop.operator.members().await?;
        let is_whole = members
            .iter()
            .all(|one| one.present && matches!(one.role(), Role::Leader | Role::Follower));
        let size = shop.cluster()?.members().len();
        ensure!(is_whole && members.len() == size, "{members:?}");
        let leader = members.iter().find(|one| one.role() == Role::Leader);
        shop.cluster()?
            .named_in(&leader.context("the cluster has no leader")?.name)
            .context("the leader is not one of the demo's coordinators")
    })
    .await
}

impl Customers {
    async fn keep_ordering(&self, front: Front, user: i64, fault: Fault) {
        for number in (1..).take_while(|_| !self.leave.get()) {
            let reference = format!("{fault:?}-{user}-{number}");
            let order = PlaceOrderRequest {
                reference: reference.clone(),
                user,
                items: vec![item(CUP, 1)],
                ..PlaceOrderRequest::default()
            };
            match front.clone().place_order(order).await {
                Ok(_) => self.confirmed.borrow_mut().push((reference, clock::now())),
                Err(status) => self.failed.borrow_mut().push((reference, status.code())),
            }
            sleep(PAUSE).await;
        }
    }

    /// Waits until the shop is serving new orders: more orders must be confirmed than could have
    /// been in flight at the call.
    async fn are_served(&self) -> Result<()> {
        let enough = self.confirmed.borrow().len() + 2 * CUSTOMERS as usize;
        until("orders are being confirmed", SETTLE_LIMIT, async || {
            ensure!(
                self.confirmed.borrow().len() >= enough,
                "{:?}",
                self.failed.borrow().last()
            );
            Ok(())
        })
        .await
    }
}
