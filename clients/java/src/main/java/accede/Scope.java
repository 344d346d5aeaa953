package accede;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.UnaryOperator;

/**
 * What the threads of one transaction, or of one request in it, share. Whoever creates a scope finishes it, and then
 * passes its hooks on.
 */
final class Scope {
    /** That of code without a context, which {@link Contextless} judges. */
    static final Scope NONE = new Scope(null, null, null, null, false);
    /** Deliberately outside any transaction. */
    static final Scope LOCAL = outside(Mark.EXPLICIT, null);

    /** Why a scope without an XID may write. */
    private enum Mark {
        NONE,
        /** It is a job or an ordinary request. On a connection that bypasses the proxy, this mark has no effect. */
        IMPLIED,
        /** The application has asked for {@link XidContext#local(Work)}. */
        EXPLICIT,
    }

    /** Null outside a transaction. Such a scope keeps no work, hooks or reason. */
    final Xid xid;
    /** The id of the call that a request serves, or null. */
    final String callId;
    /** Null for the client that the environment describes. */
    final Accede client;
    /** Whether it belongs to {@link XidContext#with}, whose end says nothing about the transaction. */
    final boolean isBorrowed;
    final LateWork late = new LateWork(this);
    final DetachedTasks detached = new DetachedTasks();
    final Conflicts conflicts = new Conflicts(this);

    /** On the clock of {@link System#nanoTime}, or null if it is unknown. */
    private final Long deadline;
    private final long beganAt = System.nanoTime();
    private final Set<PendingWork> work = new LinkedHashSet<>();
    private final List<Hook> hooks = new ArrayList<>();
    private final List<Runnable> endListeners = new ArrayList<>();
    /** The calls that may write, until their responses say whether they have. */
    private final Set<Object> unansweredCalls = new HashSet<>();
    /** The transaction that a local scope has stepped out of, or null. */
    private Scope enclosing;
    private Mark mark = Mark.NONE;
    /** That of the request or job to which this scope belongs, or null. */
    private LocalWork localWork;
    /** Null unless this is a request whose caller may have lost its XID. */
    private LostRequest lostRequest;
    /** Whether this is local only by default, and its reads must not wait while its request is running. */
    private boolean mustNotWait;
    private Runnable onEndOfRequest = () -> { };
    private volatile Runnable onWrite = () -> { };
    private int writes;
    /** Whether a commit hook was registered after the scope had finished, as in a released stream. */
    private boolean hasLateCommitHook;
    /** Whether {@link #finishRequest} has counted any pending work as a write. */
    private volatile boolean hasCheckedWork;
    private volatile String errorResponse;
    private volatile List<OrmSessions.Session> changedEarlier = List.of();
    private volatile boolean isFinished;
    private volatile boolean isRequestRunning;
    private volatile String rollBackReason;
    /** Whether it is rollback-only for another reason than its request's failure. */
    private volatile boolean isMarked;
    private volatile boolean hasFailedLate;
    private volatile boolean isSafeToRepeat;

    private Scope(Xid xid, Duration timeLeft, String callId, Accede client, boolean isBorrowed) {
        this.xid = xid;
        this.deadline = timeLeft == null ? null : Long.valueOf(System.nanoTime() + timeLeft.toNanos());
        this.callId = callId;
        this.client = client;
        this.isBorrowed = isBorrowed;
        if (xid != null) {
            Contextless.noteXid();
        }
    }

    private static Scope outside(Mark mark, Accede client) {
        var scope = new Scope(null, null, null, client, false);
        scope.mark = mark;
        return scope;
    }

    /** Returns the scope of a transaction that this process has begun. */
    static Scope of(Xid xid, Duration timeLeft, Accede client) {
        var scope = new Scope(xid, timeLeft, null, client, false);
        scope.localWork = XidContext.ownScope().localWork;
        return scope;
    }

    /** Returns the scope of a job which was not called in any other scope. */
    static Scope ofJob() {
        Scope scope = outside(Mark.IMPLIED, null);
        scope.localWork = LocalWork.ofJob();
        return scope;
    }

