package accede;

/**
 * Code that returns nothing and may throw a checked exception.
 *
 * @param <E> the exception
 */
@FunctionalInterface
public interface Action<E extends Exception> {
    /** Does the work. */
    void run() throws E;

    /** Returns this action as work whose value is null. */
    default Work<Void, E> asWork() {
        return () -> {
            run();
            return null;
        };
    }
}
