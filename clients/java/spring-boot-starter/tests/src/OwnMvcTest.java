import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.StrictCall;
import accede.Xid;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletRequestEvent;
import jakarta.servlet.ServletRequestListener;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.Map;
import kiosk.Kiosk;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.boot.CommandLineRunner;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.Ordered;
import org.springframework.jdbc.core.JdbcTemplate;
import scenarios.Service;

class OwnMvcTest {
    private static final Customers ROWS = new Customers(1, true);
    private static ConfigurableApplicationContext app;

    /** Writes wherever the container runs code around a request that has the parameter "audit". */
    static class Audit {
        private final JdbcTemplate jdbc;

        Audit(JdbcTemplate jdbc) {
            this.jdbc = jdbc;
        }

        private void record(ServletRequest request, String place) {
            if (request.getParameter("audit") != null) {
                jdbc.update(Customers.INSERT, ROWS.email(request.getParameter("audit") + " " + place));
            }
        }

        @Bean
        FilterRegistrationBean<Filter> outermost() {
            var bean = new FilterRegistrationBean<Filter>((request, response, chain) -> {
                record(request, request.getDispatcherType().name());
                chain.doFilter(request, response);
            });
            bean.setDispatcherTypes(DispatcherType.REQUEST, DispatcherType.ERROR);
            bean.setOrder(Ordered.HIGHEST_PRECEDENCE);
            return bean;
        }

        @Bean
        ServletRequestListener listener() {
            return new ServletRequestListener() {
                @Override
                public void requestInitialized(ServletRequestEvent event) {
                    record(event.getServletRequest(), "listener");
                }
            };
        }

        @Bean
        CommandLineRunner runnerMayHaveAnotherServiceWrite() {
            return arguments -> assertEquals(Map.of(), StrictCall.headers("POST"));
        }
    }

    @BeforeAll
    static void start() throws Exception {
        // As in production, where no fixture is on the stack.
        app = Support.inNewThread(new SpringApplicationBuilder(Kiosk.class, Audit.class).properties(
                "server.address=127.0.0.1", "server.port=0", "spring.main.banner-mode=off", "logging.level.root=off",
                "spring.flyway.enabled=false", "spring.liquibase.enabled=false", "spring.autoconfigure.exclude="
                        + Service.SECURITY, "spring.datasource.url=" + Customers.proxyUrl())::run);
    }

    @AfterAll
    static void stop() {
        app.close();
    }

    private static HttpResponse<String> post(String path, String header, Object value) throws Exception {
        var url = URI.create("http://127.0.0.1:" + app.getEnvironment().getProperty("local.server.port") + path);
        var request = HttpRequest.newBuilder(url).header(header, value.toString())
                .POST(HttpRequest.BodyPublishers.noBody());
        return HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString());
    }

    @Test
    void hooksApplyBesideWebMvcConfigurationSupport() throws Exception {
        Xid xid = Support.begin();
        assertEquals(xid.toString(), post("/later", Xid.HEADER, xid).body());
        assertEquals(424, post("/fail", Xid.HEADER, xid).statusCode());
    }

    @Test
    void workAroundARequestIsAJobUnlessItsCallerHasLostItsXid() throws Exception {
        assertEquals(404, post("/missing?audit=plain", "accept", "*/*").statusCode());
        assertEquals(404, post("/missing?audit=joined", Xid.HEADER, Support.begin()).statusCode());
        assertEquals(500, post("/missing?audit=lost", "x-accede-context", "none").statusCode());
        ROWS.expect("plain listener", "plain REQUEST", "plain ERROR", "joined listener", "joined REQUEST",
                "joined ERROR", "lost listener");
    }
}
