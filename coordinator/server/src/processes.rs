//! Remembers the processes that use this coordinator, for `accede status`.
//!
//! | A process | is listed |
//! |---|---|
//! | with a session | until its last one ends |
//! | with only unary calls | for an hour after its latest, or until it seems to be replaced |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use accede_core::limits::MAX_NAME_BYTES;
use accede_proto::{
    header,
    v1::{DatabaseReplication, ProcessGroup, ProcessList},
};
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    access::describe_client,
    clock::{self, millis},
    limits::{MAX_PROCESSES, PROCESS_KEPT, REPLICA_KEPT, SHOWN_HOSTS, SIGHTING_KEPT},
};

const SERVICE: &str = "service";

#[derive(Clone, Default)]
pub(crate) struct Processes(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    processes: BTreeMap<Identity, Contact>,
    /// Whether each database replicates synchronously, and when an agent last said so.
    replication: BTreeMap<String, (bool, Instant)>,
    refused_writes: u64,
}

/// What the replicas of a service have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    kind: String,
    name: String,
    library: String,
    version: String,
    mode: String,
    safety: u32,
    /// Joined by commas.
    opted_out: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    group: Group,
    host: String,
    pid: String,
}

struct Contact {
    latest: Instant,
    sessions: u32,
    unmarked_writes: u64,
    refused_writes: u64,
}

/// The content of the header. Unknown and invalid fields are ignored.
#[derive(Default)]
struct Description {
    identity: Identity,
    uptime: Duration,
    unmarked_writes: u64,
    refused_writes: u64,
    replication: Option<bool>,
}

impl Description {
    fn read(form: &[u8]) -> Self {
        let mut this = Self::default();
        this.identity.group.kind = SERVICE.to_owned();
        for (name, value) in url::form_urlencoded::parse(form) {
            let text = || value[..value.floor_char_boundary(MAX_NAME_BYTES)].to_owned();
            let Identity { group, host, pid } = &mut this.identity;
            match &*name {
                "kind" => group.kind = text(),
                "name" => group.name = text(),
                "library" => group.library = text(),
                "version" => group.version = text(),
                "mode" => group.mode = text(),
                "safety" => group.safety = value.parse().unwrap_or(0),
                "opted_out" => group.opted_out = text(),
                "host" => *host = text(),
                "pid" => *pid = text(),
                "uptime_ms" => this.uptime = Duration::from_millis(value.parse().unwrap_or(0)),
                "unmarked_writes" => this.unmarked_writes = value.parse().unwrap_or(0),
                "refused_writes" => this.refused_writes = value.parse().unwrap_or(0),
                "synchronous" => this.replication = value.parse().ok(),
                _ => {}
            }
        }
        this
    }

    /// A client from before the header, or one without a library, is named by its address.
    fn of<T>(request: &tonic::Request<T>, kind: &str) -> Self {
        if let Some(form) = request.metadata().get(header::PROCESS) {
            return Self::read(form.as_bytes());
        }
        let mut this = Self::default();
        (this.identity.group.kind, this.identity.group.name) =
            (kind.to_owned(), describe_client(request));
        this
    }
}

/// Keeps a process listed while its session lasts.
pub(crate) struct Presence(Processes, Identity);

impl Drop for Presence {
    fn drop(&mut self) {
        let processes = &mut self.0.0.lock().processes;
        match processes.get_mut(&self.1) {
            Some(contact) if contact.sessions > 1 => contact.sessions -= 1,
            _ => drop(processes.remove(&self.1)),
        }
    }
}

impl Processes {
    pub(crate) fn note_call(&self, headers: &HeaderMap) {
        if let Some(form) = headers.get(header::PROCESS) {
            self.note(Description::read(form.as_bytes()), 0);
        }
    }

    /// Lists whoever begins a transaction, even without the header.
    pub(crate) fn note_begin<T>(&self, request: &tonic::Request<T>) {
        if !request.metadata().contains_key(header::PROCESS) {
            self.note(Description::of(request, SERVICE), 0);
        }
    }

    pub(crate) fn note_session<T>(&self, request: &tonic::Request<T>, kind: &str) -> Presence {
        let description = Description::of(request, kind);
        let presence = Presence(self.clone(), description.identity.clone());
        self.note(description, 1);
        presence
    }

    /// Follows an agent's accepted report about this database.
    pub(crate) fn note_replication<T>(&self, request: &tonic::Request<T>, resource: &str) {
        if let Some(is_synchronous) = Description::of(request, "").replication {
            let (replication, now) = (&mut self.0.lock().replication, clock::now());
            if replication.len() >= MAX_PROCESSES {
                replication.retain(|_, (_, at)| now < *at + SIGHTING_KEPT);
            }
            if replication.len() < MAX_PROCESSES {
                replication.insert(resource.to_owned(), (is_synchronous, now));
            }
        }
    }

