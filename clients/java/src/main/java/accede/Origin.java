package accede;

import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Where a local transaction began.
 *
 * @param xid null outside a global transaction
 * @param work that of its request or job, or null
 * @param task whether the carried task that began it is still running, or null if no such task did
 * @param isIndependent whether a global transaction may commit inside it, because it began in an explicit
 *     {@code local}, or is part of another global one
 */
record Origin(Xid xid, LocalWork work, AtomicBoolean task, boolean isIndependent) {
    static final Origin UNKNOWN = new Origin(null, null, null, false);

    private static final ThreadLocal<AtomicBoolean> TASK = new ThreadLocal<>();

    static Origin here() {
        Scope own = XidContext.ownScope();
        return new Origin(own.late.effectiveScope().xid, own.localWork(), TASK.get(),
                own.isExplicitlyLocal() || own.isJoinable());
    }

    static <T, E extends Exception> T asTask(Work<T, E> code) throws E {
        AtomicBoolean outer = TASK.get();
        var isRunning = new AtomicBoolean(true);
        TASK.set(isRunning);
        try {
            return code.run();
        } finally {
            isRunning.set(false);
            TASK.set(outer);
        }
    }

    /** A thread may serve another request while a stream keeps its local transaction open. */
    boolean mayBelongTo(LocalWork other) {
        return work == null || other == null || work == other;
    }

    boolean isInRunningTask() {
        return task != null && task.get();
    }

    boolean isInCurrentTask() {
        return task == TASK.get() && mayBelongTo(XidContext.ownScope().localWork());
    }
}
