package accede.spring;

import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.AutoConfigurationImportEvent;
import org.springframework.boot.autoconfigure.AutoConfigurationImportListener;
import org.springframework.context.EnvironmentAware;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;

/**
 * Fails the start on Spring Boot 2, before a missing class does. It is no auto-configuration, because Spring Boot 2.3
 * cannot parse the class file of one that was compiled for Java 17.
 */
final class SpringBoot2Refusal implements AutoConfigurationImportListener, EnvironmentAware {
    private static final boolean HAS_SPRING_6 =
            ClassUtils.isPresent("org.springframework.aot.AotDetector", SpringBoot2Refusal.class.getClassLoader());

    private Environment environment;

    @Override
    public void setEnvironment(Environment environment) {
        this.environment = environment;
    }

    @Override
    public void onAutoConfigurationImportEvent(AutoConfigurationImportEvent event) {
        if (!HAS_SPRING_6 && !"false".equalsIgnoreCase(environment.getProperty("accede.enabled"))) {
            throw new IllegalStateException("accede-spring-boot-starter supports Spring Boot 3.0 to 4, but this is "
                    + SpringBootVersion.getVersion() + ". Upgrade Spring Boot, or remove the starter and connect to"
                    + " Accede with Seata's client, as docs/guides/from-seata.md describes");
        }
    }
}
