package accede.spring;

import java.util.Objects;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.AutoConfigurationImportEvent;
import org.springframework.boot.autoconfigure.AutoConfigurationImportListener;
import org.springframework.context.EnvironmentAware;
import org.springframework.core.env.Environment;

/**
 * Fails the start on a Spring Boot that does not support Java 25. It is no auto-configuration, because most of those
 * versions cannot parse the class file of one.
 */
final class OldSpringBootRefusal implements AutoConfigurationImportListener, EnvironmentAware {
    private Environment environment;

    @Override
    public void setEnvironment(Environment environment) {
        this.environment = environment;
    }

    @Override
    public void onAutoConfigurationImportEvent(AutoConfigurationImportEvent event) {
        // Spring Boot 2 may not know its version.
        String version = Objects.requireNonNullElse(SpringBootVersion.getVersion(), "2.x");
        boolean isOld = version.matches("(2|3\\.[0-4])\\..*");
        if (isOld && !"false".equalsIgnoreCase(environment.getProperty("accede.enabled"))) {
            throw new IllegalStateException("accede-spring-boot-starter supports Spring Boot 3.5 and 4, but this is "
                    + version + ". Upgrade Spring Boot, or remove the starter and connect to Accede"
                    + " with Seata's client, as docs/guides/from-seata.md describes");
        }
    }
}
