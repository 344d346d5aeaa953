package accede;

import java.util.regex.Pattern;

/**
 * Recognizes the local transactions in which Hibernate takes a block of keys from a table, as it does for
 * {@code @TableGenerator}, and by default on MySQL. Hibernate goes on using the block after a rollback, so they must
 * stay outside the global transaction.
 */
final class KeyAllocation {
    private static final String GENERATORS = "org.hibernate.id.enhanced.Table";
    private static final Pattern LOCK = Pattern.compile(" for (no key )?update");

    private boolean isRunning;

    /** Sees each statement of a connection. Its text is null if unknown. */
    boolean includes(String sql, boolean isFirst) {
        // The text only saves most walks. It cannot decide, because an application's own counter looks the same.
        boolean mayBe = isFirst ? sql != null && LOCK.matcher(sql).find() : isRunning;
        isRunning = mayBe && StackWalker.getInstance()
                .walk(frames -> frames.anyMatch(frame -> frame.getClassName().startsWith(GENERATORS)));
        return isRunning;
    }
}
