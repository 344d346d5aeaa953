package accede;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.reflect.Type;
import java.util.Objects;
import javax.sql.DataSource;

/**
 * An idempotency key: a transaction with the same name and key as one that has committed returns that one's result
 * instead of running. A rollback frees the key.
 *
 * @param <T> the transaction's result
 */
public final class Key<T> {
    private static final int MAX_BYTES = 255;

    /** Null for no key. */
    final String text;
    /** The digest of the request. */
    final String content;
    final Type resultType;
    /** Null unless it was given. */
    final DataSource database;
    final boolean isWithoutDatabase;

    private Key(String text, String content, Type resultType, DataSource database, boolean isWithoutDatabase) {
        this.text = text;
        this.content = content;
        this.resultType = resultType;
        this.database = database;
        this.isWithoutDatabase = isWithoutDatabase;
    }

    /** Returns the key of a transaction without a result. */
    public static Key<Void> of(String key, Object request) {
        return of(key, request, Void.class);
    }

    /**
     * Returns the key of a transaction whose result has this type.
     *
     * @param key 1 to 255 bytes, or null to run without a key
     * @param request what tells two requests apart, by the values of its fields
     * @throws IllegalArgumentException if the key is empty or too long, or the request is not plain data
     * @throws IllegalStateException if the request is null
     */
    public static <T> Key<T> of(String key, Object request, Class<T> result) {
        return of(key, request, (Type) result);
    }

    /** Returns the key of a transaction whose result has a generic type. */
    public static <T> Key<T> of(String key, Object request, Type result) {
        if (key == null) {
            return new Key<>(null, null, result, null, false);
        }
        if (key.isEmpty() || key.getBytes(UTF_8).length > MAX_BYTES || !UTF_8.newEncoder().canEncode(key)) {
            throw new IllegalArgumentException("an idempotency key must have 1 to " + MAX_BYTES + " bytes of UTF-8;"
                    + " pass null to run without one");
        }
        if (request == null) {
            throw new IllegalStateException("an idempotency key has no request, so a different request with the same"
                    + " key would get the first one's result; pass the values that tell two requests apart");
        }
        try {
            String content = Long.toUnsignedString(Digests.sha256(Contents.canonical(request)).getLong());
            return new Key<>(key, content, Objects.requireNonNull(result), null, false);
        } catch (IllegalArgumentException error) {
            throw new IllegalArgumentException("the request of an idempotency key cannot be compared: "
                    + error.getMessage() + "; pass as the request only the values that tell two requests apart", error);
        }
    }

    /**
     * Returns a copy whose result is kept for a week in this database, which must be an {@link XidDataSource} or lead
     * to one. The default is the one that this process has.
     */
    public Key<T> database(DataSource source) {
        return new Key<>(text, content, resultType, Objects.requireNonNull(source), false);
    }

    /**
     * Returns a copy that only the coordinator remembers, for ten minutes by default. A process without a database
     * must say so with this.
     */
    public Key<T> withoutDatabase() {
        return new Key<>(text, content, resultType, null, true);
    }
}
