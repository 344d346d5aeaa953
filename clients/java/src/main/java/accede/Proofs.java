package accede;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.time.Duration;
import java.util.Base64;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import java.util.stream.Stream;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

/** The proofs of XIDs: keyed hashes, which an outsider cannot guess as it can an XID. */
final class Proofs {
    static final String HEADER = "x-accede-proof";

    private static final System.Logger LOG = System.getLogger(Proofs.class.getName());
    private static final String ALGORITHM = "HmacSHA256";
    private static final int PROOF_BYTES = 16;
    /** How long the coordinator may wait for a transaction's begin. */
    private static final Duration LONGEST_WAIT = Duration.ofSeconds(3);
    /** A process usually has one coordinator, but a test suite may start many. */
    private static final int MAX_KEYS = 8;
    /** In Base64, the latest first. */
    private static final AtomicReference<List<String>> KEYS = new AtomicReference<>(List.of());

    /** The coordinator has not said whether a request may join, so its sender is not at fault. */
    static final class Unchecked extends IllegalArgumentException {
        private static final long serialVersionUID = 1;

        Unchecked(Xid xid) {
            super("nothing was done, because the coordinator did not say whether the request may join transaction "
                    + xid);
        }
    }

    private Proofs() {
    }

    static void learnKey(Answer answer) {
        String key = answer.text("proof_key");
        if (!key.isEmpty()) {
            KEYS.updateAndGet(known ->
                    Stream.concat(Stream.of(key), known.stream()).distinct().limit(MAX_KEYS).toList());
        }
    }

    /** Returns the header's value. A process lacks a key only while all its XIDs have come from the application. */
    static String outgoing(Xid xid, Accede client) {
        if (KEYS.get().isEmpty()) {
            try {
                ask(client, Map.of());
            } catch (IOException | IllegalArgumentException error) {
                LOG.log(Level.WARNING, "a call in transaction {0} has no proof, and may be refused: {1}", xid,
                        error.getMessage());
            }
        }
        return String.join(",", of(xid));
    }

    /** Whether a request has proved its XID, so that {@link #check} returns at once. */
    static boolean isProved(Xid xid, Function<String, List<String>> headers) {
        List<byte[]> given = Stream.of(read(headers).split(",")).map(value -> value.strip().getBytes(UTF_8)).toList();
        return of(xid).stream().map(own -> own.getBytes(UTF_8))
                .anyMatch(own -> given.stream().anyMatch(other -> MessageDigest.isEqual(own, other)));
    }

    /** Throws an {@link IllegalArgumentException}, whose message is for the caller, unless the request may join. */
    static void check(Xid xid, Function<String, List<String>> headers, Accede client) {
        try {
            // Only the coordinator knows whether a transaction needs a proof.
            if (isProved(xid, headers) || ask(client, Map.of("xid", xid.decimal(), "proof", read(headers)))) {
                return;
            }
        } catch (IOException | IllegalArgumentException error) {
            // The error names the coordinator's address, which is not for outsiders.
            LOG.log(Level.WARNING, "cannot check the proof of a request in transaction {0}: {1}", xid,
                    error.getMessage());
            throw new Unchecked(xid);
        }
        String refusal = "the request names transaction " + xid + " without a valid " + HEADER + ", so nothing was"
                + " done; send it through Accede's client or with XidContext.outgoingHeaders(), upgrade every service"
                + " that passes it on, let gateways pass that header, and give all services the same coordinator";
        LOG.log(Level.WARNING, refusal);
        throw new IllegalArgumentException(refusal);
    }

    /** Also learns the key, which is all that an empty request asks for. */
    private static boolean ask(Accede client, Map<String, String> request) throws IOException {
        Answer answer = Accede.orDefault(client).await(Rpc.CHECK_PROOF, LONGEST_WAIT, waited -> request);
        learnKey(answer);
        return answer.is("accepted");
    }

    private static String read(Function<String, List<String>> headers) {
        return String.join(",", Objects.requireNonNullElse(headers.apply(HEADER), List.of()));
    }

    /** Returns a proof for each coordinator whose key this process has. */
    private static List<String> of(Xid xid) {
        return KEYS.get().stream().map(key -> prove(xid, key)).toList();
    }

    private static String prove(Xid xid, String key) {
        try {
            Mac mac = Mac.getInstance(ALGORITHM);
            mac.init(new SecretKeySpec(Base64.getDecoder().decode(key), ALGORITHM));
            return HexFormat.of().formatHex(mac.doFinal(xid.toString().getBytes(UTF_8)), 0, PROOF_BYTES);
        } catch (GeneralSecurityException error) {
            throw new IllegalStateException("this JVM cannot compute " + ALGORITHM, error);
        }
    }
}
