package accede;

/** The coordinator's calls, each with a field that its answer must have. */
enum Rpc {
    BEGIN("Transactions/Begin", "xid"),
    COMMIT("Transactions/Commit", "xid"),
    ROLL_BACK("Transactions/RollBack", "xid"),
    GET_OUTCOME("Transactions/GetOutcome", "xid"),
    START_SAGA("Transactions/StartSaga", "xid"),
    ADD("Actions/Add", "branch"),
    END("Actions/End", "rolled_back"),
    CLAIM("Keys/Claim", "state"),
    COMMIT_WITH_RESULT("Keys/Commit", "xid"),
    TAKE("Locks/Take", "lock"),
    RENEW("Locks/Renew", "lock"),
    RELEASE("Locks/Release", null),
    BEGIN_UNDER_LOCK("Locks/Begin", "xid"),
    CHECK_PROOF("Calls/CheckProof", "accepted"),
    START_CALL("Calls/Start", "granted"),
    RELEASE_CALL("Calls/Release", null),
    REPORT_POOL("Pools/Report", "contended");

    final String path;
    private final String field;

    Rpc(String method, String field) {
        path = "/accede.v1." + method;
        this.field = field;
    }

    /** Returns null if this is an answer to the call, and otherwise what is wrong with it. */
    String objectTo(Answer answer) {
        if ("xid".equals(field) && !answer.text(field).matches("[1-9][0-9]{0,18}")) {
            return "the response names no transaction; check the address";
        }
        if (field != null && answer.text(field).isEmpty()) {
            return "the response has no field " + field + "; check the address";
        }
        boolean decides = this == COMMIT || this == COMMIT_WITH_RESULT || this == ROLL_BACK;
        return decides && answer.outcome() == Outcome.ACTIVE ? "the transaction is not decided yet" : null;
    }
}
