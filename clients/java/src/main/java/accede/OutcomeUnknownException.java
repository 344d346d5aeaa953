package accede;

/**
 * The coordinator did not confirm a decision. The transaction may have committed, so do not repeat its work. Call
 * {@link Accede#commit} to find out.
 */
public final class OutcomeUnknownException extends AccedeException {
    private static final long serialVersionUID = 1;

    private final Xid xid;

    OutcomeUnknownException(Xid xid, Exception cause) {
        super("the outcome of transaction " + xid + " is unknown: " + cause.getMessage()
                + "; it may have committed, so run `accede tx why " + xid + "` before you repeat the work", cause);
        this.xid = xid;
    }

    /** Returns the transaction's XID. */
    public Xid xid() {
        return xid;
    }
}
