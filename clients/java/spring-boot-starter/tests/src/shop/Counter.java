package shop;

import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Fails each request, and reports that with the status that the caller has chosen. */
@RestController
class Counter {
    @PostMapping("/fail/{status}")
    void fail(@PathVariable String status) {
        throw new IllegalStateException(status);
    }

    @ExceptionHandler
    ResponseEntity<String> apologize(IllegalStateException error) {
        return ResponseEntity.status(Integer.parseInt(error.getMessage())).body("sorry");
    }
}