    /** Returns the scope of a request under an XID. */
    static Scope ofRequest(Xid xid, Duration timeLeft, String callId, Accede client) {
        var scope = new Scope(xid, timeLeft, callId, client, false);
        scope.localWork = LocalWork.ofRequest();
        scope.isRequestRunning = true;
        return scope;
    }

    static Scope ofOrdinaryRequest(Accede client, boolean mustNotWait) {
        Scope scope = outside(Mark.IMPLIED, client);
        scope.localWork = LocalWork.ofRequest();
        scope.isRequestRunning = true;
        scope.mustNotWait = mustNotWait;
        return scope;
    }

    /** Returns the scope of a request whose writes are refused, even in a job or before the process's first XID. */
    static Scope ofUnmarkedRequest() {
        Scope scope = outside(Mark.NONE, null);
        scope.localWork = LocalWork.ofRequest();
        return scope;
    }

    /** Returns the unmarked scope of a request whose caller may have lost its XID. */
    static Scope ofLostRequest(boolean mayWrite) {
        Scope scope = ofUnmarkedRequest();
        scope.lostRequest = new LostRequest();
        if (mayWrite) {
            scope.onEndOfRequest = Contextless.noteLostRequest();
        }
        return scope;
    }

    static Scope borrowing(Xid xid, Accede client) {
        return new Scope(xid, null, null, client, true);
    }

    Optional<Duration> timeLeft() {
        return Optional.ofNullable(deadline).map(end -> Duration.ofNanos(end - System.nanoTime()));
    }

    /** Returns the scope for {@link XidContext#local} inside this one. */
    Scope local() {
        if (isExplicitlyLocal()) {
            return this;
        }
        Scope scope = outside(Mark.EXPLICIT, null);
        scope.enclosing = xid == null ? null : this;
        scope.localWork = localWork;
        return scope;
    }

    /** Returns null outside a request and a job. */
    LocalWork localWork() {
        return localWork;
    }

    Optional<LostRequest> lostRequest() {
        return Optional.ofNullable(lostRequest);
    }

    /** Whether the responses to its calls can change what becomes of it. */
    boolean heedsResponses() {
        return xid != null || lostRequest != null;
    }

    /** Whether reads may wait for undecided writers. Inside a transaction, local ones would wait for their own XID. */
    boolean readsWait() {
        return enclosing == null ? !mustNotWait || !isRequestRunning : enclosing.isOver();
    }

    /** Whether the current thread makes ordinary writes in this scope. */
    boolean isLocal() {
        return this == NONE ? Contextless.isOrdinary() || BackgroundJobs.isRunning() : mark != Mark.NONE;
    }

    boolean isExplicitlyLocal() {
        return mark == Mark.EXPLICIT;
    }

    /** Whether a transaction's block or request has ended completely, so that what remains is {@link LateWork}. */
    boolean isOver() {
        return isFinished && !isRequestRunning;
    }

    /** Whether a request under an XID is still being handled, even if its response has been released. */
    boolean isServingTransaction() {
        return xid != null && isRequestRunning;
    }

    /** Whether work that starts now belongs to this scope's transaction, or is too late for it but must not escape. */
    boolean isJoinable() {
        return xid != null && (!isFinished || isRequestRunning);
    }

    /** Whether this open scope serves a transaction that was begun elsewhere. */
    boolean isCalled() {
        return Transaction.scopeOf(xid) != this;
    }

    void endRequest() {
        isRequestRunning = false;
        onEndOfRequest.run();
        lostRequest().ifPresent(LostRequest::end);
    }

    /** Whether its code is done. Writes are then refused, because they would come too late for the decision. */
    boolean isFinished() {
        return isFinished;
    }

    /** Returns null unless the scope is rollback-only. */
    String rollBackReason() {
        return rollBackReason;
    }

    void rollBackOnly(String reason) {
        isMarked = xid != null;
        // Nobody else looks at a borrowed scope after its end.
        if (keepReason(reason) && isBorrowed && isFinished) {
            Accede.orDefault(client).tryRollBack(xid, reason);
        }
    }

    /** Like {@link #rollBackOnly}, for work that was lost or still pending after the response was produced. */
    void failLate(String reason) {
        if (rollBackReason == null) {
            hasFailedLate = true;
        }
        rollBackOnly(reason);
    }

