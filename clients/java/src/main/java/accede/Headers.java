package accede;

import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.Function;
import java.util.stream.Stream;

/** The headers that carry a scope to another service. */
final class Headers {
    /** A request in a transaction has only its own values of these. */
    static final List<String> NAMES =
            List.of(Xid.HEADER, Xid.SEATA_HEADER, Proofs.HEADER, Xid.DEADLINE_HEADER, StrictCall.ID_HEADER);

    /** With the value {@link #NO_CONTEXT}, it says that a strict client's thread may have lost its XID. */
    static final String CONTEXT = "x-accede-context";
    static final String NO_CONTEXT = "none";
    /** The response header with which a service confirms the XID that its request has joined. */
    static final String JOINED = "x-accede-joined";
    /** The response header that says, with 1 or 0, whether the request has added work to the transaction. */
    static final String WRITTEN = "x-accede-written";
    /** Marks a response after a conflict, so that the caller's retries apply if it rolls back. */
    static final String RETRYABLE = "x-accede-retryable";
    static final Set<String> SAFE_METHODS = Set.of("GET", "HEAD", "OPTIONS", "TRACE");
    private static final long MAX_DEADLINE_MS = 0xffff_ffffL;

    private Headers() {
    }

    static Map<String, String> write(Scope scope) {
        if (scope.xid == null) {
            return Map.of();
        }
        var headers = new HashMap<>(Map.of(Xid.HEADER, scope.xid.toString()));
        String proof = Proofs.outgoing(scope.xid, scope.client);
        if (!proof.isEmpty()) {
            headers.put(Proofs.HEADER, proof);
        }
        scope.timeLeft().ifPresent(
                left -> headers.put(Xid.DEADLINE_HEADER, Long.toString(Math.max(0, left.toMillis()))));
        return Map.copyOf(headers);
    }

    /**
     * Returns the headers of one call, which has an id under an XID. Even a GET may write, and be repeated.
     *
     * @param presentId the id that the request already has, or null. It is kept only if it is that of a call in flight,
     *     whose hook is then above this one and expects its echo
     */
    static Map<String, String> writeCall(Scope scope, String presentId) {
        if (scope.xid == null) {
            return write(scope);
        }
        var headers = new HashMap<>(write(scope));
        headers.put(StrictCall.ID_HEADER, presentId != null && StrictCall.isInFlight(scope, presentId) ? presentId
                : HexFormat.of().toHexDigits(Coordinator.RANDOM.nextLong()));
        return headers;
    }

    static Map<String, String> writeStrict(Scope scope, String presentId) {
        boolean hasNoContext = scope.xid == null && !scope.isLocal();
        return hasNoContext ? Map.of(CONTEXT, NO_CONTEXT) : writeCall(scope, presentId);
    }

    static void refuseLateCall(Scope scope, boolean isSafeMethod) {
        if (scope.isFinished() && !isSafeMethod) {
            scope.noteRefusal("a call");
            throw new IllegalStateException("it is too late for a call in the global transaction " + scope.xid
                    + ", because " + scope.late.reportRefusal("call another service"));
        }
    }

    /** Takes a header's values, separated by commas, or null. */
    static boolean includes(String values, String wanted) {
        return values != null && Stream.of(values.split(",")).map(String::strip).anyMatch(wanted::equals);
    }

    /** Takes the values of a response's {@link #WRITTEN}. */
    static boolean mayHaveWritten(boolean isSafeMethod, String written) {
        return includes(written, "1") || !isSafeMethod && !includes(written, "0");
    }

    /**
     * Returns the id that the application sees in place of its caller's. A request that it passes on is then a call of
     * its own, whose repeats still share an id.
     */
    static String onwardCallId(String callId) {
        return HexFormat.of().toHexDigits(Digests.sha256(callId).getLong());
    }

    /** Whether a handler's response is that of a service to which it has passed the request on, and which wrote. */
    static boolean passesOnAWrite(Scope scope, Function<String, Collection<String>> headers) {
        return scope.callId != null && headers.apply(WRITTEN).contains("1")
                && includes(String.join(",", headers.apply(StrictCall.ID_HEADER)), onwardCallId(scope.callId));
    }

    static boolean hasXid(Function<String, List<String>> headers) {
        return Stream.of(Xid.HEADER, Xid.SEATA_HEADER).map(headers).anyMatch(found -> !found.isEmpty());
    }

    static boolean hasNoContext(Function<String, List<String>> headers) {
        return Objects.requireNonNullElse(headers.apply(CONTEXT), List.<String>of()).contains(NO_CONTEXT);
    }

    static boolean hasLostXid(Function<String, List<String>> headers) {
        return hasNoContext(headers) && !hasXid(headers);
    }

    /** Whether a client takes the request as handled, instead of sending it again to the new URL. */
    static boolean isFinalRedirect(int status) {
        return status >= 301 && status <= 303;
    }

    static boolean isCallback(Function<String, List<String>> headers) {
        return Objects.requireNonNullElse(headers.apply("webhook-id"), List.<String>of()).stream()
                .anyMatch(Callbacks.ID.asMatchPredicate());
    }

    /** Returns null if the request has none. */
    static String readCallId(Function<String, List<String>> headers) {
        List<String> ids = Objects.requireNonNullElse(headers.apply(StrictCall.ID_HEADER), List.of());
        if (ids.stream().anyMatch(id -> !id.matches("[!-~]{1,64}") || !id.equals(ids.get(0)))) {
            throw new IllegalArgumentException(String.format("header %s: \"%.80s\" is not one call id of 1 to 64"
                    + " visible ASCII characters", StrictCall.ID_HEADER, String.join(", ", ids)));
        }
        return ids.isEmpty() ? null : ids.get(0);
    }

    /** Returns the shortest time that the request names, or null. */
    static Duration readTimeLeft(Function<String, List<String>> headers) {
        return Objects.requireNonNullElse(headers.apply(Xid.DEADLINE_HEADER), List.<String>of()).stream()
                .map(Headers::parseTimeLeft).min(Duration::compareTo).orElse(null);
    }

    private static Duration parseTimeLeft(String value) {
        String digits = value.strip();
        if (!digits.matches("0*[0-9]{1,10}") || Long.parseLong(digits) > MAX_DEADLINE_MS) {
            throw new IllegalArgumentException(String.format("header %s: \"%.40s\" is not a number of milliseconds"
                    + " between 0 and %s", Xid.DEADLINE_HEADER, value, MAX_DEADLINE_MS));
        }
        return Duration.ofMillis(Long.parseLong(digits));
    }
}
