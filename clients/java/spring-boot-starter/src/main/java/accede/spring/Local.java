package accede.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Runs a bean's method, or all its methods, in {@link accede.XidContext#local(accede.Work)}. Its writes belong to no
 * global transaction, so they survive the rollback of its caller's. It applies outside {@code @Transactional} and
 * {@link GlobalTransaction}, and only to calls from other beans.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.METHOD, ElementType.TYPE})
public @interface Local {
}