    /** Whether it is rollback-only for a reason that its response cannot reflect. */
    boolean hasFailedLate() {
        return hasFailedLate;
    }

    /** The request has failed. Unlike {@link #rollBackOnly}, that does not count if it {@link #mayBeRepeated}. */
    void noteFailure(String reason) {
        keepReason(reason);
    }

    boolean isMarked() {
        return isMarked;
    }

    void noteSafeToRepeat() {
        isSafeToRepeat = true;
    }

    boolean isSafeToRepeat() {
        return isSafeToRepeat;
    }

    /** Whether the request's failure leaves the transaction alone, whatever it has written. */
    boolean mayBeRepeated() {
        return isSafeToRepeat && !isMarked;
    }

    /**
     * Whether the request is over, and is known to have left nothing that a repeat of its call would add to. A repeat
     * would also hide that it was rollback-only, if its response was lost.
     */
    synchronized boolean isHarmlessToRepeat() {
        return hasCheckedWork && isOver() && !isMarked && (isSafeToRepeat || !hasWritten() && !hasLateCommitHook);
    }

    private synchronized boolean keepReason(String reason) {
        boolean isFirst = xid != null && rollBackReason == null;
        if (isFirst) {
            rollBackReason = reason;
        }
        return isFirst;
    }

    /** A streaming response must not look complete after a refusal, whatever handles that error. */
    void noteRefusal(String subject) {
        if (!isBorrowed) {
            rollBackOnly(subject + " was refused, because the response had already been released");
        }
    }

    /** Whether this scope has, or may have, added something to its transaction that a commit would keep. */
    synchronized boolean hasWritten() {
        return writes > 0 || !unansweredCalls.isEmpty();
    }

    /** Returns a number that grows whenever a running scope may have written. */
    synchronized long countWrites() {
        return writes + unansweredCalls.size() + hooks.stream().filter(Hook::awaitsCommit).count();
    }

    void noteWrite() {
        synchronized (this) {
            writes++;
        }
        onWrite.run();
    }

    /** The listener must not block. It does not hear of commit hooks. */
    void onWrite(Runnable listener) {
        onWrite = listener;
    }

    /** Takes the error with which this scope's code responds, such as "the status 402", or null after a success. */
    void noteErrorResponse(String error) {
        if (enclosing != null) {
            enclosing.noteErrorResponse(error);
        } else if (xid != null) {
            errorResponse = error;
        }
    }

    String errorResponse() {
        return errorResponse;
    }

    /** Notes a call to another service. Returns what to tell whether it may have written, once it has a response. */
    Consumer<Boolean> noteCall(boolean isSafeMethod) {
        if (xid == null) {
            return mayHaveWritten -> { };
        }
        var call = new Object();
        if (!isSafeMethod) {
            synchronized (this) {
                unansweredCalls.add(call);
            }
            conflicts.noteProgress();
        }
        return mayHaveWritten -> noteResponse(call, mayHaveWritten);
    }

    private void noteResponse(Object call, boolean mayHaveWritten) {
        // In this order, so that the scope never looks as if it had not written.
        if (mayHaveWritten) {
            noteWrite();
        }
        synchronized (this) {
            unansweredCalls.remove(call);
        }
    }

    /** Takes the headers of a call's response. */
    void noteMarks(UnaryOperator<String> headers) {
        if (lostRequest != null && Headers.includes(headers.apply(StrictCall.ROLLBACK_ONLY_HEADER), "1")) {
            lostRequest.noteRefusal();
        }
        if (Headers.includes(headers.apply(Headers.RETRYABLE), "1")) {
            conflicts.noteInCalledService();
        }
    }

    /** Has the work checked when the scope finishes. Returns false if the scope has no XID or is finished. */
    boolean track(PendingWork item) {
        if (xid == null || !detached.admit(item)) {
            return false;
        }
        synchronized (this) {
            if (!isFinished) {
                work.add(item);
            }
            return !isFinished;
        }
    }

    /** Takes the sessions that already had changes when this scope began. */
    void noteEarlierChanges(List<OrmSessions.Session> sessions) {
        changedEarlier = sessions;
    }

