package accede;

import java.io.IOException;
import java.util.Map;
import java.util.UUID;
import javax.sql.DataSource;

/**
 * One call of {@link Accede#transaction} with an idempotency key. The coordinator's claim keeps duplicates from running
 * at the same time, and the database remembers the result after the coordinator has forgotten it.
 */
final class KeyedCall<T, E extends Exception> {
    private final String name;
    private final Key<T> key;
    private final Work<T, E> work;
    private final Accede client;
    private final UUID id;
    /** Null without a database. */
    private final StoredResult stored;
    /** The result of the current attempt, once its work has returned. */
    private Payload<T> result;

    KeyedCall(String name, Key<T> key, Work<T, E> work, Accede client) {
        this.name = name;
        this.key = key;
        this.work = work;
        this.client = client;
        TestOverride test = TestOverride.current();
        var digest = Digests.sha256("accede-key\0" + name + "\0" + key.text + (test == null ? "" : test.keySalt()));
        id = new UUID(digest.getLong(), digest.getLong());
        DataSource database = key.database != null || key.isWithoutDatabase ? key.database : HookedSources.only(name);
        if (database == null && !key.isWithoutDatabase) {
            throw new IllegalStateException("transaction \"" + name + "\" has an idempotency key but no database, so a"
                    + " late duplicate would run again; pass an XidDataSource to Key.database, or accept that with"
                    + " Key.withoutDatabase");
        }
        stored = database == null ? null : new StoredResult(database, name, id, key.content);
    }

    /** Runs the transaction, which has just begun, unless the key is taken. */
    T own(Transaction transaction) throws E {
        transaction.noteKey();
        Answer claim = claim(transaction.xid);
        String state = claim.text("state");
        if (state.equals("FRESH")) {
            return transaction.run(() -> runOnce(true), () -> client.requestCommit(transaction.xid, result));
        }
        if (state.equals("DONE") && claim.text("result").isEmpty()) {
            // After an unknown outcome, somebody has called Accede.commit, which does not know the result.
            return transaction.run(this::recover);
        }
        client.tryRollBack(transaction.xid, "its idempotency key was taken");
        return switch (state) {
            case "DONE" -> read(claim.decoded("result"));
            case "OTHER_CONTENT" -> throw new KeyReusedException(name);
            default -> throw new InProgressException(name);
        };
    }

    /** Runs the work in the thread's transaction, which another one ends. */
    T join() throws E {
        if (stored == null) {
            throw new IllegalStateException("transaction \"" + name + "\" has an idempotency key and joins another,"
                    + " so only a database can remember its result; give the key one, or move the key to the outer"
                    + " transaction");
        }
        return runOnce(false);
    }

    private Answer claim(Xid xid) {
        try {
            return client.call(Rpc.CLAIM, Map.of("xid", xid.decimal(), "key", id.toString(), "content", key.content));
        } catch (IOException error) {
            client.tryRollBack(xid, "its idempotency key could not be claimed");
            throw new BeginException(name, error);
        }
    }

    private T recover() {
        String json = stored == null ? null : stored.find();
        if (json == null) {
            throw new IllegalStateException("transaction \"" + name + "\" has already committed with this idempotency"
                    + " key, but without its result; look the result up in your own data");
        }
        return read(json);
    }

    private T runOnce(boolean isOwner) throws E {
        String earlier = stored == null ? null : stored.find();
        if (earlier != null) {
            result = new Payload<>(earlier, read(earlier));
            return result.copy();
        }
        T value = work.run();
        Scope scope = XidContext.scope();
        // In held mode, the insert would wait for a local transaction that is still open.
        if (isOwner ? scope.check().isEmpty() : scope.rollBackReason() == null) {
            keep(value, scope);
        }
        return value;
    }

    private void keep(T value, Scope scope) {
        try {
            result = Payload.of(value, key.resultType, Payload.MAX_BYTES, client);
        } catch (IllegalArgumentException error) {
            scope.rollBackOnly("the result of the idempotent transaction \"" + name + "\" " + error.getMessage());
            return;
        }
        if (stored != null) {
            stored.insert(result.json());
            // The work of a joined transaction may be in a local one around it, which has yet to commit.
            scope.work().forEach(PendingWork::resultStored);
        }
    }

    private T read(String json) {
        return Payload.read(json, key.resultType, client);
    }
}
