package accede;

import java.util.Collection;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;

/** The headers and the unparsed body of a request, from any HTTP server. */
public final class SignedRequest {
    final byte[] body;
    private final UnaryOperator<String> headers;

    private SignedRequest(UnaryOperator<String> headers, byte[] body) {
        this.headers = headers;
        this.body = body == null ? new byte[0] : body;
        String length = header("content-length");
        if (this.body.length == 0 && length.matches("0*[1-9][0-9]*")) {
            throw new IllegalStateException("the request's body was already read, but the signature covers the raw"
                    + " bytes; pass them before anything parses them, in Spring as @RequestBody byte[]");
        }
    }

    /**
     * Takes a lookup that ignores case, such as a servlet's {@code request::getHeader}. A null body, which Spring
     * passes for an empty one, is empty.
     */
    public static SignedRequest of(UnaryOperator<String> headers, byte[] body) {
        return new SignedRequest(headers, body);
    }

    /** Takes headers whose names have any case, and whose values are strings or collections of strings. */
    public static SignedRequest of(Map<String, ?> headers, byte[] body) {
        var found = new TreeMap<String, String>(String.CASE_INSENSITIVE_ORDER);
        headers.forEach((name, value) -> found.put(name, value instanceof Collection<?> values
                ? values.stream().map(String::valueOf).collect(Collectors.joining(" "))
                : Objects.toString(value, null)));
        return new SignedRequest(found::get, body);
    }

    /** Returns "" for a missing header. */
    String header(String name) {
        return Objects.requireNonNullElse(headers.apply(name), "");
    }
}
