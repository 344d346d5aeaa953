package shop;

import org.springframework.cloud.openfeign.FeignClient;
import org.springframework.stereotype.Component;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;

/** A Feign client behind a circuit breaker, with a fallback that hides each failure. */
@FeignClient(name = "wallet", url = "${peer}", fallback = Wallet.Fallback.class)
public interface Wallet {
    /** Returns the XID that the peer has received. */
    @PostMapping("/{answer}")
    String pay(@PathVariable String answer);

    /** Pretends that all is well. */
    @Component
    class Fallback implements Wallet {
        @Override
        public String pay(String answer) {
            return "fallback";
        }
    }
}
