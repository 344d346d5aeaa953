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
 * {@code @Transactional}, a call from the same bean bypasses it.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.METHOD, ElementType.TYPE})
public @interface GlobalTransaction {
    /** The name that operators see. The default is {@code Class.method}. */
    String name() default "";

    /** How long the transaction may stay undecided, such as {@code 30s}. It may be a {@code ${placeholder}}. */
    String timeout() default "1m";

    /** How often the method is run again after a deadlock; see {@link accede.Accede#withRetries}. */
    int retries() default 0;
}
