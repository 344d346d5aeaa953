package shop;

import feign.Retryer;
import org.springframework.cloud.openfeign.FeignClient;
import org.springframework.context.annotation.Bean;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;

/** A Feign client that retries, and has no fallback. */
@FeignClient(name = "stock", url = "${peer}", configuration = Stock.Retries.class)
public interface Stock {
    /** Returns the XID that the peer has received. */
    @PostMapping("/{answer}")
    String take(@PathVariable String answer);

    /** Tries twice. */
    class Retries {
        @Bean
        @SuppressWarnings("deprecation")
        Retryer retryer() {
            return new Retryer.Default(1, 1, 2);
        }
    }
}