    fn note(&self, description: Description, sessions: u32) {
        if description.identity.group.kind == "command" {
            return;
        }
        let (mut known, now) = (self.0.lock(), clock::now());
        if !known.processes.contains_key(&description.identity) {
            known.make_room(&description, now);
            if known.processes.len() >= MAX_PROCESSES {
                return;
            }
        }
        let earlier = known.processes.get(&description.identity);
        // What a process has refused before its first contact with this leader may be long ago.
        let news = |it: &Contact| description.refused_writes.saturating_sub(it.refused_writes);
        let newly_refused = earlier.map_or(0, news);
        let contact = Contact {
            latest: now,
            sessions: sessions + earlier.map_or(0, |it| it.sessions),
            unmarked_writes: description.unmarked_writes,
            refused_writes: description.refused_writes,
        };
        known.processes.insert(description.identity, contact);
        known.refused_writes = known.refused_writes.saturating_add(newly_refused);
    }

    /// The unmarked writes that proxies and agents have refused while this daemon has known them.
    pub(crate) fn refused_writes(&self) -> u64 {
        self.0.lock().refused_writes
    }

    pub(crate) fn list(&self) -> ProcessList {
        let (mut known, now) = (self.0.lock(), clock::now());
        known.forget_silent(now);
        let mut groups: BTreeMap<&Group, Vec<(&String, &Contact)>> = BTreeMap::new();
        for (Identity { group, host, .. }, contact) in &known.processes {
            groups.entry(group).or_default().push((host, contact));
        }
        let databases = known.replication.iter();
        ProcessList {
            processes: Vec::from_iter(groups.iter().map(|(group, all)| summary(group, all, now))),
            databases: Vec::from_iter(databases.map(|(name, (synchronous, _))| {
                DatabaseReplication {
                    resource: name.clone(),
                    synchronous: *synchronous,
                }
            })),
        }
    }
}

impl Identity {
    /// In containers, processes of the same name on other hosts are often other services.
    fn namesakes(&self) -> [&str; 3] {
        [&self.group.library, &self.group.name, &self.host]
    }
}

// A package does not say when it stops. If one is forgotten too early, its next call lists it again.
impl Known {
    /// A new process replaces one namesake that has not called since it started.
    fn make_room(&mut self, new: &Description, now: Instant) {
        let idle = || self.processes.iter().filter(|(_, it)| it.sessions == 0);
        let replaced = idle()
            .filter(|(old, _)| old.namesakes() == new.identity.namesakes())
            .filter(|(old, it)| !old.group.version.is_empty() && now - it.latest > new.uptime)
            .min_by_key(|(old, it)| (old.group.safety != new.identity.group.safety, it.latest));
        let is_full = self.processes.len() >= MAX_PROCESSES;
        let oldest = || idle().min_by_key(|(_, it)| it.latest).filter(|_| is_full);
        if let Some(gone) = replaced.or_else(oldest).map(|(old, _)| old.clone()) {
            self.processes.remove(&gone);
        }
    }

    fn forget_silent(&mut self, now: Instant) {
        let mut latest_calls = BTreeMap::new();
        for (identity, contact) in &self.processes {
            let key = identity.namesakes().map(str::to_owned);
            let latest = latest_calls.entry(key).or_insert(contact.latest);
            *latest = contact.latest.max(*latest);
        }
        self.processes.retain(|identity, contact| {
            let kept = match identity.group.kind.as_str() {
                _ if identity.group.version.is_empty() => REPLICA_KEPT,
                SERVICE => PROCESS_KEPT,
                _ => SIGHTING_KEPT,
            };
            let of_namesakes = latest_calls[&identity.namesakes().map(str::to_owned)];
            let is_silent =
                now > contact.latest + kept || of_namesakes > contact.latest + REPLICA_KEPT;
            contact.sessions > 0 || !is_silent
        });
        self.replication
            .retain(|_, (_, at)| now < *at + SIGHTING_KEPT);
    }
}

