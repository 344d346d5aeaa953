import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.spring.AccedeAutoConfiguration;
import accede.spring.StrictInterceptor;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.web.client.RestClient;

/** Where a {@code RestClient} differs from a {@code RestTemplate}: in its builder, and in how it closes responses. */
class RestClientTest {
    @Test
    void ownInterceptorChoosesTheStatusesAndAStreamMustBeRead() {
        try (var peer = new Peer(); var app = new AnnotationConfigApplicationContext()) {
            app.register(AccedeAutoConfiguration.class);
            app.registerBean(RestClient.class, () -> RestClient.builder().requestInterceptor(new StrictInterceptor(409))
                    .requestFactory(new SimpleClientHttpRequestFactory()).build());
            app.refresh();
            var rest = app.getBean(RestClient.class);
            Support.ACCEDE.transaction("allows, and ignores a short body", () -> {
                assertThrows(RuntimeException.class,
                        () -> rest.post().uri(peer.url("409")).retrieve().toBodilessEntity());
                rest.post().uri(peer.url("200")).retrieve().toBodilessEntity();
            });
            Support.assertFailsInTransaction("not read to its end",
                    () -> rest.post().uri(peer.url("events")).exchange((request, response) -> response, false));
        }
    }
}
