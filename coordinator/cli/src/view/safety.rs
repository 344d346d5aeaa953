//! Formats the output of `accede status --safety`, most of which `accede status` has too.

use accede_explain::{escape, safety};
use accede_proto::v1::ProcessList;
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::output::{Output, trimmed};

#[derive(Debug)]
pub(crate) struct SafetyView(ProcessList);

impl From<ProcessList> for SafetyView {
    fn from(list: ProcessList) -> Self {
        Self(list)
    }
}

impl Serialize for SafetyView {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let processes = self.0.processes.iter().map(|it| {
            json!({
                "kind": it.kind, "name": it.name, "library": it.library, "version": it.version,
                "mode": it.mode, "safety": it.safety, "count": it.count, "hosts": it.hosts,
                "opted_out": it.opted_out, "unmarked_writes": it.unmarked_writes,
                "refused_writes": it.refused_writes, "silent_ms": it.silent_ms,
                "remedy": safety::remedy(it),
            })
        });
        let replication = (self.0.databases.iter())
            .map(|it| json!({"resource": it.resource, "synchronous": it.synchronous}));
        json!({"processes": Vec::from_iter(processes), "replication": Vec::from_iter(replication)})
            .serialize(serializer)
    }
}

impl SafetyView {
    pub(crate) fn to_text(&self, output: Output) -> String {
        let mut parts = self.parts(output);
        let remedies = self.0.processes.iter().filter_map(safety::remedy);
        let remedies = Vec::from_iter(remedies.map(|text| escape::line(&text).to_string()));
        parts.push(match (self.0.processes.len(), remedies.len()) {
            (0, _) => "No process has contacted this leader yet.".to_owned(),
            (_, 0) => {
                "None of these has opted out of a safe default. A service is listed only once \
                       it has begun a transaction, or got a call in one."
                    .to_owned()
            }
            _ => remedies.join("\n"),
        });
        parts.join("\n\n")
    }

    /// The processes, the databases and the warnings about refused writes, if there are any.
    pub(super) fn parts(&self, output: Output) -> Vec<String> {
        let ProcessList {
            processes,
            databases,
        } = &self.0;
        let mut of_processes = output.table(&safety::COLUMNS);
        of_processes.add_rows(processes.iter().map(safety::row));
        let mut of_databases = output.table(&["database", "replication"]);
        of_databases.add_rows(
            databases
                .iter()
                .map(|it| [it.resource.clone(), safety::replication(it).to_owned()]),
        );
        let tables = [
            (of_processes, processes.len()),
            (of_databases, databases.len()),
        ];
        let filled = tables.iter().filter(|(_, rows)| *rows > 0);
        let refusals = processes.iter().filter_map(safety::refusals);
        let warnings = refusals.map(|text| format!("Warning: {}", escape::line(&text)));
        let tables = filled.map(|(table, _)| trimmed(table));
        tables.chain(warnings).collect()
    }
}
