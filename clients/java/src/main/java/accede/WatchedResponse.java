package accede;

import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpServletResponseWrapper;
import java.io.IOException;

/** The response to a request without an XID. It tells a transaction of an error status that its own code sets. */
final class WatchedResponse extends HttpServletResponseWrapper {
    private final Scope request;

    WatchedResponse(HttpServletResponse response, Scope request) {
        super(response);
        this.request = request;
    }

    static void noteStatus(int status) {
        XidContext.ownScope().noteErrorResponse(ErrorResponses.describe(status));
    }

    @Override
    public void setStatus(int status) {
        super.setStatus(status);
        noteStatus(status);
    }

    @Override
    public void sendError(int status) throws IOException {
        noteStatus(status);
        super.sendError(status);
    }

    @Override
    public void sendError(int status, String message) throws IOException {
        noteStatus(status);
        super.sendError(status, message);
    }

    /** Keeps the mark of a {@link LostRequest}. */
    @Override
    public void reset() {
        super.reset();
        noteStatus(SC_OK);
        request.lostRequest().filter(LostRequest::wasRefused).ifPresent(LostRequest::noteRefusal);
    }
}
