package accede;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Runs a JUnit Jupiter class beside {@code accede dev}. Its methods may take an {@link AccedeEnv}. With the Spring Boot
 * starter, a {@code @SpringBootTest} also gets the proxy as its data source.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.TYPE)
@ExtendWith(AccedeExtension.class)
public @interface AccedeTest {
    /**
     * The database, as {@code postgres://USER@HOST/NAME} or {@code mysql://USER@HOST/NAME}. The default is
     * {@code ACCEDE_TEST_DATABASE_URL}.
     */
    String database() default "";

    /** The proxy's mode: {@code at}, {@code held} or {@code xa}. */
    String mode() default "at";
}
