import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.Xid;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import kiosk.Kiosk;
import org.junit.jupiter.api.Test;
import org.springframework.boot.builder.SpringApplicationBuilder;
import scenarios.Service;

class OwnMvcTest {
    private static HttpResponse<String> post(String url, Xid xid) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(url)).header(Xid.HEADER, xid.toString())
                .POST(HttpRequest.BodyPublishers.noBody());
        return HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString());
    }

    @Test
    void hooksApplyBesideWebMvcConfigurationSupport() throws Exception {
        try (var app = new SpringApplicationBuilder(Kiosk.class).properties(
                "server.address=127.0.0.1", "server.port=0", "spring.main.banner-mode=off", "logging.level.root=error",
                "spring.flyway.enabled=false", "spring.liquibase.enabled=false",
                "spring.autoconfigure.exclude=" + Service.SECURITY, "spring.datasource.url=" + Customers.proxyUrl())
                .run()) {
            String url = "http://127.0.0.1:" + app.getEnvironment().getProperty("local.server.port");
            Xid xid = Support.begin();
            assertEquals(xid.toString(), post(url + "/later", xid).body());
            assertEquals(424, post(url + "/fail", xid).statusCode());
        }
    }
}
