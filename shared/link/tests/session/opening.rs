//! Tests how a session connects and opens.

use super::*;

#[tokio::test]
async fn session_started_before_the_coordinator_connects_once_it_is_up() {
    let parked = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = parked.local_addr().expect("bound");
    drop(parked);
    let role = Arc::new(Recorder::default());
    let session = connect(&[address.to_string()], &role, quick());
    let status = wait_for(&session, |status| {
        matches!(
            status,
            SessionStatus::Connecting {
                problem: Some(_),
                ..
            }
        )
    })
    .await;
    let text = format!("{status:?}");
    assert!(text.contains("Connection refused"), "{text}");

    let impatient = session
        .call(register(1), Call::once(Duration::from_millis(30)))
        .await
        .expect_err("no coordinator");
    assert!(
        matches!(
            &impatient,
            SessionError::NotSent {
                problem: Some(ConnectProblem::Unreachable { .. }),
                ..
            }
        ),
        "{impatient:?}"
    );

    let patient = call(&session, 2, Call::once(SOON));
    let listener = TcpListener::bind(address).await.expect("the same port");
    let mut coordinator = Coordinator::on(listener);
    let mut connection = coordinator.session().await;
    connection.open().await;
    // The first call timed out before it was written, so it must not be sent.
    let request = connection.next().await;
    assert_eq!(xid(&request), 2);
    connection.answer(request.tag, granted(1)).await;
    assert_eq!(
        soon(patient).await.expect("ran").expect("granted"),
        granted(1)
    );
}

#[tokio::test]
async fn invalid_opening_response_causes_a_reconnect() {
    let mut coordinator = Coordinator::start().await;
    let role = Arc::new(Recorder::default());
    let session = connect(&[coordinator.url()], &role, quick());
    let garbage: [(&str, Body, u64); 3] = [
        ("not a response to the opening frame", accepted(), 0),
        ("has 3 bytes instead of 16", attached(&[1, 2, 3]), 0),
        (
            "responds to a request that was not sent",
            attached(&CLUSTER),
            999,
        ),
    ];
    for (why, body, tag) in garbage {
        let mut connection = coordinator.session().await;
        let request = connection.next().await;
        let tag = if tag == 0 { request.tag } else { tag };
        connection.answer(tag, body).await;
        let end = soon(connection.requests.message()).await;
        assert!(!matches!(end, Ok(Some(_))), "the client leaves: {end:?}");
        wait_for(&session, |status| {
            matches!(status, SessionStatus::Connecting {
                problem: Some(problem @ ConnectProblem::NotACoordinator { .. }), ..
            } if problem.to_string().contains(why))
        })
        .await;
    }
    let mut connection = coordinator.session().await;
    connection.open().await;
    wait_for(&session, SessionStatus::is_connected).await;
}

#[tokio::test]
async fn non_grpc_server_is_reported_as_a_connect_problem() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let noise = tokio::spawn(async move {
        loop {
            let (mut socket, _) = listener.accept().await.expect("accepts");
            let mut hello = &b"220 mail.example ESMTP\r\n"[..];
            drop(tokio::io::copy(&mut hello, &mut socket).await);
        }
    });
    let role = Arc::new(Recorder::default());
    let session = connect(&[address], &role, quick());
    let status = wait_for(&session, |status| {
        matches!(
            status,
            SessionStatus::Connecting {
                problem: Some(_),
                ..
            }
        )
    })
    .await;
    assert!(!status.is_connected());
    noise.abort();
}

#[tokio::test]
async fn other_cluster_is_refused_with_both_cluster_ids() {
    let mut coordinator = Coordinator::start().await;
    let role = Arc::new(Recorder::default());
    let options = SessionOptions {
        addresses: vec![coordinator.url()],
        cluster: Some(ClusterId::from_bytes([9; 16])),
        limits: quick(),
    };
    let session = Session::start(&options, role).expect("valid options");
    let mut connection = coordinator.session().await;
    let open = connection.open().await;
    assert_eq!(open.cluster_id.as_ref(), [9; 16]);
    let is_other = |status: &SessionStatus| {
        matches!(
            status,
            SessionStatus::Connecting {
                problem: Some(ConnectProblem::OtherCluster { .. }),
                ..
            }
        )
    };
    let status = wait_for(&session, is_other).await;
    let SessionStatus::Connecting {
        problem: Some(problem),
        ..
    } = status
    else {
        unreachable!("just waited for it");
    };
    let text = problem.to_string();
    assert!(
        text.contains("07070707-0707") && text.contains("09090909-0909"),
        "{text}"
    );
    // The coordinator, instead of the client, may be the one to notice that the cluster ids differ.
    let mut connection = coordinator.session().await;
    connection
        .refuse(Code::OtherCluster, "this is cluster 0707")
        .await;
    wait_for(&session, |status| {
        is_other(status) && format!("{status:?}").contains("this is cluster 0707")
    })
    .await;
    let error = session
        .call(register(1), Call::once(Duration::from_millis(20)))
        .await
        .expect_err("not connected");
    assert!(error.to_string().contains("a different cluster"), "{error}");
}

