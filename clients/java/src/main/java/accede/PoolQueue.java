package accede;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.function.IntSupplier;
import java.util.function.LongSupplier;

/**
 * The rules of a {@link PoolGate}: which transaction may take a connection next. clients/testing/gate-events.txt lists
 * them, with the events that every package replays.
 *
 * <p>It does no I/O, and is not thread-safe. Call {@link #advance} after each change.
 */
final class PoolQueue {
    /** About 250 ms. Answers are counted, because time in which nobody asked says nothing about locks. */
    private static final int ANSWERS_PER_STEP = 10;
    private static final int ENDS_BEFORE_LENDING_ALL = 2;
    private static final long IDLE_NS = TimeUnit.SECONDS.toNanos(1);
    private static final long STALL_NS = TimeUnit.SECONDS.toNanos(2);

    private final IntSupplier size;
    private final LongSupplier nanoTime;
    private final Map<Xid, Member> members = new HashMap<>();
    private final Set<Member> admitted = new HashSet<>();
    /** The oldest transaction comes first. */
    private final TreeSet<Member> waiting = new TreeSet<>(Comparator.comparingLong(member -> member.xid.bits()));
    private Calm calm = new Calm();
    private int inUse;
    private int admittedCalls;
    /** Whether a transaction that keeps its connection may be waiting for another checkout. */
    private boolean needsSpare;
    private long busyAt;
    private long stalledSince;

    PoolQueue(IntSupplier size, LongSupplier nanoTime) {
        this.size = size;
        this.nanoTime = nanoTime;
        busyAt = nanoTime.getAsLong();
    }

    /** Returns whether the ticket is its scope's first, so that the caller must see to {@link #endScope}. */
    boolean add(Ticket ticket, boolean isCalled) {
        noteActivity();
        if (waiting.isEmpty()) {
            stalledSince = nanoTime.getAsLong();
        }
        Member member = members.computeIfAbsent(ticket.scope.xid, xid -> new Member(xid, isCalled));
        member.waiting.add(ticket);
        waiting.add(member);
        boolean hasOwnTransactions = admitted.size() > admittedCalls;
        needsSpare |= !member.inUse.isEmpty() || member.isCalled && hasOwnTransactions;
        return member.scopes.add(ticket.scope);
    }

    /** Forgets a ticket, whether it waits or has passed. It is safe to repeat. */
    void remove(Ticket ticket) {
        noteActivity();
        Member member = members.get(ticket.scope.xid);
        if (member != null && member.inUse.remove(ticket)) {
            inUse--;
        } else if (!ticket.hasPassed()) {
            endWait(member, ticket);
        }
    }

    /** The scope's waiters pass uncounted, like any other checkout outside an open transaction. */
    void endScope(Scope scope) {
        noteActivity();
        Member member = members.get(scope.xid);
        var tickets = new ArrayList<>(member.inUse);
        tickets.addAll(member.waiting);
        tickets.stream().filter(ticket -> ticket.scope == scope).forEach(this::remove);
        member.scopes.remove(scope);
        if (!member.scopes.isEmpty()) {
            return;
        }
        members.remove(member.xid);
        if (admitted.remove(member)) {
            admittedCalls -= member.isCalled ? 1 : 0;
            calm.ends++;
        }
    }

    /** Takes the coordinator's answer to a report. A holder's scope may have ended in the meantime. */
    void followAdvice(List<Xid> holders, boolean isContended) {
        holders.stream().filter(members::containsKey).map(members::get).forEach(this::makeHolder);
        if (isContended) {
            calm = new Calm();
            stalledSince = nanoTime.getAsLong();
            return;
        }
        calm.answers++;
        advance();
        // The admitted transactions are busy elsewhere, as in a call to another service.
        if (calm.answers % ANSWERS_PER_STEP == 0 && !waiting.isEmpty() && isFull() && inUse < usable()) {
            calm.growth *= 2;
            advance();
        }
        if (!waiting.isEmpty() && nanoTime.getAsLong() - stalledSince >= STALL_NS) {
            // They may be waiting for a waiter, in a way that the coordinator cannot see.
            makeHolder(waiting.stream().filter(admitted::contains).findFirst().orElse(waiting.first()));
        }
    }

