//! Models of atomic commit protocols, small enough that everything that can happen is looked at:
//! two-phase commit, the textbooks' three-phase commit, E3PC, Accede's own three-phase commit, Paxos and
//! Paxos Commit; RedLock with fencing tokens; and registrations that are answered before they are durable.
//! Known holes of the first two must be found, and bugs planted in the others.

mod accede;
mod checks;
mod e3pc;
mod explorer;
mod limits;
mod paxos;
mod redlock;
mod registration;
mod report;
mod rules;
mod skeen;
mod two_phase;

pub use accede_core::alone::alone_table;
pub use checks::{Report, explore_all};
pub use report::{docs_table, text};
pub use rules::Finding;
