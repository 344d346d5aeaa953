package accede;

import accede.PoolQueue.Ticket;
import java.sql.SQLException;
import java.sql.SQLTransientConnectionException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;

/**
 * Admits fewer transactions to a pool than it has connections. A transaction that waits for a lock occupies a
 * connection, so the waiters could otherwise leave none for the lock's holder, or for other requests.
 *
 * <p>The gate's monitor guards its {@link PoolQueue}. A {@link PoolReporter} runs only while a checkout waits.
 */
final class PoolGate {
    static final int MIN_SIZE = 3;
    private static final Duration PATIENCE_WITHOUT_DEADLINE = Duration.ofMinutes(1);

    private final String kind;
    private volatile int size;
    private final PoolQueue queue = new PoolQueue(() -> size, System::nanoTime);
    private boolean isReporting;

    PoolGate(String kind) {
        this.kind = kind;
    }

    /** Waits until the scope may take a connection. Returns what to run once that is back, which is safe to repeat. */
    Runnable enter(Scope scope, int currentSize) throws SQLException {
        Ticket ticket = issue(scope, currentSize);
        long patience = scope.timeLeft().orElse(PATIENCE_WITHOUT_DEADLINE).toNanos();
        String failure = "timed out";
        try {
            if (ticket.hasPassed() || ticket.turn().await(patience, TimeUnit.NANOSECONDS)) {
                return () -> giveBack(ticket);
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            failure = "was interrupted";
        }
        giveBack(ticket);
        throw new SQLTransientConnectionException("transaction " + scope.xid + " " + failure + " while it waited for"
                + " one of the " + size + " connections of " + PoolReporter.name(kind) + "; run `accede tx why "
                + scope.xid + "`, and shorten the transactions ahead of it or enlarge the pool", "08001");
    }

    private synchronized Ticket issue(Scope scope, int currentSize) {
        size = currentSize;
        var ticket = new Ticket(scope);
        if (queue.add(ticket, scope.isCalled()) && !scope.whenEnded(() -> leave(scope))) {
            queue.endScope(scope);
        }
        queue.advance();
        if (!ticket.hasPassed() && !isReporting) {
            PoolReporter.start(this);
            isReporting = true;
        }
        return ticket;
    }

    private synchronized void giveBack(Ticket ticket) {
        queue.remove(ticket);
        queue.advance();
    }

    private synchronized void leave(Scope scope) {
        queue.endScope(scope);
        queue.advance();
    }

    /** Returns null if nobody waits, and the reporter must then end. */
    synchronized PoolReporter.Report nextReport() {
        List<Scope> waiting = queue.waiting();
        isReporting = !waiting.isEmpty();
        return !isReporting ? null : new PoolReporter.Report(waiting.get(0).client, kind, size,
                waiting.stream().map(scope -> scope.xid).toList(), queue.admitted());
    }

    /** Takes the coordinator's answer to a report. */
    synchronized void advise(List<Xid> holders, boolean isContended) {
        queue.followAdvice(holders, isContended);
        queue.advance();
    }
}
