package accede;

import java.sql.SQLException;

/**
 * A request whose caller may have lost its XID, so that its writes are refused. Its response must then say so, because
 * the handler may catch the error, and the caller may ignore the status.
 */
final class LostRequest {
    /** Null once the request has ended, because a container then reuses its response. */
    private Runnable mark;
    private boolean wasRefused;

    /** Whether the proxy has refused a write for lack of an XID. Its other refusals have the same SQLSTATE. */
    static boolean isRefusal(SQLException error) {
        return ProxySession.REFUSED.equals(error.getSQLState())
                && String.valueOf(error.getMessage()).contains("has no XID");
    }

    synchronized void onRefusal(Runnable markResponse) {
        mark = markResponse;
    }

    synchronized void noteRefusal() {
        wasRefused = true;
        if (mark != null) {
            mark.run();
        }
    }

    synchronized boolean wasRefused() {
        return wasRefused;
    }

    synchronized void end() {
        mark = null;
    }
}