#[tokio::test]
async fn session_switches_cluster_only_if_its_owner_agrees_and_all_addresses_are_foreign() {
    let (mut one, mut two) = (Coordinator::start().await, Coordinator::start().await);
    let role = Arc::new(Recorder::default());
    let options = SessionOptions {
        addresses: vec![one.url(), two.url()],
        cluster: Some(ClusterId::from_bytes([9; 16])),
        limits: quick(),
    };
    let session = Session::start(&options, Arc::clone(&role) as _).expect("valid options");
    let opened_by = async |coordinator: &mut Coordinator| {
        let open = coordinator.session().await.open().await;
        open.cluster_id.to_vec()
    };
    for _ in 0..2 {
        assert_eq!(opened_by(&mut one).await, [9; 16]);
        assert_eq!(opened_by(&mut two).await, [9; 16]);
    }
    // Both addresses belong to another cluster, and the session's owner has declined to switch.
    // Even once the owner agrees, the session does not switch while an address is down, because
    // that address may belong to the right cluster.
    assert_eq!(opened_by(&mut one).await, [9; 16]);
    drop(two);
    *role.leaves.lock() = true;
    for _ in 0..3 {
        assert_eq!(opened_by(&mut one).await, [9; 16]);
    }
    drop(one);
    drop(session);

    let mut only = Coordinator::start().await;
    let options = SessionOptions {
        addresses: vec![only.url()],
        ..options
    };
    let session = Session::start(&options, role).expect("valid options");
    assert_eq!(opened_by(&mut only).await, [9; 16]);
    let mut connection = only.session().await;
    assert!(
        connection.open().await.cluster_id.is_empty(),
        "no cluster is pinned"
    );
    wait_for(&session, SessionStatus::is_connected).await;
}

#[tokio::test]
async fn session_moves_to_the_next_member_after_not_leader() {
    let mut follower = Coordinator::start().await;
    let mut leader = Coordinator::start().await;
    let role = Arc::new(Recorder::default());
    let session = connect(&[follower.url(), leader.url()], &role, quick());
    let mut connection = follower.session().await;
    connection.refuse(Code::NotLeader, "tc-2 leads").await;
    let mut connection = leader.session().await;
    connection.open().await;
    assert_eq!(*role.opening_refused.lock(), [Code::NotLeader]);

    // The leader steps down during a call. It did not execute the call, so the call is resent.
    let open = call(&session, 5, Call::once(SOON));
    let request = connection.next().await;
    connection
        .answer(request.tag, refusal(Code::NotLeader, "tc-1 leads"))
        .await;
    let mut connection = follower.session().await;
    connection.open().await;
    let request = connection.next().await;
    assert_eq!(xid(&request), 5);
    connection.answer(request.tag, granted(1)).await;
    assert_eq!(soon(open).await.expect("ran").expect("granted"), granted(1));
}

#[tokio::test]
async fn opening_response_rejected_by_the_session_owner_shows_in_the_status() {
    let mut coordinator = Coordinator::start().await;
    let role = Arc::new(Recorder {
        rejects: Some("the database belongs elsewhere".into()),
        ..Recorder::default()
    });
    let session = connect(&[coordinator.url()], &role, quick());
    coordinator.session().await.open().await;
    wait_for(&session, |status| {
        format!("{status:?}").contains("the database belongs elsewhere")
    })
    .await;
}

#[tokio::test]
async fn reopened_session_resends_idempotent_calls() {
    let (mut coordinator, session, mut connection, _) = opened(quick(), Recorder::default()).await;
    let open = call(&session, 1, Call::idempotent(SOON));
    let request = connection.next().await;
    session.reopen();
    let mut connection = coordinator.session().await;
    connection.open().await;
    assert_eq!(connection.next().await, request);
    connection.answer(request.tag, granted(1)).await;
    assert_eq!(soon(open).await.expect("ran").expect("granted"), granted(1));
}

#[tokio::test]
async fn session_start_refuses_missing_or_invalid_addresses() {
    let start = |addresses: Vec<String>| {
        let options = SessionOptions {
            addresses,
            ..SessionOptions::default()
        };
        Session::<accede_link::session::BranchFrames>::start(
            &options,
            Arc::new(Recorder::default()),
        )
        .expect_err("refused")
        .to_string()
    };
    assert!(start(Vec::new()).contains("no coordinator address was given"));
    assert!(start(vec!["ftp://x:1".into()]).contains("only http://"));
}
