//! Classifies each gRPC method by who may call it and which member handles it.

use crate::access::Right;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A stream. A follower tells the client where the leader is.
    Session,
    /// A follower passes it on to the leader.
    Change,
    /// The same, unless a local read is asked for.
    Read,
    /// Every member answers for itself.
    Own,
}

/// `None`: anybody may call it. An unknown method needs the highest right, an unknown page `view`.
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
        "Transactions" | "Locks" | "Sequences" => Right::Decide,
        "Branches" | "HalfMessages" => Right::Serve,
        _ if reads => Right::View,
        _ => Right::Operate,
    };
    (kind, Some(right))
}
