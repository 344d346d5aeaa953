package accede.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Runs a bean's method, or each method of a bean, in {@link accede.Accede#transaction}. It applies outside
 * {@code @Transactional}, so the local transaction commits first. Any exception rolls back, checked or not. As with
 * {@code @Transactional}, a call from the same bean bypasses it. Such a call fails the start.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.METHOD, ElementType.TYPE})
public @interface GlobalTransaction {
    /** As the {@link #database}, it leaves the key to the coordinator, which remembers it for ten minutes. */
    String NO_DATABASE = "none";

    /** The name that operators see, and the scope of the {@link #key}. The default is {@code Class.method}. */
    String name() default "";

    /** How long the transaction may stay undecided, such as {@code 30s}. It may be a {@code ${placeholder}}. */
    String timeout() default "1m";

    /** How often the method is run again after a conflict; see {@link accede.Accede#withRetries}. */
    int retries() default 0;

    /**
     * A SpEL expression for an {@link accede.Key idempotency key}, such as {@code #order.requestId}. If its value is
     * null, the method runs without one. Set a {@link #name}, or renaming the method forgets its keys.
     */
    String key() default "";

    /** A SpEL expression for what tells two requests with one key apart. The default is all the arguments. */
    String request() default "";

    /** The name of the data source bean that keeps a key's result for a week. The default is the primary one. */
    String database() default "";
}
