package accede;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;

/** Tells a framework's integration, such as the Spring Boot starter, of each {@link Accede#transaction} that fails. */
public final class TransactionObservers {
    /** Hears of the transactions of all clients in this process, in their own threads. */
    public interface Observer {
        /** Called before a transaction is begun or joined. Returns what to call if it then throws. */
        Consumer<Throwable> beginning();
    }

    private static final List<Observer> ALL = new CopyOnWriteArrayList<>();

    private TransactionObservers() {
    }

    /** Adds an observer, until {@link #remove} is called. */
    public static void add(Observer observer) {
        ALL.add(observer);
    }

    /** Removes an observer. */
    public static void remove(Observer observer) {
        ALL.remove(observer);
    }

    /**
     * Like {@link XidContext#afterCommit}, for work whose own local transaction has committed. Another one that is open
     * in this thread cannot drop it.
     */
    public static void afterGlobalCommit(Action<?> action) {
        Hook.register(XidContext.scope(), Outcome.COMMITTED, action, null);
    }

    static <T, E extends Exception> T around(Work<T, E> transaction) throws E {
        List<Consumer<Throwable>> listeners = ALL.stream().map(Observer::beginning).toList();
        try {
            return transaction.run();
        } catch (Throwable failure) {
            listeners.forEach(listener -> listener.accept(failure));
            throw failure;
        }
    }
}
