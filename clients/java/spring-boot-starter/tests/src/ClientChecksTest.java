import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.springframework.http.HttpMethod.POST;

import accede.Action;
import accede.spring.AccedeAutoConfiguration;
import accede.spring.StrictCapability;
import feign.Feign;
import feign.Param;
import feign.RequestLine;
import feign.Response;
import java.io.IOException;
import java.net.URI;
import java.util.List;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.http.client.reactive.JdkClientHttpConnector;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.reactive.function.client.WebClient;

@SuppressWarnings("removal")
class ClientChecksTest {
    interface Remote {
        @RequestLine("POST /{answer}")
        void post(@Param("answer") String answer);

        @RequestLine("POST /events")
        Response events();
    }

    @Test
    void templateStaysStrictAfterAnotherBeanHasReplacedItsInterceptors() {
        try (var peer = new Peer(); var app = new AnnotationConfigApplicationContext()) {
            ClientHttpRequestInterceptor blocker = (request, body, execution) -> {
                throw new IOException("blocked");
            };
            app.register(AccedeAutoConfiguration.class);
            app.registerBean(RestTemplate.class, () -> new RestTemplate());
            app.registerBean(InitializingBean.class,
                    () -> () -> app.getBean(RestTemplate.class).setInterceptors(List.of(blocker)));
            app.refresh();
            Support.assertRollsBack("IOException", () -> assertThrows(RuntimeException.class,
                    () -> app.getBean(RestTemplate.class).postForLocation(peer.url("200"), null)));
        }
    }

    @Test
    void responseMustConfirmTheXidAndBeReadToItsEnd() {
        try (var peer = new Peer(); var app = new AnnotationConfigApplicationContext()) {
            app.register(AccedeAutoConfiguration.class);
            app.registerBean(RestTemplate.class, () -> new RestTemplate());
            app.registerBean(WebClient.class,
                    () -> WebClient.builder().clientConnector(new JdkClientHttpConnector()).build());
            app.refresh();
            var rest = app.getBean(RestTemplate.class);
            var web = app.getBean(WebClient.class);
            Remote feign = Feign.builder().addCapability(new StrictCapability()).target(Remote.class, peer.url(""));
            for (var client : List.<Consumer<String>>of(feign::post,
                    answer -> rest.postForLocation(peer.url(answer), null),
                    answer -> web.post().uri(peer.url(answer)).retrieve().toBodilessEntity().block())) {
                Support.ACCEDE.transaction("ignores a short body", () -> client.accept("200"));
                Support.assertFailsInTransaction("without confirming",
                        () -> Support.assertFails("add the middleware", () -> client.accept("unjoined")));
            }
            for (var stream : List.<Action<IOException>>of(feign::events,
                    () -> rest.getRequestFactory().createRequest(URI.create(peer.url("events")), POST).execute(),
                    () -> web.post().uri(peer.url("events")).retrieve().toEntityFlux(String.class).block())) {
                Support.assertFailsInTransaction("not read to its end", stream::run);
            }
        }
    }
}
