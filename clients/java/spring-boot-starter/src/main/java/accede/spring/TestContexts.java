package accede.spring;

import accede.AccedeEnv;
import accede.AccedeTest;
import java.util.List;
import java.util.Map;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.TestContextAnnotationUtils;

/** Points the context of an {@link AccedeTest} at {@code accede dev}. Only Spring's test framework loads it. */
final class TestContexts implements ContextCustomizerFactory {
    @Override
    public ContextCustomizer createContextCustomizer(Class<?> type, List<ContextConfigurationAttributes> attributes) {
        AccedeTest test = TestContextAnnotationUtils.findMergedAnnotation(type, AccedeTest.class);
        return test == null ? null : new Settings(test.database(), test.mode());
    }

    /** Part of the key of a cached context, which is therefore not shared with a test that has no proxy. */
    private record Settings(String database, String mode) implements ContextCustomizer {
        @Override
        public void customizeContext(ConfigurableApplicationContext context, MergedContextConfiguration merged) {
            var env = AccedeEnv.start(database, mode);
            var environment = context.getEnvironment();
            // The application's parameters stay, so that accede.xid in the URL applies as in production.
            String url = env.jdbcUrl(environment.resolvePlaceholders("${spring.datasource.url:}"));
            environment.getPropertySources().addFirst(new MapPropertySource("accede dev", Map.of(
                    "spring.datasource.url", url, "accede.coordinator", env.coordinator(),
                    "accede.actions.url", "http://127.0.0.1/accede", "accede.actions.secret", env.secret(),
                    // The URL has the login, and the application's own may be a placeholder without a value.
                    "spring.datasource.username", "", "spring.datasource.password", "",
                    "WEBHOOK_SECRET", env.secret())));
            context.getBeanFactory().registerSingleton("accedeEnv", env);
        }
    }
}
