package accede;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HashMap;
import java.util.Map;
import java.util.Objects;

/**
 * An immutable message to publish. Its methods throw {@link IllegalArgumentException} for a part that is over its
 * limit, because a row that cannot be sent would block the rest of its key.
 */
public final class Message {
    private static final int MAX_NAME_BYTES = 128;
    private static final int MAX_KEY_BYTES = 1024;
    private static final int MAX_HEADER_BYTES = 16 * 1024;
    private static final int MAX_BODY_BYTES = 64 * 1024;

    final String topic;
    /** Null if it has none. */
    final String key;
    final Map<String, String> headers;
    final byte[] body;

    private Message(String topic, String key, Map<String, String> headers, byte[] body) {
        this.topic = topic;
        this.key = key;
        this.headers = headers;
        this.body = body;
    }

    /** Returns a message with a binary body. */
    public static Message bytes(String topic, byte[] body) {
        checkName("topic", topic);
        checkSize("body", body, MAX_BODY_BYTES, "store the data elsewhere and send its id");
        return new Message(topic, null, Map.of(), body.clone());
    }

    /** Returns a message whose body is the text in UTF-8. */
    public static Message text(String topic, String body) {
        return bytes(topic, utf8("body", body));
    }

    /** Returns a message with the content type {@code application/json}, from the output of your JSON library. */
    public static Message json(String topic, String json) {
        return text(topic, json).header("content-type", "application/json");
    }

    /** Returns a copy with a key. Messages with the same topic and key are delivered one at a time, in commit order. */
    public Message key(String value) {
        checkText("key", Objects.requireNonNull(value, "key"), MAX_KEY_BYTES, "use an id or a hash");
        return new Message(topic, value, headers, body);
    }

    /** Returns a copy with a header, which replaces any of the same name. */
    public Message header(String name, String value) {
        var all = new HashMap<>(headers);
        all.keySet().removeIf(Objects.requireNonNull(name, "name")::equalsIgnoreCase);
        all.put(name, Objects.requireNonNull(value, "value"));
        checkText("JSON of the headers", Json.write(all), MAX_HEADER_BYTES, "move data to the body");
        return new Message(topic, key, all, body);
    }

    static void checkName(String what, String name) {
        if (name == null || name.isEmpty()) {
            throw new IllegalArgumentException("the " + what + " is empty; pass a name like \"order.placed\"");
        }
        checkText(what, name, MAX_NAME_BYTES, "shorten it");
    }

    private static void checkText(String what, String text, int limit, String remedy) {
        if (text.indexOf(0) >= 0) {
            throw new IllegalArgumentException("the " + what + " has a NUL, which PostgreSQL cannot store; remove it");
        }
        checkSize(what, utf8(what, text), limit, remedy);
    }

    private static void checkSize(String what, byte[] content, int limit, String remedy) {
        if (content.length > limit) {
            throw new IllegalArgumentException(
                    "the " + what + " has " + content.length + " bytes, over the limit " + limit + "; " + remedy);
        }
    }

    private static byte[] utf8(String what, String text) {
        // getBytes would replace it silently.
        if (!UTF_8.newEncoder().canEncode(text)) {
            throw new IllegalArgumentException("the " + what + " has a lone surrogate; pass valid Unicode");
        }
        return text.getBytes(UTF_8);
    }
}
