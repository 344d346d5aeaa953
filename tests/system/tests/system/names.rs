//! Checks that a real daemon never gives one name to both a database and an action, and refuses the
//! second claim immediately.

use std::{path::Path, time::Duration};

use accede_proto::v1::{ForgetResourceRequest, operator_client::OperatorClient};
use accede_rm_agent::{
    AgentLimits, Error, ResourceState, RmAgent, RmAgentBuilder, schema,
    tcc::{HandlerError, Tcc, TccAction, Unfenced},
};
use accede_tests::{
    daemon::{Daemon, free_port},
    eventually,
};

/// A timeout far longer than any wait should take.
const SOON: Duration = Duration::from_secs(60);

/// A TCC action that does nothing, with the given resource name.
struct Act(&'static str);

impl TccAction for Act {
    type Transaction = Unfenced;
    type Arguments = ();
    type Output = ();
    type Error = Error;

    fn resource(&self) -> &'static str {
        self.0
    }

    async fn try_it(&self, _: &mut Unfenced, (): ()) -> Result<(), Error> {
        Ok(())
    }

    async fn confirm(&self, _: &mut Unfenced, (): ()) -> Result<(), HandlerError> {
        Ok(())
    }

    async fn cancel(&self, _: &mut Unfenced, (): ()) -> Result<(), HandlerError> {
        Ok(())
    }
}

fn agent(coordinator: &str) -> RmAgentBuilder {
    RmAgent::builder("shop")
        .coordinator(coordinator)
        .limits(AgentLimits {
            first_answer: SOON,
            ..AgentLimits::default()
        })
}

async fn database(folder: &Path, name: &str) -> anyhow::Result<String> {
    let file = folder.join(name);
    let url = format!("sqlite://{}?mode=rwc", file.display());
    schema::create(&url).await?;
    Ok(url)
}

fn error_text(started: Result<RmAgent, Error>) -> String {
    match started {
        Err(Error::Configuration(text)) => text,
        other => panic!("{other:?}"),
    }
}

fn states(agent: &RmAgent) -> Vec<ResourceState> {
    let resources = agent.status().resources.into_iter();
    resources.map(|resource| resource.state).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_resource_name_fails_the_agents_start() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let daemon = Daemon::start(&folder.path().join("data"), free_port()).await?;
    let url = daemon.url();
    let shop = database(folder.path(), "shop.db").await?;

    // One agent gives the same name to a database and to an action.
    let both = agent(&url).sqlite("shop-db", &shop);
    let text = error_text(both.tcc_unfenced(&Tcc::new(Act("shop-db"))).start().await);
    assert!(
        text.contains("\"shop-db\" is given twice, to a database and to an action"),
        "{text}"
    );

    // Two agents give the same name to a database and to an action. The later claim is refused,
    // whether the database or the action came first.
    let first = agent(&url)
        .sqlite("shop-db", &shop)
        .tcc_unfenced(&Tcc::new(Act("freeze")));
    let first = first.start().await?;
    assert_eq!(states(&first), [const { ResourceState::Attached }; 2]);
    let second = agent(&url).tcc_unfenced(&Tcc::new(Act("shop-db")));
    let text = error_text(second.start().await);
    assert!(
        text.contains("announces an action as resource \"shop-db\"")
            && text.contains("\"shop-db\" is the name of a database")
            && text.contains("give the action another name"),
        "{text}"
    );
    let other = database(folder.path(), "other.db").await?;
    let text = error_text(agent(&url).sqlite("freeze", &other).start().await);
    assert!(
        text.contains("as resource \"freeze\"")
            && text.contains("\"freeze\" is the name of an action")
            && text.contains("give the database another name"),
        "{text}"
    );
    // A different database claims the same name.
    let text = error_text(agent(&url).sqlite("shop-db", &other).start().await);
    assert!(
        text.contains("the name \"shop-db\" belongs to database"),
        "{text}"
    );
    first.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_started_before_the_coordinator_reports_a_name_conflict() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (data, port) = (folder.path().join("data"), free_port());
    let daemon = Daemon::start(&data, port).await?;
    let url = daemon.url();
    let shop = database(folder.path(), "shop.db").await?;
    let first = agent(&url).sqlite("shop-db", &shop).start().await?;
    first.shutdown().await;
    daemon.kill()?;

    let second = agent(&url)
        .tcc_unfenced(&Tcc::new(Act("shop-db")))
        .tcc_unfenced(&Tcc::new(Act("freeze")));
    let second = second.start().await?;
    let _daemon = Daemon::start(&data, port).await?;
    let settled = eventually("the other action is attached", SOON, async || {
        let states = states(&second);
        (states[1] == ResourceState::Attached).then_some(states)
    });
    let first_states = settled.await?;
    assert!(
        matches!(&first_states[0], ResourceState::Refused { problem }
            if problem.contains("give the action another name")
                && problem.contains("accede resource forget shop-db")),
        "{first_states:?}"
    );

    // An operator frees the name, so that the action can have it.
    let mut operator = OperatorClient::connect(url.clone()).await?;
    let forget = ForgetResourceRequest {
        name: "shop-db".to_owned(),
        by: "ann".to_owned(),
        reason: "the database has moved".to_owned(),
    };
    operator.forget_resource(forget).await?;
    let served = async || (states(&second)[0] == ResourceState::Attached).then_some(());
    eventually("the action attaches without a restart", SOON, served).await?;
    let error_text = error_text(agent(&url).sqlite("shop-db", &shop).start().await);
    assert!(
        error_text.contains("give the database another name"),
        "{error_text}"
    );
    second.shutdown().await;
    Ok(())
}
