//! Proxies the traffic between several coordinators, so that the demo can partition one of them
//! without root privileges.

use std::sync::Arc;

use anyhow::Result;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
};

use crate::shop::{Part, free_ports};

/// The TCP proxies in front of the coordinators. The lists are in the order of
/// [`Part::MEMBERS`].
#[derive(Clone)]
pub(crate) struct Cluster {
    names: Arc<[String]>,
    /// The ports on which the members listen behind their proxies.
    ports: [u16; 3],
    cut_off: watch::Sender<Option<Part>>,
    /// The URL of the database that holds the log, or `None` with Raft.
    pub(crate) store: Option<String>,
}

impl Cluster {
    /// Prepares two instances on this store, or without one, three members.
    pub(crate) async fn start(store: Option<String>) -> Result<Self> {
        let size = if store.is_some() { 2 } else { 3 };
        let (mut proxies, mut names) = (Vec::new(), Vec::new());
        for &part in &Part::MEMBERS[..size] {
            let proxy = TcpListener::bind("127.0.0.1:0").await?;
            names.push(proxy.local_addr()?.to_string());
            proxies.push((part, proxy));
        }
        let cluster = Self {
            names: names.into(),
            ports: free_ports()?,
            cut_off: watch::Sender::default(),
            store,
        };
        for (part, proxy) in proxies {
            let cluster = cluster.clone();
            tokio::spawn(async move {
                while let Ok((caller, _)) = proxy.accept().await {
                    tokio::spawn(cluster.clone().carry(caller, part));
                }
            });
        }
        Ok(cluster)
    }

    pub(crate) fn members(&self) -> &[Part] {
        &Part::MEMBERS[..self.names.len()]
    }

    pub(crate) fn flags(&self, part: Part) -> [String; 3] {
        [
            format!("--name={}", self.names[part as usize]),
            match &self.store {
                Some(url) => format!("--store={url}"),
                None => format!("--members={}", self.names.join(",")),
            },
            format!("--peer-listen=127.0.0.1:{}", self.ports[part as usize]),
        ]
    }

    /// Returns the member whose name appears first in the text.
    pub(crate) fn named_in(&self, text: &str) -> Option<Part> {
        let named = self
            .members()
            .iter()
            .filter_map(|&part| Some((text.find(&self.names[part as usize])?, part)));
        named.min_by_key(|(place, _)| *place).map(|(_, part)| part)
    }

    /// Silently blocks all traffic between this member and the others. `None` heals the partition.
    pub(crate) fn cut_off(&self, member: Option<Part>) {
        self.cut_off.send_replace(member);
    }

    async fn carry(self, mut caller: TcpStream, to: Part) -> Result<()> {
        // A member's first message starts with its own name.
        let mut hello = Vec::with_capacity(1024);
        caller.read_buf(&mut hello).await?;
        let from = self.named_in(&String::from_utf8_lossy(&hello));
        let mut callee = TcpStream::connect(("127.0.0.1", self.ports[to as usize])).await?;
        caller.set_nodelay(true)?;
        callee.set_nodelay(true)?;
        let pass = async {
            callee.write_all(&hello).await?;
            copy_bidirectional(&mut caller, &mut callee).await
        };
        let mut cut_off = self.cut_off.subscribe();
        tokio::select! {
            biased;
            _ = cut_off.wait_for(|cut| cut.is_some() && [from, Some(to)].contains(cut)) => {}
            _ = pass => return Ok(()),
        }
        cut_off.wait_for(Option::is_none).await?;
        Ok(())
    }
}
