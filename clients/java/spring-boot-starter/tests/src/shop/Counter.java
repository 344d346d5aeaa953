package shop;

import accede.XidContext;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Fails each request with the status that the caller has chosen. Except for 404, a hook first counts as a write. */
@RestController
class Counter {
    @PostMapping("/fail/{status}")
    void fail(@PathVariable String status) {
        if (!status.equals("404")) {
            XidContext.afterCommit(() -> { });
        }
        throw new IllegalStateException(status);
    }

    @ExceptionHandler
    ResponseEntity<String> apologize(IllegalStateException error) {
        return ResponseEntity.status(Integer.parseInt(error.getMessage())).body("sorry");
    }
}
