package accede;

import java.sql.SQLException;
import java.sql.SQLTransientConnectionException;
import java.time.Duration;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/**
 * Admits fewer transactions to a pool than it has connections. A transaction that waits for a lock occupies a
 * connection, so the waiters could otherwise leave none for the lock's holder, or for other requests.
 *
 * <p>The gate's monitor guards all its state. A {@link PoolReporter} runs only while a checkout waits.
 */
final class PoolGate {
    static final int MIN_SIZE = 3;
    private static final Duration PATIENCE_WITHOUT_DEADLINE = Duration.ofMinutes(1);
    private static final long WIDEN_AFTER_NS = TimeUnit.MILLISECONDS.toNanos(250);
    private static final long STALLED_AFTER_NS = TimeUnit.SECONDS.toNanos(2);

    private final String kind;
    private final Map<Xid, Member> members = new HashMap<>();
    private final Set<Member> admitted = new HashSet<>();
    /** The oldest transaction comes first. */
    private final TreeSet<Ticket> waiting = new TreeSet<>(Comparator
            .comparingLong((Ticket ticket) -> ticket.member.xid.bits()).thenComparingLong(ticket -> ticket.number));
    private volatile int size;
    /** The limit of admitted transactions, as a multiple of {@link #base}. */
    private int widening = 1;
    private int inUse;
    private int admittedCalls;
    private long ticketsIssued;
    private boolean isReporting;
    /** This and the next are on the clock of {@link System#nanoTime}. */
    private long widenAt;
    private long stalledAt;

    PoolGate(String kind) {
        this.kind = kind;
    }

    /** Waits until the scope may take a connection. Returns what to run once that is back, which is safe to repeat. */
    Runnable enter(Scope scope, int currentSize) throws SQLException {
        size = currentSize;
        Ticket ticket = issue(scope);
        long patience = scope.timeLeft().orElse(PATIENCE_WITHOUT_DEADLINE).toNanos();
        String failure = "timed out";
        try {
            if (ticket.turn.getCount() == 0 || ticket.turn.await(patience, TimeUnit.NANOSECONDS)) {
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

    private synchronized Ticket issue(Scope scope) {
        Member member = members.computeIfAbsent(scope.xid, xid -> new Member(xid, scope.isCalled()));
        var ticket = new Ticket(member, scope, ticketsIssued++);
        boolean isNewScope = !member.tickets.containsKey(scope);
        member.tickets.computeIfAbsent(scope, key -> new HashSet<>()).add(ticket);
        if (isNewScope && !scope.whenEnded(() -> leave(member, scope))) {
            leave(member, scope);
        } else if (!tryPass(ticket)) {
            waiting.add(ticket);
            if (!isReporting) {
                restartClocks();
                PoolReporter.start(this);
                isReporting = true;
            }
        }
        return ticket;
    }

    private int base() {
        return Math.max(1, size - Math.max(2, size / 5));
    }

    private boolean isFull() {
        return admitted.size() >= base() * widening;
    }

    private boolean mayPass(Member member) {
        if (member.isHolder) {
            return true;
        }
        boolean isAdmitted = admitted.contains(member);
        // With @Transactional or open-in-view, a transaction keeps its connection while it calls a service. Unless one
        // call can always get in, two services that call each other would advance only when their gates stall.
        boolean isOnlyCall = member.isCalled && admittedCalls == (isAdmitted ? 1 : 0);
        if (isOnlyCall || member.connections > 0) {
            return inUse < size - 1;
        }
        return (isAdmitted || !isFull()) && inUse < base();
    }

    private boolean tryPass(Ticket ticket) {
        Member member = ticket.member;
        if (!mayPass(member)) {
            return false;
        }
        admit(member);
        member.connections++;
        inUse++;
        stalledAt = System.nanoTime() + STALLED_AFTER_NS;
        ticket.isCounted = true;
        ticket.turn.countDown();
        return true;
    }

    private void admit(Member member) {
        if (admitted.add(member) && member.isCalled) {
            admittedCalls++;
        }
    }

    private void passWaiters() {
        waiting.removeIf(ticket -> admitted.contains(ticket.member) && tryPass(ticket));
        waiting.removeIf(this::tryPass);
        if (admitted.isEmpty() && waiting.isEmpty()) {
            widening = 1;
        }
    }

    private synchronized void giveBack(Ticket ticket) {
        Set<Ticket> open = ticket.member.tickets.get(ticket.scope);
        if (open != null && open.remove(ticket)) {
            discard(ticket);
            passWaiters();
        }
    }

    private synchronized void leave(Member member, Scope scope) {
        member.tickets.remove(scope).forEach(this::discard);
        if (member.tickets.isEmpty()) {
            members.remove(member.xid);
            if (admitted.remove(member) && member.isCalled) {
                admittedCalls--;
            }
        }
        passWaiters();
    }

    /** A checkout that still waits then passes uncounted, like any other outside an open transaction. */
    private void discard(Ticket ticket) {
        if (ticket.isCounted) {
            ticket.member.connections--;
            inUse--;
        }
        waiting.remove(ticket);
        ticket.turn.countDown();
    }

    /** Returns null if nobody waits, and the reporter must then end. */
    synchronized PoolReporter.Report nextReport() {
        isReporting = !waiting.isEmpty();
        return !isReporting ? null : new PoolReporter.Report(waiting.first().scope.client, kind, size,
                waiting.stream().map(ticket -> ticket.member.xid).toList(),
                admitted.stream().map(member -> member.xid).toList());
    }

    /** Takes the coordinator's answer to a report. */
    synchronized void advise(List<Xid> holders, boolean isContended) {
        holders.stream().filter(members::containsKey).map(members::get).forEach(this::makeHolder);
        long now = System.nanoTime();
        if (isContended) {
            widening = 1;
            restartClocks();
        } else if (now - widenAt >= 0) {
            widenAt = now + WIDEN_AFTER_NS;
            // The admitted transactions are busy elsewhere, for example with a slow call.
            if (inUse <= base() / 2 && isFull()) {
                widening *= 2;
            }
        }
        passWaiters();
        if (now - stalledAt >= 0 && !waiting.isEmpty()) {
            // The gate itself may be part of a deadlock that the coordinator cannot see.
            makeHolder(waiting.stream().map(ticket -> ticket.member).filter(admitted::contains).findFirst()
                    .orElse(waiting.first().member));
            passWaiters();
        }
    }

    private void makeHolder(Member member) {
        member.isHolder = true;
        admit(member);
    }

    private void restartClocks() {
        widenAt = System.nanoTime() + WIDEN_AFTER_NS;
        stalledAt = System.nanoTime() + STALLED_AFTER_NS;
    }

    /** A transaction, from its first checkout until the last of its scopes that use the pool has ended. */
    private static final class Member {
        private final Xid xid;
        private final boolean isCalled;
        private final Map<Scope, Set<Ticket>> tickets = new HashMap<>();
        private int connections;
        /** Whether others wait for this transaction, so that it may use the reserve. */
        private boolean isHolder;

        Member(Xid xid, boolean isCalled) {
            this.xid = xid;
            this.isCalled = isCalled;
        }
    }

    /** One checkout, which waits or has a connection. */
    private static final class Ticket {
        private final Member member;
        private final Scope scope;
        private final long number;
        private final CountDownLatch turn = new CountDownLatch(1);
        private boolean isCounted;

        Ticket(Member member, Scope scope, long number) {
            this.member = member;
            this.scope = scope;
            this.number = number;
        }
    }
}
