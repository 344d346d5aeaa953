//! Tests the middleware on a real actix-web server, with the same cases as the tower middleware.

use std::{convert::Infallible, io, net::SocketAddr};

use accede_link::context;
use actix_web::{App, HttpServer, rt::System, web};
use futures_util::stream;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::*;

const XID: &str = "00002627ba400001";

fn seen() -> String {
    context::current().map_or("none".to_owned(), |context| {
        format!("{} {}", context.xid(), context.remaining().is_some())
    })
}

fn routes(config: &mut web::ServiceConfig) {
    let mirror = async || {
        tokio::task::yield_now().await;
        seen()
    };
    let stream = async || {
        let later = stream::once(async { Ok::<_, Infallible>(Bytes::from(seen())) });
        HttpResponse::Ok().streaming(later)
    };
    let dooms = async |status: web::Path<u16>| {
        context::doom("the bank said no").expect("in a transaction");
        let status = StatusCode::from_u16(*status).expect("a status");
        let is_empty = status == StatusCode::NO_CONTENT;
        HttpResponse::build(status)
            .content_type("text/csv")
            .body(if is_empty { "" } else { "of the handler" })
    };
    let passes_on = async |request: actix_web::HttpRequest| {
        let id = request.headers().get(CALL_HEADER).expect("a call id");
        let mut response = HttpResponse::Ok();
        response.insert_header((CALL_HEADER, id));
        response.body(format!("is own: {}", id == "a"))
    };
    config
        .route("/passes-on", web::route().to(passes_on))
        .route("/mirror", web::route().to(mirror))
        .route("/stream", web::route().to(stream))
        .route("/dooms/{status}", web::route().to(dooms));
}

async fn ask(server: SocketAddr, line: &str, headers: &str) -> io::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(server).await?, String::new());
    let head = format!("{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

#[test]
fn requests_run_in_their_transactions_or_are_refused() -> io::Result<()> {
    System::new().block_on(async {
        let app = || {
            let scope = |path, xid: IncomingXid| web::scope(path).wrap(xid).configure(routes);
            App::new()
                .service(scope("/plain", IncomingXid::new()))
                .service(scope("/strict", IncomingXid::strict()))
        };
        let server = HttpServer::new(app)
            .workers(1)
            .disable_signals()
            .bind("127.0.0.1:0")?;
        let address = server.addrs()[0];
        actix_web::rt::spawn(server.run());

        // The middleware needs no coordinator once it has its key.
        let (key, xid) = (
            accede_proto::ProofKey([7; 32]),
            XID.parse().expect("an XID"),
        );
        accede_link::propagate::learn_proof_key(key);
        let proof = format!("x-accede-proof: {}\r\n", key.prove(xid));
        let (own, seata) = (&*format!("x-accede-xid: {XID}\r\n{proof}"), xid.to_seata());
        let (without_deadline, with_deadline) = (&*format!("{XID} false"), &*format!("{XID} true"));
        let call = &*format!("{own}x-accede-call: a\r\n");
        for (line, headers, status, text) in [
            ("GET /plain/passes-on", call, 200, "is own: false"),
            ("GET /plain/passes-on", call, 200, "x-accede-call: a\r\n"),
            ("POST /plain/mirror", own, 200, without_deadline),
            // The next request on the same server thread does not inherit the previous request's
            // transaction.
            ("POST /plain/mirror", "", 200, "none"),
            (
                "POST /strict/mirror",
                &format!("TX_XID: {seata}\r\n{proof}"),
                200,
                without_deadline,
            ),
            (
                "POST /strict/mirror",
                &format!("{own}x-accede-deadline-ms: 9000\r\n"),
                200,
                with_deadline,
            ),
            ("POST /strict/stream", own, 200, without_deadline),
            ("GET /strict/mirror", "", 200, "none"),
            ("POST /strict/mirror", "", 400, "requires a transaction"),
            ("PURGE /strict/mirror", "", 400, "requires a transaction"),
            (
                "GET /plain/mirror",
                "x-accede-xid: 17\r\n",
                400,
                "x-accede-xid",
            ),
            (
                "GET /plain/mirror",
                "x-accede-xid: ü\r\n",
                400,
                "x-accede-xid",
            ),
            (
                "GET /plain/mirror",
                &format!("{own}x-accede-xid: 00002627ba400002\r\n"),
                400,
                XID,
            ),
            ("POST /plain/dooms/200", own, 424, "of the handler"),
            ("POST /plain/dooms/200", own, 424, "content-type: text/csv"),
            ("POST /plain/dooms/204", own, 424, "the bank said no"),
            ("POST /strict/dooms/409", own, 409, "of the handler"),
            ("POST /strict/dooms/404", own, 404, "x-accede-rollback-only"),
        ] {
            let response = ask(address, line, headers).await?;
            let is_expected =
                response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text);
            assert!(is_expected, "{line} with {headers}: {response}");
        }
        Ok(())
    })
}

#[test]
fn wrapping_keeps_a_service_send_and_sync() {
    fn assert_send_and_sync<T: Send + Sync>() {}
    assert_send_and_sync::<IncomingXidService<()>>();
}
