package office;

import org.springframework.cloud.openfeign.FeignClient;
import org.springframework.cloud.openfeign.clientconfig.FeignClientConfigurer;
import org.springframework.context.annotation.Bean;
import org.springframework.web.bind.annotation.PostMapping;

/** A Feign client that does not inherit the application's configuration. */
@FeignClient(name = "prices", url = "${peer}", configuration = Prices.Alone.class)
public interface Prices {
    /** Returns the XID that the peer has received. */
    @PostMapping("/200")
    String set();

    /** Leaves out the application's beans. */
    class Alone {
        @Bean
        FeignClientConfigurer configurer() {
            return new FeignClientConfigurer() {
                @Override
                public boolean inheritParentConfiguration() {
                    return false;
                }
            };
        }
    }
}
