package accede.spring;

import java.util.Objects;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.AutoConfigurationImportFilter;
import org.springframework.boot.autoconfigure.AutoConfigurationMetadata;
import org.springframework.context.EnvironmentAware;
import org.springframework.core.env.Environment;

/**
 * Fails the start on a Spring Boot that does not support Java 25. Most of those cannot parse the class file of the
 * auto-configuration, so this hides it from them if the starter is turned off.
 */
final class OldSpringBootRefusal implements AutoConfigurationImportFilter, EnvironmentAware {
    private static final String CONFIGURATION = "accede.spring.AccedeAutoConfiguration";
    /** Spring Boot 2 may not know its version. */
    private static final String VERSION = Objects.requireNonNullElse(SpringBootVersion.getVersion(), "2.x");
    private static final boolean IS_OLD = VERSION.matches("(2|3\\.[0-4])\\..*");

    private Environment environment;

    @Override
    public void setEnvironment(Environment environment) {
        this.environment = environment;
    }

    @Override
    public boolean[] match(String[] configurations, AutoConfigurationMetadata metadata) {
        if (IS_OLD && !"false".equalsIgnoreCase(environment.getProperty("accede.enabled"))) {
            throw new IllegalStateException("accede-spring-boot-starter supports Spring Boot 3.5 and 4, but this is "
                    + VERSION + ". Upgrade Spring Boot, or remove the starter and connect to Accede"
                    + " with Seata's client, as docs/guides/from-seata.md describes");
        }
        var isKept = new boolean[configurations.length];
        for (int at = 0; at < isKept.length; at++) {
            isKept[at] = !IS_OLD || !CONFIGURATION.equals(configurations[at]);
        }
        return isKept;
    }
}
