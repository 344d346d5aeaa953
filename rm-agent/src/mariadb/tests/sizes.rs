//! Tests large rows against MariaDB's packet size limit.

use super::{Fixture, xid};
use crate::{Error, engine::tests::large};

#[tokio::test]
async fn undo_record_over_max_allowed_packet_is_refused() {
    let f = Fixture::new(&large::table::<sqlx::MySql>()).await;
    let body = large::noise(14_000_000);
    let error = large::insert(&f, xid(1), body)
        .await
        .expect_err("too large");
    match Error::from_sqlx(&error) {
        Some(own @ Error::TooLarge { .. }) => {
            let text = own.to_string();
            assert!(
                text.contains("raise MariaDB's max_allowed_packet"),
                "{text}"
            );
        }
        _ => panic!("{error}"),
    }
    assert!(f.dump("file").await.is_empty());
    assert_eq!(f.undo_rows().await, 0);
}
