package accede;

import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;

/**
 * A message from the coordinator. The signature covers only the id and the body.
 *
 * @param headers the sender's headers
 */
public record Received(UUID id, String topic, Optional<String> key, Map<String, String> headers, byte[] body) {
    /** Returns the body as UTF-8 text. */
    public String text() {
        return new String(body, StandardCharsets.UTF_8);
    }
}
