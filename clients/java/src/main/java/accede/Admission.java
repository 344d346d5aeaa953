package accede;

import java.time.Duration;
import java.util.List;
import java.util.function.Function;

/** The settings of a server's middleware, which give each request its scope. The client may be null. */
record Admission(boolean isStrict, boolean isLocalByDefault, Accede client) {
    Admission(boolean isStrict) {
        this(isStrict, true, null);
    }

    Admission localByDefault(boolean isOn) {
        return new Admission(isStrict, isOn, client);
    }

    Admission with(Accede accede) {
        return new Admission(isStrict, isLocalByDefault, accede);
    }

    /** Throws an {@link IllegalArgumentException}, whose message is for the caller, if the request is refused. */
    Scope admit(Function<String, List<String>> headers, boolean isSafeMethod, boolean mayBeCallback) {
        Contextless.noteServing();
        Xid xid = Xid.namedIn(headers).orElse(null);
        if (xid != null) {
            Duration timeLeft = Headers.readTimeLeft(headers);
            String callId = Headers.readCallId(headers);
            Proofs.check(xid, headers, client);
            return Scope.ofRequest(xid, timeLeft, callId, client);
        }
        if (isStrict && !isSafeMethod) {
            if (mayBeCallback && Headers.isCallback(headers)) {
                // Only the actions' handler checks the signature, so any other route must not write as local.
                return Scope.ofUnmarkedRequest();
            }
            throw new IllegalArgumentException("this service requires a transaction, and the request has no header "
                    + Xid.HEADER + "; nothing was done. Make the call inside a transaction, with a client that sends"
                    + " the header");
        }
        if (Headers.hasNoContext(headers)) {
            return Scope.ofLostRequest(!isSafeMethod);
        }
        return isLocalByDefault ? Scope.ofOrdinaryRequest(client, isSafeMethod) : Scope.ofUnmarkedRequest();
    }

    /** Whether {@link #admit} has to wait for the coordinator. */
    static boolean mustAsk(Function<String, List<String>> headers) {
        try {
            return Xid.namedIn(headers).filter(xid -> !Proofs.isProved(xid, headers)).isPresent();
        } catch (IllegalArgumentException malformed) {
            return false;
        }
    }

    /** Returns the scope of the container's work around a request, such as its error page, which joins nothing. */
    Scope around(Function<String, List<String>> headers, boolean isSafeMethod) {
        if (Headers.hasLostXid(headers)) {
            return Scope.ofLostRequest(false);
        }
        if (!isLocalByDefault || Headers.hasNoContext(headers)) {
            return Scope.ofUnmarkedRequest();
        }
        // The transaction of a request cannot be decided before its response, so reads must not wait for it.
        return Scope.ofOrdinaryRequest(client, isSafeMethod || Headers.hasXid(headers));
    }

    /** Returns the text that replaces a successful response. */
    static String objection(Scope scope, String reason) {
        return "transaction " + scope.xid + " must roll back: " + reason;
    }

    static String failedAfterResponse(Throwable failure) {
        // Without the message, which the application may not mean to show to its callers.
        return "the service failed with " + failure.getClass().getName() + " after it had produced its response";
    }
}
