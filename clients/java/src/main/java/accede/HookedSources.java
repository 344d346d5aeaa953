package accede;

import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import javax.sql.DataSource;

/** The pools that this process has wrapped, among which an idempotency key finds its default database. */
final class HookedSources {
    private static final Set<DataSource> OPEN = Collections.newSetFromMap(new WeakHashMap<>());
    /** Keeps a pool that was closed or collected from turning the process into one without a database. */
    private static boolean hasHadAny;

    private HookedSources() {
    }

    static synchronized void add(DataSource pool) {
        OPEN.add(pool);
        hasHadAny = true;
    }

    static synchronized void remove(DataSource pool) {
        OPEN.remove(pool);
    }

    /** Returns null in a process without a database. */
    static synchronized DataSource only(String transaction) {
        List<DataSource> open = List.copyOf(OPEN);
        if (hasHadAny && open.size() != 1) {
            throw new IllegalStateException("transaction \"" + transaction + "\" has an idempotency key, but this"
                    + " process has " + open.size() + " open XidDataSources; say where to keep its result with"
                    + " Key.database, or use Key.withoutDatabase");
        }
        return hasHadAny ? new XidDataSource(open.get(0)) : null;
    }
}
