package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;

/** A named lock that the current code holds. */
public final class HeldLock {
    private static final System.Logger LOG = System.getLogger(HeldLock.class.getName());
    /** Apart from the thread's scope, because it lasts through {@code local}. Tasks are handed both. */
    private static final TaskLocal<HeldLock> CURRENT = new TaskLocal<>();

    final String id;
    private final NamedLock settings;
    private final long token;
    private final HeldLock outer;
    private final long renewalNanos;
    private final CountDownLatch ended = new CountDownLatch(1);
    private final AtomicReference<String> loss = new AtomicReference<>();
    /** When the last request was sent that began a term. The coordinator counts from a later moment. */
    private volatile long termBeganAt;

    HeldLock(NamedLock settings, Answer grant, HeldLock outer, long requestedAt) {
        this.settings = settings;
        this.outer = outer;
        id = grant.text("lock");
        token = Long.parseUnsignedLong(grant.text("token"));
        renewalNanos = settings.term.toNanos() / 3;
        termBeganAt = requestedAt;
    }

    /** Returns null outside a lock. */
    static HeldLock current() {
        return CURRENT.get();
    }

    /** Sets the current thread's lock, and returns the previous one, which the caller must restore. */
    static HeldLock swap(HeldLock lock) {
        HeldLock previous = CURRENT.get();
        CURRENT.set(lock);
        return previous;
    }

    /** Returns the fencing token, which is greater than that of every earlier holder. */
    public long token() {
        return token;
    }

    /** Returns whether another holder may have the lock by now. Long work should ask, and stop. */
    public boolean isLost() {
        if (System.nanoTime() - termBeganAt > settings.term.toNanos()) {
            loss.compareAndSet(null, "it was not renewed within its term of " + settings.term.toMillis() + " ms");
        }
        if (outer != null && outer.isLost()) {
            loss.compareAndSet(null, "the enclosing lock was lost");
        }
        return loss.get() != null;
    }

    <T, E extends Exception> T hold(NamedLock.Function<T, E> code) throws E {
        T value;
        HeldLock previous = swap(this);
        try {
            // After a long wait, the time of the request says too little about that of the grant.
            if (System.nanoTime() - termBeganAt > renewalNanos) {
                renew();
            }
            requireHeld();
            OutcomePoller.daemon(this::keepRenewing, "accede-lock").start();
            value = code.apply(this);
            requireHeld();
        } finally {
            swap(previous);
            ended.countDown();
            release();
        }
        if (loss.get() != null) {
            throw new LockLostException(settings.name, loss.get());
        }
        return value;
    }

    void requireHeld() {
        if (isLost()) {
            throw new LockLostException(settings.name, loss.get());
        }
    }

    private void keepRenewing() {
        while (!isLost()) {
            long pause = Math.max(termBeganAt + renewalNanos - System.nanoTime(), renewalNanos / 10);
            try {
                if (ended.await(pause, TimeUnit.NANOSECONDS)) {
                    return;
                }
            } catch (InterruptedException stopped) {
                return;
            }
            renew();
        }
    }

    private void renew() {
        long sentAt = System.nanoTime();
        try {
            settings.client.coordinator().call(Rpc.RENEW, Map.of("lock", id), Duration.ofNanos(renewalNanos));
            termBeganAt = sentAt;
        } catch (Coordinator.Refused refused) {
            // A renewal that crosses the release is refused too.
            if (ended.getCount() > 0) {
                loss.compareAndSet(null, refused.getMessage());
            }
        } catch (IOException unreachable) {
            LOG.log(Level.DEBUG, "cannot renew the lock " + settings.name, unreachable);
        }
    }

    private void release() {
        try {
            settings.client.call(Rpc.RELEASE, Map.of("lock", id));
        } catch (IOException error) {
            if (Coordinator.isRefusal(error, "ALREADY_DECIDED")) {
                loss.compareAndSet(null, error.getMessage());
            } else {
                LOG.log(Level.WARNING, "cannot release the lock \"{0}\"; it ends with its term: {1}", settings.name,
                        error.getMessage());
            }
        }
    }
}
