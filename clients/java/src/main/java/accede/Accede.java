package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.function.Predicate;

/** Begins and ends global transactions. It is thread-safe; create one and share it. */
public final class Accede {
    private static final System.Logger LOG = System.getLogger(Accede.class.getName());
    private static final Duration DEFAULT_TIMEOUT = Duration.ofMinutes(1);
    private static final Duration BEGIN_PATIENCE = Duration.ofSeconds(5);
    /** Short, because the transaction rolls back at its timeout anyway. */
    private static final Duration ROLL_BACK_PATIENCE = Duration.ofSeconds(5);
    /** The coordinator keeps no more bytes than this. */
    private static final int MAX_REASON_LENGTH = 512;
    private static final String STILL_OPEN = "a local transaction that wrote or failed in it was still open at its end;"
            + " begin and commit it inside the lambda, and do not call transaction inside @Transactional";

    /** Set by the JDBC wrapper, so that a service without a database needs no driver. */
    private static volatile Predicate<Xid> hasOpenWrite = xid -> false;

    private final Coordinator coordinator;
    private final Duration commitTimeout;

    private Accede(Coordinator coordinator, Duration commitTimeout) {
        this.coordinator = coordinator;
        this.commitTimeout = commitTimeout;
    }

    static void checkOpenWritesWith(Predicate<Xid> check) {
        hasOpenWrite = check;
    }

    /** Returns a client with the settings in the environment. */
    public static Accede fromEnvironment() {
        return builder().build();
    }

    /** Returns a builder that starts with the settings in the environment. */
    public static Builder builder() {
        return new Builder();
    }

    /** Runs the action in a transaction with a timeout of one minute. */
    public <E extends Exception> void transaction(String name, Action<E> action) throws E {
        transaction(name, DEFAULT_TIMEOUT, action);
    }

    /** Runs the action in a transaction. */
    public <E extends Exception> void transaction(String name, Duration timeout, Action<E> action) throws E {
        transaction(name, timeout, action.asWork());
    }

    /** Runs the work in a transaction with a timeout of one minute. */
    public <T, E extends Exception> T transaction(String name, Work<T, E> work) throws E {
        return transaction(name, DEFAULT_TIMEOUT, work);
    }

    /**
     * Runs the work in a global transaction, and returns its value if that committed. Whatever the work throws rolls
     * the transaction back and reaches the caller unchanged. If the thread is already in a transaction, the work joins
     * it, and whoever began that transaction ends it.
     *
     * @param timeout how long the transaction may stay undecided before the coordinator rolls it back
     * @throws BeginException if the work did not run
     * @throws RolledBackException if the work succeeded, but the transaction rolled back
     * @throws OutcomeUnknownException if the transaction may or may not have committed
     * @throws CancellationException if the thread is interrupted when the work returns, which rolls back
     */
    public <T, E extends Exception> T transaction(String name, Duration timeout, Work<T, E> work) throws E {
        if (XidContext.current().isPresent()) {
            return work.run();
        }
        Xid xid = begin(name, timeout);
        T value;
        try {
            value = XidContext.with(xid, work);
            if (Thread.currentThread().isInterrupted()) {
                throw new CancellationException("the thread of transaction " + xid + " was interrupted");
            }
        } catch (Throwable failure) {
            rollBack(xid, Objects.requireNonNullElse(failure.getMessage(), failure.getClass().getName()));
            throw failure;
        }
        // The coordinator learns of a branch at its local commit. It would commit without this one.
        if (hasOpenWrite.test(xid)) {
            rollBack(xid, STILL_OPEN);
            throw new RolledBackException(xid, "REQUESTED", STILL_OPEN);
        }
        commit(xid);
        return value;
    }

    private Xid begin(String name, Duration timeout) {
        if (timeout.compareTo(Duration.ofMillis(1)) < 0 || timeout.compareTo(Duration.ofDays(1)) > 0) {
            throw new BeginException(name,
                    new IllegalArgumentException("the timeout " + timeout + " is not between 1 ms and 24 hours"));
        }
        try {
            // A retry may begin a second transaction. The first one then stays empty and times out.
            var request = Map.of("name", name, "timeout_ms", Long.toString(timeout.toMillis()));
            return new Xid(Long.parseLong(coordinator.call("Begin", request, BEGIN_PATIENCE).get("xid")));
        } catch (IOException error) {
            throw new BeginException(name, error);
        }
    }