    void advance() {
        waiting.stream().filter(admitted::contains).toList().forEach(this::serve);
        while (!waiting.isEmpty() && !isFull() && inUse < usable()) {
            serve(waiting.first());
        }
        if (admittedCalls == 0) {
            waiting.stream().filter(member -> member.isCalled).findFirst().ifPresent(this::serve);
        }
    }

    /** Returns a scope of each transaction that waits, the oldest first. */
    List<Scope> waiting() {
        return waiting.stream().map(member -> member.waiting.get(0).scope).toList();
    }

    List<Xid> admitted() {
        return admitted.stream().map(member -> member.xid).toList();
    }

    /** How many connections stay free for holders and for requests without an XID, unless they are lent. */
    private int reserve() {
        return Math.min(size.getAsInt() - 1, Math.max(2, size.getAsInt() / 5));
    }

    /** How many connections the transactions' first checkouts may occupy. */
    private int usable() {
        int steps = calm.answers / ANSWERS_PER_STEP;
        // The first lock waits of a rush may not have been reported yet, but a rush ends slowly.
        if (steps >= 2 && calm.ends >= ENDS_BEFORE_LENDING_ALL && !needsSpare) {
            return size.getAsInt();
        }
        return size.getAsInt() - (steps > 0 ? 1 : reserve());
    }

    private boolean isFull() {
        return admitted.size() >= usable() * calm.growth;
    }

    private boolean mayPass(Member member) {
        if (member.isHolder) {
            return true;
        }
        boolean isAdmitted = admitted.contains(member);
        // With @Transactional or open-in-view, a transaction keeps its connection while it calls a service. Unless one
        // call can always get in, two services that call each other would advance only when their gates stall.
        boolean isOnlyCall = member.isCalled && admittedCalls == (isAdmitted ? 1 : 0);
        if (isOnlyCall || !member.inUse.isEmpty()) {
            return inUse < Math.max(size.getAsInt() - 1, Math.min(size.getAsInt(), usable() + 1));
        }
        return inUse < usable() && (isAdmitted || !isFull());
    }

    private void serve(Member member) {
        while (!member.waiting.isEmpty() && mayPass(member)) {
            Ticket ticket = member.waiting.get(0);
            admit(member);
            member.inUse.add(ticket);
            inUse++;
            stalledSince = nanoTime.getAsLong();
            endWait(member, ticket);
        }
    }

    private void admit(Member member) {
        if (admitted.add(member) && member.isCalled) {
            admittedCalls++;
        }
    }

    private void endWait(Member member, Ticket ticket) {
        member.waiting.remove(ticket);
        if (member.waiting.isEmpty()) {
            waiting.remove(member);
        }
        ticket.turn.countDown();
    }

    private void makeHolder(Member member) {
        member.isHolder = true;
        admit(member);
    }

    /** Precedes a change. A rush that comes after a pause must find the whole reserve. */
    private void noteActivity() {
        if (!waiting.isEmpty() || Math.max(inUse, admitted.size()) > size.getAsInt() - reserve()) {
            busyAt = nanoTime.getAsLong();
        } else if (nanoTime.getAsLong() - busyAt >= IDLE_NS) {
            calm = new Calm();
        }
    }

    /** One request for a connection, until that is back in the pool. */
    record Ticket(Scope scope, CountDownLatch turn) {
        Ticket(Scope scope) {
            this(scope, new CountDownLatch(1));
        }

        boolean hasPassed() {
            return turn.getCount() == 0;
        }
    }

    /** A transaction, from its first checkout until the last of its scopes that use the pool has ended. */
    private static final class Member {
        private final Xid xid;
        /** Whether it came as a request from another service. */
        private final boolean isCalled;
        private final Set<Scope> scopes = new HashSet<>();
        private final List<Ticket> waiting = new ArrayList<>();
        private final Set<Ticket> inUse = new HashSet<>();
        /** Whether others wait for this transaction, so that it may use the reserve. */
        private boolean isHolder;

        Member(Xid xid, boolean isCalled) {
            this.xid = xid;
            this.isCalled = isCalled;
        }
    }

    /** What has happened since the gate was last idle, or heard of a lock wait. */
    private static final class Calm {
        private int answers;
        /** How many admitted transactions have ended. */
        private int ends;
        /** How many transactions are admitted for each usable connection. */
        private int growth = 1;
    }
}
