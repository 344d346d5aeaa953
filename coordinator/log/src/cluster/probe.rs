//! Probes each member name to find out which node responds.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures_util::{SinkExt as _, StreamExt as _};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Member;
use super::limits::{CAUGHT_UP, CONNECT, GREETING, LOOK, ROLL_CALL};
use super::wire::{self, Frames, Hello, Request, RequestBody, Response};

/// The latest probe result or error for each peer, by name.
pub(super) type Probes = BTreeMap<String, Result<ProbeResult, String>>;

#[derive(Clone, Debug)]
pub(super) struct ProbeResult {
    pub(super) hello: Hello,
    /// The peer is the leader, and its membership no longer includes this node.
    pub(super) has_removed_us: bool,
}

/// The running, reachable nodes of this cluster by id, including this node.
pub(super) type Reachable = BTreeMap<u64, Hello>;

/// Selects the running nodes of this node's cluster from `own` and `peers`.
pub(super) fn reachable_among(own: &Hello, peers: Vec<Hello>) -> Reachable {
    let all = peers.into_iter().chain([own.clone()]);
    let ours = all.filter(|hello| hello.is_running && hello.has_same_lineage(own));
    ours.map(|hello| (hello.node, hello)).collect()
}

impl Hello {
    /// Returns whether the two nodes' logs are compatible: they belong to the same cluster, and no
    /// restore or recovery has separated their histories (lineages).
    pub(super) fn has_same_lineage(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.lineage == other.lineage
    }

    pub(super) fn has_caught_up(&self) -> bool {
        self.behind_ms
            .is_some_and(|ms| u128::from(ms) <= CAUGHT_UP.as_millis())
    }
}

impl Member {
    /// Returns the names to probe, including this member's own.
    #[must_use]
    pub fn names(&self) -> BTreeSet<String> {
        let in_log = self.view().nodes.into_values().map(|node| node.name);
        let successor = self.0.replacing.lock().clone().map(|(_, name)| name);
        let names = in_log.chain(self.0.config.members.clone()).chain(successor);
        names.filter(|name| !name.is_empty()).collect()
    }

    pub(super) fn hello(&self) -> Hello {
        let (config, identity) = (&self.0.config, *self.0.identity.lock());
        let node_identity = identity.map(|identity| identity.node_identity(&self.0.log));
        let replica = self.replica().ok();
        let (view, quorum_state) = (self.view(), self.quorum_state());
        let nodes = view.nodes.keys().chain(&view.committed_nodes).copied();
        Hello {
            name: config.name.clone(),
            incarnation: self.0.incarnation,
            cluster: identity
                .map(|identity| identity.cluster.to_string())
                .unwrap_or_default(),
            lineage: node_identity.map_or(0, |node_identity| node_identity.lineage),
            node: node_identity.map_or(0, |node_identity| node_identity.node),
            listed: config.members.clone(),
            address: config.address.clone(),
            version: config.version.clone(),
            level: config.level,
            is_running: replica.is_some(),
            has_log: view.has_log,
            applied: view.applied,
            behind_ms: self.behind().map(|behind| behind.as_millis() as u64),
            term: view.term,
            leads: nodes.filter(|_| view.leads()).collect(),
            settings: config.settings,
            last: replica.as_ref().and_then(|replica| replica.last()),
            is_truncated: replica.is_some_and(|replica| replica.is_truncated()),
            is_leaderless: quorum_state.is_leaderless,
            needs_recovery: quorum_state.needs_recovery,
            disk_hangs: self.disk_hangs(),
            takes_calls: true,
            notice: self.0.notice.lock().clone(),
        }
    }

    /// Returns the latest probe response of every reachable peer.
    pub(super) fn reachable_peers(&self) -> Vec<Hello> {
        let probes = self.0.probes.borrow();
        probes
            .values()
            .flatten()
            .map(|probed| probed.hello.clone())
            .collect()
    }

    pub(super) fn reachable(&self) -> Reachable {
        reachable_among(&self.hello(), self.reachable_peers())
    }

    /// Runs one probing task per peer, and starts or stops tasks as the set of names changes.
    pub(super) async fn probe_peers(self) {
        let mut tasks = BTreeMap::new();
        loop {
            let mut names = self.names();
            names.remove(self.name());
            tasks.retain(|name, _| names.contains(name));
            self.0.probes.send_if_modified(|probes| {
                probes.retain(|name, _| names.contains(name));
                false
            });
            for name in names {
                tasks.entry(name).or_insert_with_key(|name| {
                    AbortOnDropHandle::new(tokio::spawn(self.clone().keep_probing(name.clone())))
                });
            }
            sleep(LOOK).await;
        }
    }

    async fn keep_probing(self, name: String) {
        loop {
            let Err(error) = self.probe(&name).await;
            self.record_probe(&name, Err(error.to_string()));
            sleep(ROLL_CALL).await;
        }
    }

    async fn probe(&self, name: &str) -> io::Result<std::convert::Infallible> {
        let mut frames = self.connect(name).await?;
        loop {
            let own = self.hello();
            let hello = self.exchange_hellos(&mut frames, &own, name).await?;
            // A node receives entries only after its addition is committed, and a leader of this
            // term or a later one has all committed entries. So if this node has entries and such a
            // leader does not list it, the node was removed.
            let knows = own.has_log && hello.has_same_lineage(&own) && hello.term >= own.term;
            let has_removed_us =
                knows && !hello.leads.is_empty() && !hello.leads.contains(&own.node);
            self.record_probe(
                name,
                Ok(ProbeResult {
                    hello,
                    has_removed_us,
                }),
            );
            // The peer never sends unsolicited messages, so this read only serves to detect
            // immediately that its process has exited.
            if timeout(ROLL_CALL, frames.next()).await.is_ok() {
                return Err(io::Error::other("it closed the connection"));
            }
        }
    }

    pub(super) async fn connect(&self, name: &str) -> io::Result<Frames> {
        wire::within(self.0.log.scaled(CONNECT), self.0.network.connect(name))
            .await
            .map(wire::frames)
    }

    fn record_probe(&self, member: &str, now: Result<ProbeResult, String>) {
        self.0.probes.send_modify(|probes| {
            let problem = now.as_ref().err();
            if probes
                .get(member)
                .is_none_or(|before| before.as_ref().err() != problem)
            {
                match problem {
                    Some(problem) => tracing::warn!(member, problem, "a member is unreachable"),
                    None => tracing::info!(member, "a member is reachable"),
                }
            }
            probes.insert(member.to_owned(), now);
        });
    }

    /// Exchanges hellos, and checks that the responding peer has the expected name.
    pub(super) async fn exchange_hellos(
        &self,
        frames: &mut Frames,
        own: &Hello,
        name: &str,
    ) -> io::Result<Hello> {
        let limit = self.0.log.scaled(GREETING);
        let request = Request {
            body: Some(RequestBody::Hello(Box::new(own.clone()))),
            ..Request::default()
        };
        wire::within(limit, frames.send(wire::frame(&request))).await?;
        let hello = match wire::read::<Response>(frames, limit).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(io::Error::other(format!(
                    "its response cannot be read ({error}); check that the name includes its \
                 peer_listen port, and that either both members use TLS with the same CA or \
                 neither uses TLS"
                )));
            }
            answer => answer?.accepted()?.hello.unwrap_or_default(),
        };
        if hello.name != name {
            return Err(io::Error::other(format!(
                "{:?} responds at that address; check its name setting and what the name resolves to",
                hello.name
            )));
        }
        Ok(hello)
    }
}
