//! Tests how leases are renewed, lost and reacquired.

use std::time::Duration;

use accede_proto::v1::transaction_request::Body as Ask;
use accede_tm_client::{CommitError, Error, NoXid, RefusalCode};

use crate::{
    builder, client,
    fake::{Fake, OnRenewal, Script},
    options,
};

#[tokio::test]
async fn a_lease_is_renewed_before_it_ends() {
    let fake = Fake::start_with(Script {
        ttl_ms: 600,
        ..Script::default()
    })
    .await;
    let client = client(&fake).await;
    fake.until("four renewals", |frames| {
        let renewals = frames
            .iter()
            .filter(|(_, ask)| matches!(ask, Ask::Renew(_)));
        renewals.count() >= 4
    })
    .await;
    // The original lease would have expired by now.
    client
        .begin(options())
        .await
        .unwrap()
        .commit()
        .await
        .unwrap();
}

#[tokio::test]
async fn begin_fails_with_a_reason_after_the_lease_has_expired() {
    let fake = Fake::start_with(Script {
        ttl_ms: 3_000,
        renewal: OnRenewal::Silent,
        ..Script::default()
    })
    .await;
    let client = builder(fake.url())
        .begin_patience(Duration::from_millis(50))
        .build()
        .unwrap();
    client
        .status()
        .wait_for(|status| status.is_connected())
        .await
        .unwrap();
    let transaction = client.begin(options()).await.unwrap();
    // Let the lease expire.
    tokio::time::sleep(Duration::from_millis(3_050)).await;
    let error = client.begin(options()).await.unwrap_err();
    let Error::CannotBegin { reason, .. } = &error else {
        panic!("{error}");
    };
    assert_eq!(*reason, NoXid::LeaseEnded);
    assert!(
        error.to_string().contains("before it was renewed"),
        "{error}"
    );
    // A transaction that began earlier can still be committed, because the coordinator decides it.
    transaction.commit().await.unwrap();
}

#[tokio::test]
async fn ended_lease_is_replaced_and_its_unconfirmed_begin_requests_fail() {
    let fake = Fake::start_with(Script {
        ttl_ms: 600,
        logs_begins: false,
        ..Script::default()
    })
    .await;
    let client = client(&fake).await;
    let old = client.begin(options()).await.unwrap();
    assert_eq!(old.xid().parts().worker, 8);
    fake.script(|script| script.renewal = OnRenewal::EndedOnce);
    fake.until("a second opening", |frames| {
        frames.iter().any(|(session, ask)| {
            *session == 2 && matches!(ask, Ask::Open(open) if !open.has_worker)
        })
    })
    .await;
    client
        .status()
        .wait_for(|status| status.is_connected())
        .await
        .unwrap();
    client.ready().await.unwrap();
    let new = client.begin(options()).await.unwrap();
    assert_eq!(new.xid().parts().worker, 9);
    new.commit().await.unwrap();
    let error = old.commit().await.unwrap_err();
    let CommitError::NeverBegun { refusal, .. } = &error else {
        panic!("{error}");
    };
    assert_eq!(refusal.code, RefusalCode::LeaseEnded);
    let of_old = |xid: &&u64| **xid & 0x1fff == 8;
    assert_eq!(
        fake.begins().iter().filter(of_old).count(),
        1,
        "not sent again"
    );
}
