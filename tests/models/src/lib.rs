//! Models of atomic commit protocols, small enough to explore exhaustively.
//!
//! They cover two-phase commit, textbook three-phase commit, E3PC, Accede's three-phase commit,
//! held sessions, Paxos, Paxos Commit, RedLock with fencing tokens, and registrations that are
//! acknowledged before they are durable. The search must find the known flaws of the first two, and
//! the bugs planted in the others.

mod accede;
mod checks;
mod e3pc;
mod explorer;
mod held;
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
