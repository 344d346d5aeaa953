package office;

import java.util.List;
import org.springframework.cloud.openfeign.FeignClient;
import org.springframework.stereotype.Component;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;

/** A Feign client with a fallback. */
@FeignClient(name = "stock", url = "${peer}", fallback = Stock.Later.class)
public interface Stock {
    /** Returns the XID that the peer has received. */
    @PostMapping("/{answer}")
    String take(@PathVariable String answer);

    /** Cannot decode the peer's response. */
    @PostMapping("/201")
    List<String> list();

    /** Is blocked. */
    @PostMapping("/202")
    String limited();

    /** Calls a method that is blocked. */
    default String limitedByDefault() {
        return limited();
    }

    /** The fallback. */
    @Component
    class Later implements Stock {
        @Override
        public String take(String answer) {
            return "later";
        }

        @Override
        public List<String> list() {
            return List.of("later");
        }

        @Override
        public String limited() {
            return "later";
        }
    }
}
