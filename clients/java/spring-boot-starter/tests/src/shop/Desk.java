package shop;

import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Runs a test's code in a request. */
@RestController
public class Desk {
    private volatile Runnable handler;

    /** Sets what the next request does. */
    public void next(Runnable code) {
        handler = code;
    }

    @PostMapping("/desk")
    void handle() {
        handler.run();
    }
}
