//! Headers of the coordinator's requests and responses.

/// In a response from a member that is not the leader: the leader's address.
pub const LEADER: &str = "accede-leader";
/// In the response that opens a session: the comma-separated addresses of the running members.
pub const MEMBERS: &str = "accede-members";
/// In a read-only request: [`LOCAL`] or [`LINEARIZABLE`].
pub const READ: &str = "accede-read";
/// The contacted member responds from its own state, which may be stale.
pub const LOCAL: &str = "local";
/// The response reflects everything that was acknowledged before the request. This is the default.
pub const LINEARIZABLE: &str = "linearizable";
/// In the response to a local read: how stale the state is, in milliseconds. Absent if the member
/// has had no contact with a leader since it started.
pub const AGE_MS: &str = "accede-age-ms";
/// In a client's request: its name, its version and what it has opted out of, encoded as a form.
pub const PROCESS: &str = "accede-process";
/// In the request that opens a transaction session: the highest XID whose begin the client may have
/// sent before without an acknowledgment, in decimal, or 0.
pub const SENT_THROUGH: &str = "accede-sent-through";
