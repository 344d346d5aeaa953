package accede;

import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/** The commit hooks that follow the local transaction of one connection, and its savepoints. */
final class LocalHooks {
    private static final System.Logger LOG = System.getLogger(Hook.class.getName());
    private static final Pattern MAY_NAME_SAVEPOINT = SqlText.beginning("savepoint|rollback");
    private static final Pattern SAVEPOINT = Pattern.compile("(?i)\\b(?:(?<back>rollback\\s+(?:\\w+\\s+)?to"
            + "(?:\\s+savepoint)?)|(?<!release )savepoint)\\s+[\"`]?(?<name>[^\\s\"`;]+)");

    private record Entry(Scope scope, Hook hook) {
    }

    private final List<Entry> entries = new ArrayList<>();
    /** How many hooks precede each savepoint. One that precedes them all is not kept, so most statements are unread. */
    private final Map<Object, Integer> savepoints = new HashMap<>();
    /** The hooks without an XID whose local transaction has committed. */
    private final List<Hook> due = new ArrayList<>();
    private final List<Hook> dueAtClose = new ArrayList<>();
    /** Whether a statement may have committed writes of the local transaction, so that a rollback proves nothing. */
    private boolean mayHaveCommitted;

    /** Returns null in any doubt, because a lost hook is worse than one that runs after a local rollback. */
    static LocalHooks ofWritingTransaction(Scope scope) {
        Set<Checkout> unflushed = EnclosingWrites.holdingBackWrites(OrmSessions.all()).collect(Collectors.toSet());
        Set<Checkout> open = new HashSet<>(EnclosingWrites.openInThread());
        open.addAll(unflushed);
        open.removeIf(checkout -> !checkout.local.origin().isInCurrentTask());
        if (open.size() != 1) {
            return null;
        }
        Checkout only = open.iterator().next();
        return !only.wrapsTest() && only.hasWrittenIn(scope, !unflushed.isEmpty()) ? only.hooks : null;
    }

    synchronized void add(Scope scope, Hook hook) {
        entries.add(new Entry(scope, hook));
    }

    synchronized boolean isEmpty() {
        return entries.isEmpty();
    }

    /** Takes a {@link java.sql.Savepoint}, or its name. */
    synchronized void noteSavepoint(Object savepoint) {
        if (!entries.isEmpty()) {
            savepoints.put(key(savepoint), entries.size());
        }
    }

    synchronized void rollBackTo(Object savepoint) {
        dropFrom(savepoints.getOrDefault(key(savepoint), 0), "its savepoint was rolled back");
    }

    private static Object key(Object savepoint) {
        return savepoint instanceof String name ? name.toLowerCase(Locale.ROOT) : savepoint;
    }

    /** Follows the savepoints of a text that has succeeded. */
    void noteStatement(String sql, SqlText text) {
        if (text.has(MAY_NAME_SAVEPOINT)) {
            for (var found = SAVEPOINT.matcher(sql); found.find();) {
                if (found.group("back") != null) {
                    rollBackTo(found.group("name"));
                } else {
                    noteSavepoint(found.group("name"));
                }
            }
        }
    }

    synchronized void notePossibleCommit() {
        mayHaveCommitted = true;
    }

    /** Called when the local transaction has ended. A hook under an XID stays with its scope after a commit. */
    synchronized void end(boolean hasCommitted) {
        if (hasCommitted || mayHaveCommitted) {
            entries.stream().filter(entry -> entry.scope.xid == null).map(Entry::hook).forEach(due::add);
            entries.clear();
        }
        mayHaveCommitted = false;
        dropFrom(0, "its local transaction did not commit");
    }

    private void dropFrom(int first, String why) {
        while (entries.size() > first) {
            Entry entry = entries.removeLast();
            if (entry.scope.withdraw(entry.hook)) {
                Hook.drop(List.of(entry.hook));
            }
            LOG.log(Level.INFO, "a commit hook was dropped, because {0}", why);
        }
        if (entries.isEmpty()) {
            savepoints.clear();
        }
    }

    /** The container may be null. The caller must hold no lock, because a hook may use the same connection. */
    void runDue(XidDataSource.Container container) {
        List<Hook> taken = take(due);
        if (taken.isEmpty()) {
            return;
        }
        Runnable all = () -> taken.forEach(Hook::runWithoutXid);
        if (container == null) {
            all.run();
        } else if (!container.runAfterCommit(all)) {
            synchronized (this) {
                dueAtClose.addAll(taken);
            }
        }
    }

    /** Called once the connection has been closed. */
    void close() {
        take(dueAtClose).forEach(Hook::runWithoutXid);
        take(due).forEach(Hook::runWithoutXid);
    }

    private synchronized List<Hook> take(List<Hook> hooks) {
        List<Hook> taken = hooks.isEmpty() ? List.of() : List.copyOf(hooks);
        hooks.clear();
        return taken;
    }
}