fn summary(group: &Group, all: &[(&String, &Contact)], now: Instant) -> ProcessGroup {
    let hosts = BTreeSet::from_iter(all.iter().map(|(host, _)| *host));
    let hosts = hosts.into_iter().filter(|host| !host.is_empty());
    let contacts = || all.iter().map(|(_, contact)| contact);
    let silence = |it: &&Contact| millis(now - it.latest) * u64::from(it.sessions == 0);
    let group = group.clone();
    ProcessGroup {
        kind: group.kind,
        name: group.name,
        library: group.library,
        version: group.version,
        mode: group.mode,
        safety: group.safety,
        opted_out: Vec::from_iter(group.opted_out.split_terminator(',').map(str::to_owned)),
        count: u32::try_from(all.len()).unwrap_or(u32::MAX),
        hosts: hosts.take(SHOWN_HOSTS).cloned().collect(),
        unmarked_writes: contacts().fold(0, |sum, it| sum.saturating_add(it.unmarked_writes)),
        refused_writes: contacts().fold(0, |sum, it| sum.saturating_add(it.refused_writes)),
        silent_ms: contacts().map(silence).min().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn call(processes: &Processes, form: &str) {
        let form = format!("library=python&version=1&name=shop&{form}");
        processes.note(Description::read(form.as_bytes()), 0);
    }

    fn levels(processes: &Processes) -> Vec<(u32, u32)> {
        let groups = processes.list().processes;
        groups.iter().map(|it| (it.safety, it.count)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn process_is_listed_until_a_namesake_has_replaced_it() {
        let processes = Processes::default();
        call(&processes, "pid=1&safety=0&uptime_ms=9000");
        advance(Duration::from_secs(10)).await;
        call(&processes, "pid=2&safety=1&uptime_ms=60000");
        assert_eq!(
            levels(&processes),
            [(0, 1), (1, 1)],
            "they ran side by side"
        );
        call(&processes, "pid=3&safety=1&uptime_ms=1000");
        assert_eq!(levels(&processes), [(1, 2)]);
        call(&processes, "pid=1&safety=0&uptime_ms=19000");
        assert_eq!(levels(&processes), [(0, 1), (1, 2)], "it was only idle");
        advance(PROCESS_KEPT / 2).await;
        assert_eq!(levels(&processes), [(0, 1), (1, 2)], "all are idle");
        call(&processes, "pid=3&safety=1&uptime_ms=99999999");
        assert_eq!(levels(&processes), [(1, 1)]);
        advance(PROCESS_KEPT * 2).await;
        assert_eq!(levels(&processes), []);
    }

    #[tokio::test(start_paused = true)]
    async fn only_refusals_since_the_first_contact_count_for_the_alert() {
        let processes = Processes::default();
        for (form, expected) in [
            ("pid=1&refused_writes=300", 0),
            ("pid=1&refused_writes=302", 2),
            ("pid=1&refused_writes=302", 2),
            // A container has restarted, with the same process id.
            ("pid=1&refused_writes=0", 2),
            ("pid=1&refused_writes=1", 3),
        ] {
            call(&processes, form);
            assert_eq!(processes.refused_writes(), expected, "{form}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn restarts_of_one_replica_do_not_hide_the_other() {
        let processes = Processes::default();
        call(&processes, "pid=1&safety=0");
        call(&processes, "pid=2&safety=0");
        for pid in [3, 4] {
            advance(Duration::from_secs(10)).await;
            call(&processes, &format!("pid={pid}&safety=1&uptime_ms=1000"));
            assert_eq!(levels(&processes), [(0, 1), (1, 1)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn namesake_on_another_host_replaces_nothing() {
        let processes = Processes::default();
        call(&processes, "host=orders&safety=0");
        advance(REPLICA_KEPT * 2).await;
        call(&processes, "host=stock&safety=1");
        assert_eq!(levels(&processes), [(0, 1), (1, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded_and_a_session_is_kept_until_it_ends() {
        let processes = Processes::default();
        let presence = processes.note_session(
            &{
                let mut request = tonic::Request::new(());
                let form = "kind=agent&version=1&safety=1".parse().expect("ASCII");
                request.metadata_mut().insert(header::PROCESS, form);
                request
            },
            "agent",
        );
        for pid in 1..MAX_PROCESSES {
            let form = format!("library=python&version=1&name=shop&pid={pid}");
            let contact = Contact {
                latest: clock::now(),
                sessions: 0,
                unmarked_writes: 0,
                refused_writes: 0,
            };
            let identity = Description::read(form.as_bytes()).identity;
            processes.0.lock().processes.insert(identity, contact);
        }
        call(&processes, "pid=0");
        let others = u32::try_from(MAX_PROCESSES - 1).expect("small");
        assert_eq!(levels(&processes), [(1, 1), (0, others)]);
        advance(PROCESS_KEPT * 2).await;
        assert_eq!(levels(&processes), [(1, 1)]);
        drop(presence);
        assert_eq!(levels(&processes), []);
    }
}