    /**
     * Requests the commit of a transaction. It is safe to repeat. Use it to resolve an unknown outcome.
     *
     * @throws RolledBackException if the transaction rolled back
     * @throws OutcomeUnknownException if the transaction may or may not have committed
     */
    public void commit(Xid xid) {
        Map<String, String> outcome;
        try {
            outcome = coordinator.call("Commit", Map.of("xid", Long.toString(xid.bits())), commitTimeout);
        } catch (IOException error) {
            throw new OutcomeUnknownException(xid, error);
        }
        if (Coordinator.ROLL_BACK.equals(outcome.get("decision"))) {
            throw new RolledBackException(xid, outcome.getOrDefault("code", ""), outcome.getOrDefault("detail", ""));
        }
    }

    /** Only logs its failures, because the caller gets the exception of its own work. */
    private void rollBack(Xid xid, String reason) {
        String line = reason.substring(0, Math.min(reason.length(), MAX_REASON_LENGTH))
                .replaceAll("[\\s\\p{Cc}]+", " ").strip();
        try {
            var request = Map.of("xid", Long.toString(xid.bits()), "reason", line);
            if (Coordinator.COMMIT.equals(coordinator.call("RollBack", request, ROLL_BACK_PATIENCE).get("decision"))) {
                LOG.log(Level.ERROR, "cannot roll back transaction {0}, because another client committed it", xid);
            }
        } catch (IOException error) {
            LOG.log(Level.WARNING, "cannot confirm the rollback of transaction {0}; it rolls back at its timeout: {1}",
                    xid, error.getMessage());
        }
    }

    /** The settings of a client. Each defaults to the environment variable that its method names. */
    public static final class Builder {
        private String addresses = variable("ACCEDE_COORDINATOR").orElse("http://127.0.0.1:7700");
        private Path ca = fileVariable("ACCEDE_CLIENT_CA");
        private Path certificate = fileVariable("ACCEDE_CLIENT_CERTIFICATE");
        private Path key = fileVariable("ACCEDE_CLIENT_KEY");
        private String token = variable("ACCEDE_CLIENT_TOKEN").orElse(null);
        private Path tokenFile = fileVariable("ACCEDE_CLIENT_TOKEN_FILE");
        private Duration commitTimeout = Duration.ofSeconds(30);

        private Builder() {
        }

        private static Optional<String> variable(String name) {
            return Optional.ofNullable(System.getenv(name)).filter(value -> !value.isEmpty());
        }

        private static Path fileVariable(String name) {
            return variable(name).map(Path::of).orElse(null);
        }

        /** Sets the coordinator's addresses, separated by commas ({@code ACCEDE_COORDINATOR}). */
        public Builder coordinator(String list) {
            addresses = list;
            return this;
        }

        /** Trusts the authorities in this PEM file instead of the JVM's ({@code ACCEDE_CLIENT_CA}). */
        public Builder ca(Path file) {
            ca = file;
            return this;
        }

        /** Authenticates with these PEM files ({@code ACCEDE_CLIENT_CERTIFICATE}, {@code ACCEDE_CLIENT_KEY}). */
        public Builder certificate(Path certificateFile, Path keyFile) {
            certificate = certificateFile;
            key = keyFile;
            return this;
        }

        /** Authenticates with a bearer token ({@code ACCEDE_CLIENT_TOKEN}). */
        public Builder token(String text) {
            token = text;
            tokenFile = null;
            return this;
        }

        /** Authenticates with the token in this file, read for each call ({@code ACCEDE_CLIENT_TOKEN_FILE}). */
        public Builder tokenFile(Path file) {
            tokenFile = file;
            return this;
        }

        /**
         * Sets how long a commit is retried before its outcome counts as unknown. The default of 30 seconds covers a
         * restart of the coordinator or a leader election.
         */
        public Builder commitTimeout(Duration timeout) {
            commitTimeout = timeout;
            return this;
        }

        /**
         * Returns the client, which connects when it is first used.
         *
         * @throws IllegalArgumentException if a setting is invalid or a file cannot be read
         */
        public Accede build() {
            // Copied, so that the client does not see later changes to this builder.
            String text = token;
            Path file = tokenFile;
            try {
                Credentials.token(text, file);
                var members = Addresses.parse(addresses, text != null || file != null);
                var tls = Credentials.tls(ca, certificate, key);
                return new Accede(new Coordinator(members, () -> Credentials.token(text, file), tls), commitTimeout);
            } catch (IOException | GeneralSecurityException error) {
                throw new IllegalArgumentException(error.getMessage(), error);
            }
        }
    }
}
