import static org.junit.jupiter.api.Assertions.assertEquals;

import jakarta.ws.rs.client.ClientBuilder;
import jakarta.ws.rs.core.Response;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Transactions that return the responses of JAX-RS, with Jersey. */
class JaxRsTest {
    private final Customers rows = new Customers(1, true);

    @AfterEach
    void close() {
        rows.close();
    }

    @Test
    void ownErrorResponseRollsBackWrites() throws Exception {
        Support.assertRolledBack("responded with the status 402", () -> Support.ACCEDE.transaction("declines", () -> {
            rows.insert("undone");
            return Response.status(Response.Status.PAYMENT_REQUIRED).entity("no money").build();
        }));
        Support.ACCEDE.transaction("accepts", () -> {
            rows.insert("kept");
            return Response.accepted().build();
        });
        rows.expect("kept");
    }

    @Test
    void errorResponseOfAnotherServicePasses() throws Exception {
        try (var peer = new Peer(); var client = ClientBuilder.newClient()) {
            Response received = Support.ACCEDE.transaction("passes on", () -> {
                rows.insert("kept");
                Response response = client.target(peer.url("404")).request().get();
                response.close();
                return response;
            });
            assertEquals(404, received.getStatus());
        }
        rows.expect("kept");
    }
}
