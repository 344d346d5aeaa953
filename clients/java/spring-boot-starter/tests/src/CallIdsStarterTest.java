import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.StrictCall;
import accede.XidHttpClient;
import accede.spring.AccedeAutoConfiguration;
import accede.spring.GlobalTransaction;
import accede.spring.StrictCapability;
import accede.spring.StrictInterceptor;
import feign.Feign;
import feign.Param;
import feign.RequestLine;
import java.net.http.HttpClient;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.function.BiConsumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.http.HttpMethod;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.http.client.JdkClientHttpRequestFactory;
import org.springframework.http.client.reactive.JdkClientHttpConnector;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.reactive.function.client.WebClient;

@SuppressWarnings("removal")
class CallIdsStarterTest {
    private final Peer peer = new Peer();
    private final AnnotationConfigApplicationContext app = new AnnotationConfigApplicationContext();
    private RestTemplate rest;
    private WebClient web;
    private Remote feign;

    interface Remote {
        @RequestLine("POST /{answer}")
        void post(@Param("answer") String answer);

        @RequestLine("GET /{answer}")
        void get(@Param("answer") String answer);
    }

    static class Keyed {
        @GlobalTransaction(key = "#id")
        void silent(String id) {
        }

        @GlobalTransaction(key = "#id", database = GlobalTransaction.NO_DATABASE)
        void explicit(String id) {
        }
    }

    /** Each client sends on the id of a request that the service has received. */
    @BeforeEach
    void start() {
        app.register(AccedeAutoConfiguration.class, Keyed.class);
        app.registerBean(RestTemplate.class, () -> new RestTemplate());
        app.registerBean(WebClient.class, () -> WebClient.builder().defaultHeader(StrictCall.ID_HEADER, "forwarded")
                .clientConnector(new JdkClientHttpConnector()).build());
        app.refresh();
        rest = app.getBean(RestTemplate.class);
        web = app.getBean(WebClient.class);
        feign = Feign.builder().requestInterceptor(request -> request.header(StrictCall.ID_HEADER, "forwarded"))
                .addCapability(new StrictCapability()).target(Remote.class, peer.url(""));
    }

    @AfterEach
    void stop() {
        app.close();
        peer.close();
    }

    private void send(RestTemplate client, HttpMethod method, String answer) {
        client.execute(peer.url(answer), method, request -> request.getHeaders().set(StrictCall.ID_HEADER, "forwarded"),
                null);
    }

    private RestTemplate restWith(ClientHttpRequestInterceptor own) {
        var client = new RestTemplate();
        client.getInterceptors().addAll(rest.getInterceptors());
        client.getInterceptors().add(own);
        return client;
    }

    @Test
    void eachCallHasANewIdThatItsSuccessMustEchoIfItMayWrite() {
        var threeHooks = restWith(new StrictInterceptor(404));
        threeHooks.setRequestFactory(new JdkClientHttpRequestFactory(new XidHttpClient(HttpClient.newHttpClient())));
        for (var client : List.<BiConsumer<HttpMethod, String>>of(
                (method, answer) -> send(rest, method, answer),
                (method, answer) -> send(threeHooks, method, answer),
                (method, answer) -> web.method(method).uri(peer.url(answer)).retrieve().toBodilessEntity().block(),
                this::sendWithFeign)) {
            peer.callIds.clear();
            Support.ACCEDE.transaction("calls", () -> List.of(HttpMethod.POST, HttpMethod.POST, HttpMethod.GET)
                    .forEach(method -> client.accept(method, "200")));
            assertTrue(String.join(" ", peer.callIds).matches("([0-9a-f]{16} ?){3}"), peer.callIds::toString);
            assertEquals(3, Set.copyOf(peer.callIds).size());
            Support.ACCEDE.transaction("reads", () -> client.accept(HttpMethod.GET, "unechoed"));
            Support.assertRollsBack("upgrade the called service's package",
                    () -> assertThrows(Exception.class, () -> client.accept(HttpMethod.POST, "unechoed")));
        }
    }

    private void sendWithFeign(HttpMethod method, String answer) {
        if (method.equals(HttpMethod.GET)) {
            feign.get(answer);
        } else {
            feign.post(answer);
        }
    }

    @Test
    void retryBeneathTheHookRepeatsTheId() {
        var retrying = restWith((request, body, execution) -> {
            execution.execute(request, body).close();
            return execution.execute(request, body);
        });
        var retryingWeb = web.mutate().filter((request, next) -> next.exchange(request)
                .flatMap(first -> first.releaseBody().then(next.exchange(request)))).build();
        for (var call : List.<Runnable>of(() -> feign.post("busy-unwritten"),
                () -> send(retrying, HttpMethod.POST, "busy-unwritten"),
                () -> retryingWeb.post().uri(peer.url("busy-unwritten")).retrieve().toBodilessEntity().block())) {
            peer.callIds.clear();
            Support.ACCEDE.transaction("retries", call::run);
            assertTrue(String.join(" ", peer.callIds).matches("([0-9a-f]{16}) \\1"), peer.callIds::toString);
        }
    }

    @Test
    void keyWithoutADataSourceMustSaySo() {
        var keyed = app.getBean(Keyed.class);
        String id = UUID.randomUUID().toString();
        Support.assertContains("add a data source, or accept that with database = GlobalTransaction.NO_DATABASE",
                assertThrows(IllegalStateException.class, () -> keyed.silent(id)).getMessage());
        keyed.explicit(id);
    }
}
