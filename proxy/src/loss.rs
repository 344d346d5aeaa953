//! Decides whether lost writes roll their global transaction back.

use std::sync::{Once, OnceLock};

use accede_proto::checks;
use accede_proxy_wire::loss::Loss;

static HAS_ALL_CHECKS: OnceLock<bool> = OnceLock::new();

/// Makes this process's proxies act as under `ACCEDE_CHECKS=all`, unless the variable has another
/// value. Call it before they start.
pub fn default_to_all_checks() {
    HAS_ALL_CHECKS.get_or_init(|| checks::are_on() || std::env::var_os("ACCEDE_CHECKS").is_none());
}

/// Whether the global transaction must roll back. A suspected loss needs `ACCEDE_CHECKS=all`.
pub(crate) fn dooms(loss: &Loss) -> bool {
    static WARNING: Once = Once::new();
    let Loss { xid, why, .. } = loss;
    if loss.is_certain || *HAS_ALL_CHECKS.get_or_init(checks::are_on) {
        tracing::info!(%xid, why, "rolling back a global transaction");
        return true;
    }
    WARNING.call_once(|| {
        tracing::warn!(
            %xid,
            why,
            "if the application catches this error, its global transaction commits without these \
             writes; start the proxy with ACCEDE_CHECKS=all to roll it back instead. This is logged \
             only once"
        );
    });
    false
}