    /** Returns why this finished transaction must not commit beside an older local one. */
    Optional<String> objectToEnclosingWrites() {
        return hasWritten() ? EnclosingWrites.objectToCommit(localWork, beganAt, changedEarlier) : Optional.empty();
    }

    /** Runs an action or a saga, which needs this transaction, is its pending work, and dooms it by any failure. */
    <T, E extends Exception> T runRequired(String subject, Work<T, E> code) throws E {
        PendingWork running = () -> subject + " was still running in another thread; wait for that thread";
        if (!track(running)) {
            noteRefusal(subject);
            throw new IllegalStateException(subject + " was called " + (xid == null ? "outside a transaction"
                    : "after the code of transaction " + xid + " had returned or its request had responded")
                    + ", so nothing would cancel it; call it inside one, not from the handler of another action, and"
                    + " check that this thread has not lost it");
        }
        try {
            EnclosingWrites.refuse(subject, beganAt, changedEarlier);
            Effects.note(this);
            noteWrite();
            return code.run();
        } catch (Throwable failure) {
            XidContext.rollBackOnly(this, subject + " failed: " + Transaction.describe(failure));
            throw failure;
        } finally {
            untrack(running);
        }
    }

    void untrack(PendingWork item) {
        if (xid != null) {
            synchronized (this) {
                work.remove(item);
            }
            detached.release(item);
        }
    }

    /** Returns a copy, because asking the work may take a round trip. */
    synchronized List<PendingWork> work() {
        return List.copyOf(work);
    }

    /** Finishes the scope, and returns why its transaction must not commit. */
    Optional<String> finish() {
        detached.drain();
        finishUnchecked();
        return check();
    }

    /** Makes the scope rollback-only if it has pending work, and returns why its transaction must not commit. */
    Optional<String> check() {
        if (rollBackReason == null) {
            describePending(PendingWork.class).ifPresent(this::rollBackOnly);
        }
        conflicts.check();
        return Optional.ofNullable(rollBackReason);
    }

    Optional<String> describePending(Class<? extends PendingWork> kind) {
        return work().stream().filter(kind::isInstance).map(PendingWork::describe).filter(Objects::nonNull).findFirst();
    }

    /** Finishes a called service's scope and passes its hooks on. It is safe to repeat. */
    void finishRequest(boolean isSuccess) {
        if (!isFinished) {
            // A request that is released early may go on in such a task.
            if (!isRequestRunning) {
                detached.drain();
            }
            finishUnchecked();
            describePending(PendingWork.class).ifPresent(pending -> {
                failLate(pending);
                // It may still commit after the response.
                noteWrite();
            });
            hasCheckedWork = true;
        }
        if (isSuccess) {
            conflicts.check();
        }
        if (rollBackReason != null) {
            work().forEach(PendingWork::abandon);
        }
        end();
        OutcomePoller.watch(this);
    }

    /** Finishes the scope without asking its work, for a transaction that fails anyway. */
    synchronized void finishUnchecked() {
        isFinished = true;
        // Only now, because retry withdraws the hooks of a failed attempt.
        if (hooks.stream().anyMatch(Hook::awaitsCommit)) {
            writes++;
        }
    }

    /** Keeps the listener until {@link #end}. Returns false if the scope is finished, so that it may be too late. */
    synchronized boolean whenEnded(Runnable listener) {
        return !isFinished && endListeners.add(listener);
    }

    /** Ends a finished scope, once its transaction is decided or its request is done. It is safe to repeat. */
    void end() {
        List<Runnable> listeners;
        synchronized (this) {
            listeners = List.copyOf(endListeners);
            endListeners.clear();
        }
        listeners.forEach(Runnable::run);
    }

    /** Keeps the hook until {@link #takeHooks}. Returns false if the scope is finished, so that it may be too late. */
    synchronized boolean keep(Hook hook) {
        hasLateCommitHook |= isFinished && hook.awaitsCommit();
        return !isFinished && hooks.add(hook);
    }

    /** Takes a hook back, unless it has been passed on. */
    synchronized boolean withdraw(Hook hook) {
        return hooks.removeIf(kept -> kept == hook);
    }

    synchronized List<Hook> takeHooks() {
        var taken = List.copyOf(hooks);
        hooks.clear();
        return taken;
    }
}
