//! Classifies each gRPC method by who may call it and which member handles it.

use crate::access::Right;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A session stream. A follower tells the client where the leader is.
    Session,
    /// A write. A follower forwards it to the leader.
    Change,
    /// A read. A follower forwards it to the leader, unless the client asks for a local read.
    Read,
    /// A request that every member handles locally.
    Own,
}

/// The kind of a path and the right that it requires, which is `None` for public paths. An unknown
/// method requires the highest right, and an unknown page requires `view`.
pub(crate) fn of(path: &str) -> (Kind, Option<Right>) {
    let Some((service, method)) = path
        .strip_prefix("/accede.v1.")
        .and_then(|rest| rest.split_once('/'))
    else {
        let is_probe = matches!(path, "/healthz" | "/readyz" | "/leaderz")
            || path.starts_with("/grpc.health.v1.");
        return (Kind::Own, (!is_probe).then_some(Right::View));
    };
    let reads = method.starts_with("Get") || method.starts_with("List");
    let kind = match method {
        "Session" => Kind::Session,
        "ListMembers" | "GetViewer" | "GetSettings" => Kind::Own,
        _ if reads || method == "Backup" => Kind::Read,
        _ => Kind::Change,
    };
    let right = match service {
        "Transactions" | "Actions" | "Keys" | "Locks" | "Pools" | "Sequences" => Right::Decide,
        "Calls" => Right::DecideOrServe,
        "Branches" | "HalfMessages" | "Turns" | "Undos" => Right::Serve,
        "Databases" | "Lockouts" if method == "Report" => Right::Serve,
        _ if reads => Right::View,
        _ => Right::Operate,
    };
    (kind, Some(right))
}
