//! Headers of requests to a coordinator, and of its answers.

/// In an answer of a member that does not lead: the address of the one that does.
pub const LEADER: &str = "accede-leader";
/// In the answer to a session: the addresses of the members that run, separated by commas.
pub const MEMBERS: &str = "accede-members";
/// In a request that only reads: [`LOCAL`] or [`LINEARIZABLE`].
pub const READ: &str = "accede-read";
/// The member that is asked answers from its own state, which may be old.
pub const LOCAL: &str = "local";
/// The answer has everything that was acknowledged before the request. This is the default.
pub const LINEARIZABLE: &str = "linearizable";
/// In the answer to a local read: how many milliseconds ago the state was current. Absent if the
/// member has not heard from a leader since its start.
pub const AGE_MS: &str = "accede-age-ms";
