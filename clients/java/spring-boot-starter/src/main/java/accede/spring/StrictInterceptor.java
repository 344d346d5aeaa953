package accede.spring;

import accede.StrictCall;
import accede.Xid;
import java.io.IOException;
import java.io.InputStream;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import org.springframework.core.Ordered;
import org.springframework.http.HttpHeaders;
import org.springframework.http.HttpRequest;
import org.springframework.http.HttpStatusCode;
import org.springframework.http.client.ClientHttpRequestExecution;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.http.client.ClientHttpResponse;

/**
 * Makes a {@code RestClient} or {@code RestTemplate} send the XID, and roll the transaction back after a failed call.
 * The starter adds it to clients that are beans or come from Spring Boot's builders. Add it to any other client. It
 * does not see a lost response that a later interceptor retries, so let those retry only calls that do not write.
 */
public final class StrictInterceptor implements ClientHttpRequestInterceptor, Ordered {
    private static final String ALLOWED = StrictInterceptor.class.getName();

    private final Set<Integer> allowed;

    /** Creates an interceptor for which these error statuses are no failure. It replaces the starter's own. */
    public StrictInterceptor(int... allowed) {
        this.allowed = Arrays.stream(allowed).boxed().collect(Collectors.toUnmodifiableSet());
    }

    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public ClientHttpResponse intercept(HttpRequest request, byte[] body, ClientHttpRequestExecution execution)
            throws IOException {
        // With two of these on a client, the later one is the application's own, so its statuses count.
        if (!StrictCall.isNeeded() || request.getAttributes().put(ALLOWED, allowed) != null) {
            addXid(request.getMethod().name(), request.getHeaders());
            return execution.execute(request, body);
        }
        var call = StrictCall.begin(request.getMethod().name(), request.getURI());
        try {
            call.sending(addXid(request.getMethod().name(), request.getHeaders()));
            ClientHttpResponse response = execution.execute(request, body);
            int status = response.getStatusCode().value();
            try {
                call.check(request.getMethod().name(), status,
                        name -> String.join(",", response.getHeaders().getValuesAsList(name)));
            } catch (IllegalStateException refused) {
                response.close();
                throw refused;
            }
            call.responded(status, allowedFor(request),
                    response.getHeaders().getFirst(StrictCall.ROLLBACK_ONLY_HEADER) != null);
            return new Response(response, call);
        } catch (Throwable error) {
            call.failed(error);
            throw error;
        } finally {
            // An earlier interceptor may send the same request again.
            request.getAttributes().remove(ALLOWED);
        }
    }

    /** Returns the headers that it has set. */
    static Map<String, String> addXid(String method, HttpHeaders headers) {
        String presentId = headers.getFirst(StrictCall.ID_HEADER);
        Map<String, String> own = StrictCall.headers(method, presentId);
        if (presentId != null && own.containsKey(Xid.HEADER)) {
            // Spring 6 and 7 have no signature of remove in common.
            headers.put(StrictCall.ID_HEADER, new ArrayList<>());
        }
        own.forEach(headers::set);
        return own;
    }

    @SuppressWarnings("unchecked")
    private static Set<Integer> allowedFor(HttpRequest request) {
        return (Set<Integer>) request.getAttributes().get(ALLOWED);
    }

    /** Fails the call if its body breaks off. */
    private record Response(ClientHttpResponse response, StrictCall call) implements ClientHttpResponse {
        @Override
        public HttpStatusCode getStatusCode() throws IOException {
            return response.getStatusCode();
        }

        @Override
        public String getStatusText() throws IOException {
            return response.getStatusText();
        }

        @Override
        public HttpHeaders getHeaders() {
            return response.getHeaders();
        }

        @Override
        public void close() {
            WatchedStream.skipRest(response::getBody, getHeaders().getFirst(HttpHeaders.CONTENT_TYPE), call);
            response.close();
        }

        @Override
        public InputStream getBody() throws IOException {
            return new WatchedStream(response::getBody, getHeaders().getFirst(HttpHeaders.CONTENT_TYPE), call);
        }
    }
}
