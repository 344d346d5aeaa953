package accede;

/**
 * Code that returns a value and may throw a checked exception.
 *
 * @param <T> the value
 * @param <E> the exception
 */
@FunctionalInterface
public interface Work<T, E extends Exception> {
    /** Does the work. */
    T run() throws E;
}
