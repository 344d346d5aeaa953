import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;

import accede.spring.AccedeAutoConfiguration;
import com.alibaba.cloud.sentinel.feign.SentinelFeign;
import com.alibaba.csp.sentinel.slots.block.flow.FlowRule;
import com.alibaba.csp.sentinel.slots.block.flow.FlowRuleManager;
import feign.Feign;
import jakarta.jms.ConnectionFactory;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import office.Office;
import office.Prices;
import office.Stock;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.health.contributor.Status;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.jms.core.JmsTemplate;
import scenarios.Service;

class OfficeTest {
    private static final String ACTUATOR_SECURITY = "org.springframework.boot.security.autoconfigure.actuate.web"
            + ".servlet.ManagementWebSecurityAutoConfiguration";
    private static final Peer PEER = new Peer();
    private static ConfigurableApplicationContext app;
    private static Stock stock;

    @BeforeAll
    static void start() {
        System.setProperty("csp.sentinel.log.dir", System.getProperty("java.io.tmpdir"));
        app = new SpringApplicationBuilder(Office.class).properties(
                "server.address=127.0.0.1", "server.port=0", "spring.main.banner-mode=off", "logging.level.root=error",
                "spring.flyway.enabled=false", "spring.liquibase.enabled=false",
                "spring.datasource.url=" + Customers.proxyUrl(), "peer=" + PEER.url(""), "feign.sentinel.enabled=true",
                "spring.autoconfigure.exclude=" + Service.SECURITY + "," + ACTUATOR_SECURITY,
                "management.endpoint.health.show-components=always",
                "management.endpoint.health.probes.enabled=true", "accede.safety=0").run();
        stock = app.getBean(Stock.class);
        FlowRuleManager.loadRules(List.of(new FlowRule("POST:" + PEER.url("202")).setCount(0)));
    }

    @AfterAll
    static void stop() {
        app.close();
        PEER.close();
    }

    @Test
    void sentinelsFallbackRollsBackWhateverMadeItRun() {
        assertEquals(SentinelFeign.Builder.class, app.getBean(Feign.Builder.class).getClass());
        Support.ACCEDE.transaction("succeeds", () -> assertEquals(Support.xid().toString(), stock.take("200")));
        Support.assertRollsBack("status 500", () -> assertEquals("later", stock.take("500")));
        Support.assertRollsBack("/302", () -> assertEquals("later", stock.take("302")));
        Support.assertRollsBack("IllegalArgumentException", () -> assertEquals("later", stock.take("203")));
        Support.assertRollsBack("no response", () -> assertEquals("later", stock.take("hang-up")));
        Support.assertRollsBack("Exception", () -> assertEquals(List.of("later"), stock.list()));
        Support.assertRollsBack("blocked", () -> assertEquals("later", stock.limited()));
        Support.assertRollsBack("blocked", () -> assertEquals("later", stock.limitedByDefault()));
        assertEquals("later", stock.limited());
    }

    @Test
    void clientWithoutTheApplicationsConfigurationSendsTheXid() {
        var prices = app.getBean(Prices.class);
        Support.ACCEDE.transaction("alone", () -> assertEquals(Support.xid().toString(), prices.set()));
    }

    @Test
    void formerPropertyTurnsNoCheckOff() {
        Support.assertRollsBack("without confirming", () -> stock.take("unjoined"));
    }

    @Test
    void listenerMayWriteAndJoinsWhereItIsCalledDirectly() throws Exception {
        try (var rows = new Customers(1, true)) {
            var jms = new JmsTemplate(app.getBean(ConnectionFactory.class));
            jms.setReceiveTimeout(60_000);
            assertNotNull(jms.sendAndReceive("customers", session -> session.createTextMessage(rows.email("heard"))));
            Support.rollBack(() -> app.getBean(Office.class).register(rows.email("undone")));
            rows.expect("heard");
        }
    }

    @Test
    void healthShowsTheCoordinatorOutsideTheProbes() throws Exception {
        Support.assertContains("\"accede\":{\"status\":\"UP\"}", health(""));
        for (String probe : List.of("/liveness", "/readiness")) {
            assertFalse(health(probe).contains("accede"));
        }
        try (var cutOff = new AnnotationConfigApplicationContext()) {
            cutOff.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test",
                    Map.of("accede.coordinator", PEER.url(""))));
            cutOff.register(AccedeAutoConfiguration.class);
            // In a test, the status would be unknown.
            Support.inNewThread(Executors.callable(cutOff::refresh));
            var health = cutOff.getBean(HealthIndicator.class).health();
            assertEquals(Status.DOWN, health.getStatus());
            Support.assertContains("the coordinator at http://127.0.0.1", health.getDetails().toString());
        }
    }

    private static String health(String group) throws Exception {
        String port = app.getEnvironment().getProperty("local.server.port");
        try (var body = URI.create("http://127.0.0.1:" + port + "/actuator/health" + group).toURL().openStream()) {
            return new String(body.readAllBytes());
        }
    }
}
