package kiosk;

import accede.XidContext;
import java.util.concurrent.Callable;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Configuration;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.servlet.config.annotation.WebMvcConfigurationSupport;

/** An application that configures Spring MVC by itself, so that Spring ignores each WebMvcConfigurer. */
@Configuration(proxyBeanMethods = false)
@EnableAutoConfiguration
public class Kiosk extends WebMvcConfigurationSupport {
    /** Reports each failure as a success. */
    @RestController
    static class Window {
        @PostMapping("/fail")
        void fail() {
            throw new IllegalStateException();
        }

        @PostMapping("/later")
        Callable<String> later() {
            return () -> XidContext.current().orElseThrow().toString();
        }

        @ExceptionHandler(IllegalStateException.class)
        String apologize() {
            return "sorry";
        }
    }
}
