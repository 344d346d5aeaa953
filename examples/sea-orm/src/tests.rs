//! Calls the service in global transactions.

use accede_rm_agent::{current_xid, propagate, suspend};
use accede_testkit::{BoxError, TestService};
use actix_web::test::{TestRequest, call_and_read_body, init_service};

use super::*;

#[test]
fn rollback_restores_stock_and_commit_deducts_it() -> Result<(), BoxError> {
    actix_web::rt::System::new().block_on(async {
        let pool = sqlx::PgPool::connect(&accede_test_servers::postgres::database().await).await?;
        let service = TestService::start(&pool).await?;
        let db = AtDatabase::from(service.pool.clone());
        create_table(&db).await?;
        let app = init_service(App::new().app_data(Data::new(db)).configure(routes)).await;
        let take = async || {
            let mut headers = Default::default();
            propagate::write(&mut headers, current_xid().map(Into::into));
            let mut request = TestRequest::post().uri("/products/tea/take");
            for (name, value) in &headers {
                request = request.insert_header((name.as_str(), value.as_bytes()));
            }
            // Leave the current transaction for this call, so that only the HTTP headers carry the
            // XID, as between two services.
            suspend(call_and_read_body(&app, request.to_request())).await
        };
        assert_eq!(service.rollback(take()).await?, "9");
        assert_eq!(service.commit(take()).await?, "9");
        let count = TestRequest::get().uri("/products/tea").to_request();
        assert_eq!(call_and_read_body(&app, count).await, "9");
        service.shutdown().await
    })
}
