package payments;

import boot.Boot;
import com.fasterxml.jackson.annotation.JsonCreator;
import com.fasterxml.jackson.annotation.JsonValue;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.boot.autoconfigure.AutoConfigurationPackage;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import shop.Customer;

/** An application with actions and keys, behind Spring Security's defaults: every request needs a login. */
@SpringBootApplication(proxyBeanMethods = false)
@EnableMethodSecurity
@AutoConfigurationPackage(basePackageClasses = Customer.class)
public class Till {
    /** Spring asks for it by a type that depends on the version, so it must exist by then. */
    @Bean
    static BeanFactoryPostProcessor cents() {
        return beans -> beans.registerSingleton("mixIn", Boot.mixIn(Cents.class, CentsAsNumber.class));
    }

    private abstract static class CentsAsNumber {
        @JsonCreator
        static Cents of(long amount) {
            return Cents.of(amount);
        }

        @JsonValue
        abstract long value();
    }
}
