import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.core.NestedExceptionUtils;

class OldSpringBootTest {
    private final SpringApplicationBuilder builder = new SpringApplicationBuilder(Application.class).properties(
            "server.address=127.0.0.1", "server.port=0", "spring.main.banner-mode=off", "logging.level.root=off");

    @EnableAutoConfiguration
    static class Application {
    }

    @Test
    void startFailsAndNamesTheSupportedVersionsAndSeatasClient() {
        var failure = assertThrows(RuntimeException.class, builder::run);
        String message = NestedExceptionUtils.getMostSpecificCause(failure).getMessage();
        assertTrue(message.matches(".*Spring Boot 3.5 and 4.* [23]\\.\\d.*Seata's client.*from-seata.md.*"), message);
    }

    @Test
    void disabledStarterLetsTheApplicationStart() {
        try (var app = builder.run("--accede.enabled=false")) {
            assertEquals(0, app.getBeanNamesForType(Accede.class).length);
        }
    }
}
