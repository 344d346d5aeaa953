package accede;

import java.io.Serializable;
import java.util.HexFormat;
import java.util.List;
import java.util.Optional;
import java.util.function.Function;
import java.util.regex.Pattern;

/**
 * The id of a global transaction.
 *
 * @param bits the id as a positive number
 */
public record Xid(long bits) implements Serializable {
    /** The name of the HTTP header that carries the XID. */
    public static final String HEADER = "x-accede-xid";

    /** The name of the HTTP header that carries the milliseconds left until the transaction times out. */
    public static final String DEADLINE_HEADER = "x-accede-deadline-ms";

    /** Seata's clients send this header instead. It is accepted, but never sent. */
    static final String SEATA_HEADER = "tx_xid";

    private static final Pattern HEX = Pattern.compile("[0-9a-fA-F]{16}");
    private static final Pattern SEATA = Pattern.compile("0\\.0\\.0\\.0:0:[1-9][0-9]*");

    /** Throws an {@link IllegalArgumentException} unless the number is positive. */
    public Xid {
        if (bits <= 0) {
            throw new IllegalArgumentException(bits + " is not a transaction id: expected a positive number");
        }
    }

    /**
     * Reads an XID from 16 hex digits, or from the form that Seata's clients send.
     *
     * @throws IllegalArgumentException if the text is neither
     */
    public static Xid parse(String text) {
        try {
            if (HEX.matcher(text).matches()) {
                return new Xid(Long.parseLong(text, 16));
            }
            if (SEATA.matcher(text).matches()) {
                return new Xid(Long.parseLong(text.substring(text.lastIndexOf(':') + 1)));
            }
        } catch (IllegalArgumentException outOfRange) {
            // Reported like any other text that is not an XID.
        }
        throw new IllegalArgumentException(String.format(
                "\"%.40s\" is not a transaction id: expected 16 hex digits, for example 000c1f40a2e00001", text));
    }

    /**
     * Reads the XID of a request, for a server that cannot use {@link XidFilter}. It checks the request's proof, for
     * which it may have to ask the coordinator.
     *
     * @param headers returns all values of a header, or null
     * @throws IllegalArgumentException if a value is malformed, the request names two transactions, or its proof is
     *     not accepted; respond with 400
     */
    public static Optional<Xid> fromHeaders(Function<String, List<String>> headers) {
        Optional<Xid> named = namedIn(headers);
        named.ifPresent(xid -> Proofs.check(xid, headers, null));
        return named;
    }

    /** Like {@link #fromHeaders}, but leaves the proof to the caller. */
    static Optional<Xid> namedIn(Function<String, List<String>> headers) {
        Xid found = null;
        for (String name : List.of(HEADER, SEATA_HEADER)) {
            for (String value : Optional.ofNullable(headers.apply(name)).orElse(List.of())) {
                Xid xid = parseHeader(name, value);
                if (found != null && !found.equals(xid)) {
                    throw new IllegalArgumentException("the request names two transactions, " + found + " and " + xid
                            + ": a proxy or client added a header that was already set");
                }
                found = xid;
            }
        }
        return Optional.ofNullable(found);
    }

    private static Xid parseHeader(String name, String value) {
        try {
            return parse(value.strip());
        } catch (IllegalArgumentException error) {
            throw new IllegalArgumentException("header " + name + ": " + error.getMessage()
                    + "; send the XID of the caller's transaction, or omit the header", error);
        }
    }

    /** Returns the XID as the coordinator's calls take it. */
    String decimal() {
        return Long.toString(bits);
    }

    /** Returns the XID as 16 hex digits. */
    @Override
    public String toString() {
        return HexFormat.of().toHexDigits(bits);
    }
}
