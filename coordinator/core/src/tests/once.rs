//! Tests idempotency keys.

use super::*;

impl World {
    pub(super) fn claim(&mut self, xid: Xid, key: &str, content: u64) -> Reply {
        self.apply(Command::ClaimKey(ClaimKey {
            xid,
            key: key.into(),
            content,
        }))
    }

    pub(super) fn commit_with(&mut self, xid: Xid, result: &[u8]) -> Reply {
        self.apply(Command::CommitWithResult(CommitWithResult {
            xid,
            result: result.into(),
        }))
    }
}

#[test]
fn duplicate_claims_of_an_idempotency_key_get_the_stored_result_while_it_is_retained() {
    let mut w = World::new();
    let (first, second) = (w.begin(), w.begin());
    for (xid, content, claim) in [
        (first, 1, Claim::Fresh),
        (first, 1, Claim::Fresh),
        (second, 1, Claim::Running),
        (second, 2, Claim::OtherContent),
    ] {
        assert_eq!(w.claim(xid, "k", content), Reply::Claimed(claim));
    }
    for result in [b"first", b"other"] {
        assert_eq!(
            w.commit_with(first, result),
            Reply::Decided(Decision::Commit, None)
        );
    }
    assert_eq!(
        w.claim(second, "k", 1),
        Reply::Claimed(Claim::Done(b"first"[..].into()))
    );
    assert!(matches!(
        w.commit_with(second, b""),
        Reply::Refused(Rejection::Malformed(_))
    ));
    w.pass(limits::RETENTION_MS);
    w.expire_now();
    assert!(w.state.once_keys.is_empty());
}

#[test]
fn idempotency_key_is_released_only_when_the_rollback_has_finished() {
    let mut w = World::new();
    let (first, second) = (w.begin(), w.begin());
    w.claim(first, "k", 1);
    let branch = w.branch(first, "a", &["7"]);
    w.roll_back(first);
    assert_eq!(w.claim(second, "k", 1), Reply::Claimed(Claim::Running));
    w.finish(first, branch, Outcome::Finished);
    assert_eq!(w.claim(second, "k", 2), Reply::Claimed(Claim::Fresh));
}
