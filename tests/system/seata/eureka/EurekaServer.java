import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.netflix.eureka.server.EnableEurekaServer;
import org.springframework.context.annotation.Bean;
import org.springframework.security.config.Customizer;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.web.SecurityFilterChain;

/** A standalone Eureka server that requires a login. Its arguments are Spring properties. */
@EnableAutoConfiguration
@EnableEurekaServer
public class EurekaServer {
    /** Reports when it is ready. */
    public static void main(String[] properties) {
        SpringApplication.run(EurekaServer.class, properties);
        System.out.println("> ok");
    }

    @Bean
    SecurityFilterChain login(HttpSecurity http) throws Exception {
        http.csrf(csrf -> csrf.disable()).httpBasic(Customizer.withDefaults());
        return http.authorizeHttpRequests(requests -> requests.anyRequest().authenticated()).build();
    }
}
